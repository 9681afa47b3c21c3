"""Plans a ring with regions, one region at a time (design/regions.md#one-cluster)."""

from collections.abc import Sequence
from functools import lru_cache

from dynamo.config import ClusterConfig
from dynamo.model.effective_tables import find_placement
from dynamo.model.placements import count_in, unite
from dynamo.model.schema import founding_schema
from dynamo.ring.placement import Plan, Planner, plan
from dynamo.ring.ring import Member, Region, Ring

EXPECTED_N = 3
"""The N for which a region without tables is balanced."""


def plan_regions(
    members: Sequence[Member],
    regions: Sequence[Region],
    partitions: int,
    previous: Ring | None = None,
    planner: Planner = plan,
) -> Plan:
    """Place the replicas of each region among its members.

    A region whose members are unchanged keeps its part of `previous`, unless none has changed.
    Raises InvalidRequest.
    """
    known = {region.name for region in previous.regions} if previous else set()
    before = {name: previous.of_region(name) for name in known} if previous else {}
    inside = {
        region.name: tuple(sorted(each for each in members if each.node in region.members))
        for region in regions
    }
    kept = {name for name in inside if name in before and before[name].members == inside[name]}
    if kept == known == inside.keys():
        kept = set()
    rings: list[Ring] = []
    unsatisfied: list[str] = []
    for name, _, n_max, _ in regions:
        if name in kept:
            rings.append(before[name])
            continue
        n = n_max or min(EXPECTED_N, len(inside[name])) or 1
        planned = planner(inside[name], partitions, n, before.get(name))
        rings.append(planned.ring)
        unsatisfied += [f"{name}: {warning}" for warning in planned.unsatisfied]
    ring = Ring(
        previous.epoch + 1 if previous else 1,
        partitions,
        tuple(sorted(members)),
        tuple(sum(lists, ()) for lists in zip(*(each.owners for each in rings), strict=True)),
        max(1, *(region.n_max for region in regions)),
        tuple(region._replace(members=tuple(sorted(region.members))) for region in regions),
    )
    ring.validate()
    return Plan(ring, (), tuple(unsatisfied))


def name_ring(ring: Ring, name: str) -> Ring:
    """Return a ring without regions as a ring of one region, with the same placements."""
    region = Region(name, 0, ring.n_max, tuple(sorted(member.node for member in ring.members)))
    return Ring(ring.epoch, ring.partitions, ring.members, ring.owners, ring.n_max, (region,))


def without_region(ring: Ring, name: str) -> Ring:
    """Return the ring of the other regions, whose preference lists stay the same."""
    regions = [region for region in ring.regions if region.name != name]
    staying = {node for region in regions for node in region.members}
    members = [member for member in ring.members if member.node in staying]
    return plan_regions(members, regions, ring.partitions, ring).ring


def plan_first_ring(members: Sequence[Member], config: ClusterConfig) -> Ring:
    """Return the ring of a cluster's first epoch. Regions are ordered by their first node."""
    slots = {name: slot for slot, name in enumerate(config.regions)}
    tables = founding_schema(config.tables, tuple(slots.items())).tables
    widest = unite(*(find_placement(table, slots) for table in tables))
    if not slots:
        return _plan_once(tuple(members), config.partitions, max((t.n for t in tables), default=1))
    regions = [
        Region(
            name,
            slot,
            count_in(widest, slot),
            tuple(each.node for each in members if config.node(each.node).region == name),
        )
        for name, slot in slots.items()
    ]
    regions = [region for region in regions if region.members]
    return plan_regions(members, regions, config.partitions).ring


@lru_cache(maxsize=1)
def _plan_once(members: tuple[Member, ...], partitions: int, n: int) -> Ring:
    """The nodes of an in-process cluster all plan the same ring."""
    return plan(members, partitions, n).ring
