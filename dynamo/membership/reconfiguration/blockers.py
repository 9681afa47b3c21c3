"""Names the unreachable members that a ring change needs, and how to do without them."""

from collections.abc import Collection, Iterator

from dynamo.membership.reconfiguration.change import (
    Quorum,
    RingChange,
    list_awaited_joiners,
    list_table_quorums,
)
from dynamo.model.placements import count_owners
from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes, group_by_node, node_of
from dynamo.ring.joint import leaving
from dynamo.ring.ring import Ring

NAMES_SHOWN = 5


def describe_blockers(change: RingChange, up: Collection[NodeId]) -> list[str]:
    """Return a line for each reason why the change cannot end with only the members `up`."""
    topology = change.topology
    if topology.is_resizing or all(node in up for node in topology.members):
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
            down = group_by_node(
                sorted({node for each in blocked for node in each} - topology.lost)
            )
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
    topology = change.topology
    needed = change.list_receivers()
    if topology.is_pending:
        needed.update(list_awaited_joiners(topology))
    needed.update(change.list_silent(up))
    if change.is_ready(up):
        needed.update(node for each in change.list_last_copies(up) for node in each.absent)
    if not (down := [*group_by_node(sorted(node for node in needed if node not in up))]):
        return []
    target = topology.target or topology.ring
    absent = {node_of(node) for node in target.names if node not in up}
    # Removing a joining node would undo what the operator has asked for.
    if all(node in topology.ring.names for node in down) and _can_spare(target, absent):
        commands = " and ".join(f"`dynamo member commit leave {node}`" for node in down)
        remedy = f"remove a node that is gone for good with {commands}, or replace it"
    else:
        commands = " and ".join(
            f"`dynamo member commit replace {node} NEW --address HOST:PORT`" for node in down
        )
        remedy = f"if a node is gone for good, start another with `--join` and run {commands}"
    return [f"blocked until {', '.join(down)} can be reached to receive data; {remedy}"]


def _can_spare(ring: Ring, nodes: Collection[NodeId]) -> bool:
    """Return whether every table keeps its N without these nodes."""
    storing = [at.node for at in ring.members if at.weight > 0 and node_of(at.node) not in nodes]
    groups = [(at.members, at.n_max) for at in ring.regions] or [(ring.names, ring.n_max)]
    return all(count_nodes({*storing} & {*members}) >= max(n, 1) for members, n in groups)


def _find_awaited(
    change: RingChange, quorum: Quorum, copies: int, up: Collection[NodeId]
) -> Iterator[list[NodeId]]:
    """Yield the unreachable old owners of each partition that cannot move without them.

    Those that were given up are not awaited, but make the others indispensable.
    """
    topology, lost = change.topology, change.topology.lost
    leavers = leaving(topology.ring, topology.target)
    lists = topology.ring.list_primaries(quorum.n)
    for partition in change.moving():
        if all(node in up for node in lists[partition]):
            continue
        old, new = topology.owners(partition, quorum.n)
        down = [node for node in old if node not in up]
        if quorum.is_new:
            down = [node for node in down if node not in leavers]
        awaited = [node for node in down if node not in lost]
        unfenced = [node for node in awaited if not (quorum.is_new or change.has_epoch(node))]
        is_needed = bool(awaited) and (len(down) >= copies or len(unfenced) >= quorum.min_quorum)
        if is_needed and {*old} != {*new} and change.partition_status(partition).phase != "ready":
            yield down


def _name_tables(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return f"{'tables' if names[1:] else 'table'} {', '.join(names[:NAMES_SHOWN])}{more}"
