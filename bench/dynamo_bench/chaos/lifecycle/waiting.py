"""The failure of a lifecycle run, and waiting for what must happen eventually."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Container, Iterable
from inspect import isawaitable

from dynamo.model.workers import node_of
from dynamo_client import Database, Unavailable

POLL_S = 0.05

Problem = str | None
"""What does not hold yet; empty or None once it does."""


class Violation(Exception):
    """The product gave a wrong answer, or did not do in time what it must."""


async def eventually(
    find_problem: Callable[[], Problem | Awaitable[Problem]],
    patience_s: float,
    poll_s: float = POLL_S,
) -> None:
    """Poll until there is no problem. Raises Violation with the last one after `patience_s`."""
    started_s = time.monotonic()
    while True:
        found = find_problem()
        problem = await found if isawaitable(found) else found
        if not problem:
            return
        waited_s = time.monotonic() - started_s
        if waited_s > patience_s:
            raise Violation(f"after {patience_s:g} s, {problem}")
        await asyncio.sleep(poll_s + min(waited_s / 20, 1.0))


async def find_unsettled(
    admin: Database, members: Iterable[str], full: Container[str] = ()
) -> Problem:
    """Check that exactly these members serve, and no ring or table change is in progress.

    The nodes in `full` must report a full disk instead.
    """
    try:
        tables, status = await admin.tables(), await admin.status()
    except Unavailable as error:
        return str(error)
    if sorted(status["nodes"]) != (expected := sorted(members)):
        return f"the members are {sorted(status['nodes'])}, not {expected}"
    for name, node in status["nodes"].items():
        if node["state"] != ("full" if node_of(name) in full else "serving"):
            return f"{name} is {node['state']}"
        if node.get("change") or node["ring_epoch"] != status["ring_epoch"]:
            return f"{name} is at epoch {node['ring_epoch']}; change: {node.get('change')}"
        if set(node["peers"].values()) - {"up"}:
            return f"the peers of {name} are {node['peers']}"
    return "; ".join(f"{name} is settling" for name in tables if tables[name]["settling"])
