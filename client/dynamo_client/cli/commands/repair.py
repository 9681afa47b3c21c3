"""`dynamo repair`: let every node compare itself with its co-owners, and watch until all agree."""

import asyncio
from collections.abc import Callable, Container, Iterable
from typing import Any

from dynamo_client.cli.actions import columns
from dynamo_client.cli.output import DONE, NOT_APPLIED
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database

LOOK_S = 0.2
"""Between two looks at how far it is."""
AWAY_S = 5.0
"""So long a node is silent before the others are enough. Raising it: the answer comes later where
one is dead; lowering it: one that just restarts is left out."""


async def repair(db: Database, wait_ms: float, say: Callable[[str], None]) -> CommandResult:
    """Ask, wait until every node found all its trees equal with every co-owner's, and tell. Who
    does not answer is named at once, and not waited for."""
    loop = asyncio.get_running_loop()
    until = loop.time() + wait_ms / 1000
    await db.repair()
    said, silent_since = (0, 0), dict[str, float]()
    while True:
        nodes = (await db.status())["nodes"]
        silent = {name: node for name, node in nodes.items() if node["state"] == "unreachable"}
        for name, node in silent.items():
            if name not in silent_since:
                say(f"{name} does not answer ({node['reason']}); the others go on")
        if silent_since.keys() - silent.keys():
            await db.repair()  # who is back was not asked yet
        silent_since = {name: silent_since.get(name, loop.time()) for name in silent}
        equal, trees = _counts(nodes, silent)
        agreed = equal == trees and all("in_sync" in nodes[name] for name in nodes.keys() - silent)
        if agreed and not silent:
            return CommandResult(DONE, _told(nodes, True), _lines(nodes))
        is_enough = agreed and loop.time() >= max(silent_since.values()) + AWAY_S
        if is_enough or loop.time() >= until:
            return CommandResult(
                NOT_APPLIED, _told(nodes, False), _lines(nodes), _why(silent, agreed)
            )
        if (equal, trees) != said:
            say(f"compared and equal: {equal:,} of {trees:,}")
            said = equal, trees
        await asyncio.sleep(LOOK_S)


def _counts(nodes: dict[str, Any], silent: Container[str]) -> tuple[int, int]:
    """(equal, all) trees that these nodes share with their co-owners, without the silent ones."""
    peers = [
        found
        for node in nodes.values()
        for peer, found in node.get("in_sync", {}).items()
        if peer not in silent
    ]
    return sum(peer["in_sync"] for peer in peers), sum(peer["trees"] for peer in peers)


def _why(silent: Iterable[str], agreed: bool) -> tuple[str, ...]:
    """What is missing for a yes."""
    others = () if agreed else ("not all owners agree yet; they go on comparing",)
    names = ", ".join(silent)
    return (*others, *((f"not compared, for no answer came: {names}",) if names else ()))


def _told(nodes: dict[str, Any], agreed: bool) -> dict[str, Any]:
    shown = ("state", "reason", "in_sync", "trees_growing")
    return {
        "in_sync": agreed,
        "nodes": {
            name: {field: node[field] for field in shown if field in node}
            for name, node in nodes.items()
        },
    }


def _lines(nodes: dict[str, Any]) -> list[str]:
    rows = [("node", "state", "co-owner", "equal")]
    for name, node in nodes.items():
        state = node["state"] + (f" ({node['reason']})" if "reason" in node else "")
        for peer, found in node.get("in_sync", {}).items() or [("", None)]:
            equal = f"{found['in_sync']} of {found['trees']}" if found else ""
            rows.append((name, state, peer, equal))
    return columns(rows)
