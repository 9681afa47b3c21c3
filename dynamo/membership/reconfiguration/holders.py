"""The rule for every epoch that ends a ring change or gives it a new target.

Invariant: no such epoch takes a partition from its last reachable holders.

An acknowledged write is on W owners of the *complete* ring: the old one, or the new one once it has
been copied. An epoch may take a partition from a reachable node only if fewer than W of those
owners are unreachable or lose it too. One that stays then has whatever that node had.
"""

from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import NamedTuple

from dynamo.membership.topology import Topology
from dynamo.model.placements import Placement
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import group_by_node, node_of
from dynamo.ring.ring import Ring


class LastCopy(NamedTuple):
    """A partition that an epoch must not take from these holders."""

    partition: PartitionId
    holders: frozenset[NodeId]
    absent: frozenset[NodeId]
    """The unreachable or wiped owners that may have had the only other copies of a write."""
    tables: tuple[str, ...]
    """The stored names of the tables concerned."""


def find_last_copies(
    before: Topology,
    after: Topology,
    complete: Ring,
    up: AbstractSet[NodeId],
    harmless: AbstractSet[NodeId] = frozenset(),
    wiped: AbstractSet[NodeId] = frozenset(),
) -> Iterator[LastCopy]:
    """Yield what `after` would discard. `up` are the reachable members that have their data.

    `harmless` are unreachable owners that share no write with only the nodes that lose a partition.
    `wiped` are reachable ones that may have lost such a write.
    """
    quorums: dict[tuple[Placement, int], list[str]] = {}
    for table in before.schema.effective_tables() if before.is_changing_ring else ():
        for group in table.quorum_groups:
            quorums.setdefault((group, table.w_least), []).append(table.name)
    for (n, w), names in sorted(quorums.items()):
        tables = tuple(names)
        rings = before.ring, before.target or before.ring, after.ring, after.target or after.ring
        sides = zip(*(ring.list_primaries(n) for ring in rings), strict=True)
        for index, (old, new, old_after, new_after) in enumerate(sides):
            kept, partition = {*old_after, *new_after}, PartitionId(index)
            if not (holders := {*old, *new} - kept):
                continue
            owners = {*complete.preference_list(partition, n)}
            gone = owners - ((kept & up) - wiped)
            if holders & up and len(gone) >= w and not gone <= harmless:
                yield LastCopy(
                    partition, frozenset(holders & up), frozenset(gone - holders), tables
                )


def name_nodes(copies: list[LastCopy]) -> tuple[list[NodeId], list[NodeId]]:
    """Return the nodes that hold these copies, and those that are absent."""
    holders = sorted({node for each in copies for node in each.holders})
    absent = sorted({node for each in copies for node in each.absent})
    return [*group_by_node(holders)], [*group_by_node(absent)]


def _keep_places(
    before: Topology, after: Topology, partitions: set[PartitionId], up: AbstractSet[NodeId]
) -> Topology:
    """Amend a new target, so that the reachable new owners of these partitions remain so."""
    old, new = before.target, after.target
    if old is None or new is None:
        return after
    lists = [[*nodes] for nodes in new.owners]
    storing = {member.node for member in new.members if member.weight > 0} & up
    for partition in partitions:
        nodes = lists[partition]
        for node in filter(storing.__contains__, old.preference_list(partition, old.widest)):
            # Only the first of a node's workers in a list can be an owner.
            first = [*map(node_of, nodes)].index(node_of(node))
            nodes[nodes.index(node)], nodes[first] = nodes[first], node
            rank = old.owners[partition].index(node) - _find_region_start(old, node)
            nodes.insert(min(first, _find_region_start(new, node) + rank), nodes.pop(first))
    return after._replace(target=replace(new, owners=tuple(map(tuple, lists))))


def _find_region_start(ring: Ring, node: NodeId) -> int:
    """Return where the members of a node's region begin in each partition's list."""
    region = ring.region_of(node)
    earlier = ring.regions[: ring.regions.index(region)] if region else ()
    return sum(len(each.members) for each in earlier)


def protect_copies(
    before: Topology,
    after: Topology,
    up: AbstractSet[NodeId],
    harmless: AbstractSet[NodeId],
    wiped: AbstractSet[NodeId] = frozenset(),
) -> tuple[Topology, list[LastCopy]]:
    """Amend a cancel or a new target as far as possible. Return it, and what it still discards.

    `wiped` are the members with a new disk that no epoch may have recorded yet.
    """
    wiped = {*wiped, *(before.history.wiped if before.history else ())}
    if copies := [*find_last_copies(before, after, before.ring, up, harmless, wiped)]:
        after = _keep_places(before, after, {each.partition for each in copies}, up)
        copies = [*find_last_copies(before, after, before.ring, up, harmless, wiped)]
    return after, copies
