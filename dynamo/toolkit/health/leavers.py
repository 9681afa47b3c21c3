"""Explains why a leaving node cannot hand over its hints (`dynamo.repair.handoff.leaver`).

A status counts hints by owner, not by table, so the largest W of a sloppy table is assumed.
"""

from collections.abc import Collection, Iterator, Mapping

from dynamo.config import TableConfig
from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes, node_of
from dynamo.ring.joint import Rings, leaving
from dynamo.ring.quorums import count_needed
from dynamo.toolkit.health.findings import Finding
from dynamo.toolkit.health.reports import NodeStatus


def find_held_hints(
    rings: Rings, tables: Collection[TableConfig], statuses: Mapping[str, NodeStatus]
) -> list[Finding]:
    """Return a warning for each leave that may wait for hints."""
    w = max((count_needed(table, table.w) for table in tables if table.uses_fallbacks), default=1)
    leavers = [node for node in leaving(rings.ring, rings.target) if node in statuses]
    found = [each for node in leavers for each in _check_leaver(node, rings, w, statuses)]
    return [*dict.fromkeys(found)]  # A node's workers have the same reasons.


def _check_leaver(
    leaver: NodeId, rings: Rings, w: int, statuses: Mapping[str, NodeStatus]
) -> Iterator[Finding]:
    status = statuses[leaver]
    target = rings.both[-1]
    down = [node for node in target.names if status.peers.get(node) == "down"]
    full = [node for node, each in statuses.items() if each.disk.full]
    for owner in filter(status.hints.get, down):
        region = target.region_of(owner)
        neighbours = region.members if region else target.names
        others = [node for node in neighbours if node_of(node) != node_of(owner)]
        needed = min(w, max(count_nodes(others), 1))
        able = count_nodes({*others}.difference(down, full))
        if able >= needed:
            continue
        yield Finding(
            "warning",
            f"{node_of(leaver)} may be unable to leave, because it has hints for {node_of(owner)} "
            f"and only {able} of the {needed} nodes needed can take them",
            f"Start or replace {node_of(owner)}, or restore the nodes that are down or full.",
            node_of(leaver),
        )
