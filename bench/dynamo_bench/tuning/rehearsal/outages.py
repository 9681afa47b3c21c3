"""Chooses the nodes to kill, by counting replicas and nodes.

A set of nodes is worst for a table if it has the most owners of one partition, or if it leaves the
fewest nodes. One set is usually worst in both ways for all tables, which then share one outage.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import combinations
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.model.types import PartitionId
from dynamo.ring.ring import Ring

OwnerSets = Mapping[frozenset[str], int]
"""The sets of owners that acknowledge a table's writes, each with its number of partitions."""


class Outage(NamedTuple):
    name: str
    """Such as `zone a`."""
    nodes: tuple[str, ...]


def list_outages(domains: Mapping[str, Collection[str]], count: int, unit: str) -> list[Outage]:
    """Return each way to lose `count` of the domains, which are given with their nodes."""
    return [
        Outage(
            f"{unit}{'s' * (len(chosen) > 1)} {' and '.join(chosen)}",
            tuple(sorted({node for name in chosen for node in domains[name]})),
        )
        for chosen in combinations(domains, min(count, len(domains)))
    ]


def list_owner_sets(
    ring: Ring, table: TableConfig, names: Mapping[str, str] | None = None
) -> OwnerSets:
    """`table` is placed in the ring's regions. `names` renames the ring's members."""
    return Counter(
        frozenset(names[node] if names else node for node in ring.preference_list(partition, group))
        for group in table.quorum_groups
        for partition in map(PartitionId, range(ring.partitions))
    )


def count_owners_lost(owner_sets: OwnerSets, nodes: Collection[str]) -> int:
    """Return the most owners that one partition has among these nodes."""
    return max(len(owners.intersection(nodes)) for owners in owner_sets)


def choose_worst(
    outages: Sequence[Outage], tables: Sequence[OwnerSets], down: Collection[str] = ()
) -> list[Outage]:
    """Return as few outages as it takes to have the worst for each table. Earlier ones win ties."""

    def measure(outage: Outage) -> list[int]:
        absent = {*outage.nodes, *down}
        counts = [count_owners_lost(each, at) for each in tables for at in (outage.nodes, absent)]
        return [len(absent), *counts]

    def count_replicas(outage: Outage) -> int:
        """Squares favour the sets whose replicas are in the same partitions."""
        return sum(
            partitions * len(owners.intersection(outage.nodes)) ** 2
            for each in tables
            for owners, partitions in each.items()
        )

    measures = {outage: measure(outage) for outage in outages}
    unmet = {*enumerate(map(max, zip(*measures.values(), strict=True)))}
    chosen = []
    while unmet:
        met = {outage: unmet & {*enumerate(counts)} for outage, counts in measures.items()}
        chosen.append(max(outages, key=lambda each: (len(met[each]), count_replicas(each))))
        unmet -= met[chosen[-1]]
    return chosen
