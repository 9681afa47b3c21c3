"""Names the unreachable members that a ring change needs, and how to do without them."""

from collections.abc import Collection, Iterator

from dynamo.membership.reconfiguration.change import Quorum, RingChange, list_table_quorums
from dynamo.model.placements import count_owners
from dynamo.model.types import NodeId
from dynamo.model.workers import group_by_node
from dynamo.ring.joint import leaving

NAMES_SHOWN = 5


def describe_blockers(change: RingChange, up: Collection[NodeId]) -> list[str]:
    """Return a line for each reason why the change cannot end with only the members `up`."""
    topology = change.topology
    if topology.is_resizing or all(node in up for node in topology.ring.names):
        return []
    return describe_missing_sources(change, up) + _describe_missing_receivers(change, up)


def describe_missing_sources(change: RingChange, up: Collection[NodeId]) -> list[str]:
    """Return a line for each group of tables that has too few old owners `up`."""
    topology = change.topology
    groups: dict[tuple[Quorum, int], list[str]] = {}
    for table in topology.schema.effective_tables():
        for quorum in list_table_quorums(table, topology):
            groups.setdefault((quorum, min(table.w_least, quorum.w)), []).append(table.name)
    lines = []
    for (quorum, copies), names in groups.items():
        if blocked := list(_find_awaited(change, quorum, copies, up)):
            down = group_by_node(sorted({node for each in blocked for node in each}))
            nodes, command = ", ".join(down), f"dynamo member force {' '.join(down)}"
            risk = f"may lose the writes that only {nodes} stored"
            if max(map(len, blocked)) < copies:
                risk = f"loses none of that data, but stop {nodes} first, or reads may be stale"
            lines.append(
                f"blocked by {_name_tables(names)} (N={count_owners(quorum.n)}, R={quorum.r}, "
                f"W={copies}) until {nodes} can be reached; `{command}` {risk}"
            )
    return lines


def _describe_missing_receivers(change: RingChange, up: Collection[NodeId]) -> list[str]:
    receivers = {
        node
        for partition in change.moving()
        for node in change.list_receivers(partition)
        if node not in up and node in change.topology.ring.names
    }
    if down := group_by_node(sorted(receivers)):
        commands = " and ".join(f"`dynamo member commit leave {node}`" for node in down)
        return [
            f"blocked until {', '.join(down)} can be reached to receive data; remove a node that "
            f"is gone for good with {commands}, or replace it"
        ]
    return []


def _find_awaited(
    change: RingChange, quorum: Quorum, copies: int, up: Collection[NodeId]
) -> Iterator[list[NodeId]]:
    """Yield the unreachable old owners of each partition that cannot move without them."""
    topology, lost = change.topology, change.topology.lost
    leavers = leaving(topology.ring, topology.target)
    for partition in change.moving():
        old, new = topology.owners(partition, quorum.n)
        down = [node for node in old if node not in up and node not in lost]
        if quorum.is_new:
            down = [node for node in down if node not in leavers]
        unfenced = [node for node in down if not (quorum.is_new or change.has_epoch(node))]
        is_needed = len(down) >= copies or len(unfenced) >= quorum.min_quorum
        if is_needed and {*old} != {*new} and change.partition_status(partition).phase != "ready":
            yield down


def _name_tables(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return f"{'tables' if names[1:] else 'table'} {', '.join(names[:NAMES_SHOWN])}{more}"
