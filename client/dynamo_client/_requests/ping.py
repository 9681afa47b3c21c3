"""`Database.ping`: ask the members for their state until those that serve make every quorum."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeAlias

from dynamo.errors import Code, Failure
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId
from dynamo.ring.joint import Rings
from dynamo.toolkit.health.serving import find_unserved_table

CHECK_INTERVAL_S = 0.05
"""How often the responses so far are assessed. A silent member delays a ping by this long."""

Statuses: TypeAlias = dict[NodeId, dict[str, Any]]


async def require_quorums(
    rings: Rings,
    tables: Sequence[TableConfig],
    fetch_status: Callable[[NodeId, float], Awaitable[dict[str, Any]]],
    timeout_ms: float,
) -> None:
    """Raise QuorumNotReached unless every key of the tables can be read and written."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_ms / 1000

    async def ask(node: NodeId) -> dict[str, Any]:
        """Ask again after a failure, because the link may be older than the node's restart."""
        while True:
            status = await fetch_status(node, max(1000 * (deadline_s - loop.time()), 1))
            if status["state"] != "unreachable" or deadline_s - loop.time() < 2 * CHECK_INTERVAL_S:
                return status
            await asyncio.sleep(CHECK_INTERVAL_S)

    tasks = {node: asyncio.ensure_future(ask(node)) for node in rings.members}
    statuses: Statuses = {}
    try:
        while True:
            _, pending = await asyncio.wait(tasks.values(), timeout=CHECK_INTERVAL_S)
            if sum(task.done() for task in tasks.values()) == len(statuses):
                continue
            statuses = {node: task.result() for node, task in tasks.items() if task.done()}
            if (failure := _assess(rings, tables, statuses)) is None:
                return
            if not pending:
                raise failure.error()
    finally:
        for task in tasks.values():
            task.cancel()
        await asyncio.gather(*tasks.values(), return_exceptions=True)


def _assess(rings: Rings, tables: Sequence[TableConfig], statuses: Statuses) -> Failure | None:
    """Members make a quorum only together with a coordinator that reaches them."""
    serving = {node for node, status in statuses.items() if status["state"] == "serving"}
    groups = {
        frozenset(peer for peer in serving if statuses[node]["peers"].get(peer) != "down")
        for node in serving
    }
    causes = {
        node: status.get("reason") or status["state"]
        for node, status in statuses.items()
        if node not in serving
    }
    problem = "no node is serving"
    for group in sorted(groups, key=len, reverse=True):
        if (table := find_unserved_table(tables, rings, group)) is None:
            return None
        problem = f"too few nodes can serve the table {table.name.removeprefix(ITEMS_PREFIX)}"
        causes |= dict.fromkeys(serving - group, "cut off from other nodes")
    return Failure(Code.QUORUM_NOT_REACHED, problem, causes=tuple(sorted(causes.items())))
