"""The deterministic replica placement planner (Dynamo paper, sections 4.2, 4.3 and 6.2).

A slot is one replica of one partition. Goals for each prefix length k <= n of the preference lists,
by priority:

    spread    use as many zones as possible, then as many hosts, evenly
    balance   give each member its fair share of slots (`shares`), rounded down or up
    movement  change the fewest slots of the previous ring

Spread always holds; balance and movement are optimal for k = n. Each shorter prefix is the best
subset of the next longer one, and `unsatisfied` reports shares missed by more than one slot. Equal
inputs give the same plan on every machine, and replanning with the same members moves nothing.
The replicas are placed on whole nodes first, and then divided among their workers (`workers`).
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import mmh3

from dynamo.config import N_LIMIT
from dynamo.errors import InvalidRequest
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import has_workers
from dynamo.ring.hashing import PARTITIONS_MAX, partitions_are_legal
from dynamo.ring.prefixes import choose_prefixes
from dynamo.ring.ring import Member, Ring, check_members
from dynamo.ring.shares import fair_shares, spread
from dynamo.ring.workers import merge_ring, merge_workers, split_ring

PARTITIONS_PER_MEMBER_MIN = 4
"""With fewer, rounding to whole slots unbalances the load, and the plan warns."""


class Plan(NamedTuple):
    """A proposed ring, with its cost and warnings."""

    ring: Ring
    moved: tuple[int, ...]
    """moved[k - 1]: the slots of prefix k that get a new owner; all 0 for a first ring."""
    unsatisfied: tuple[str, ...]
    """One warning per placement goal that was not met."""


Planner = Callable[[Sequence[Member], int, int, Ring | None], Plan]
"""`plan`, or a replacement that computes the plan outside the event loop."""


def plan(members: Sequence[Member], partitions: int, n: int, previous: Ring | None = None) -> Plan:
    """Place `n` replicas of each partition; the order of `members` does not matter.

    Raises InvalidRequest for invalid members, Q or n.
    """
    check_members(members)
    _check_sizes(partitions, n, previous)
    nodes = _plan_nodes(merge_workers(members), partitions, n, previous and merge_ring(previous))
    ring = nodes
    if has_workers(member.node for member in members):
        ring = split_ring(nodes, members, previous)
    ring.validate()
    warnings = (*_size_warnings(ring), *_weight_warnings(nodes), *_balance_warnings(nodes))
    return Plan(ring, _count_moves(ring, previous), warnings)


def _plan_nodes(members: Sequence[Member], partitions: int, n: int, previous: Ring | None) -> Ring:
    ordered = tuple(sorted(members, key=lambda member: member.node))
    holders = [member for member in ordered if member.weight > 0]
    orders = [_rank_members(partition, ordered) for partition in range(partitions)]
    holding = [[member.node for member in order if member.weight > 0] for order in orders]
    prefixes = choose_prefixes(holders, holding, min(n, len(holders)), previous)
    owners = tuple(
        _owner_list([lists[partition] for lists in prefixes], orders[partition])
        for partition in range(partitions)
    )
    return Ring(previous.epoch + 1 if previous else 1, partitions, ordered, owners, n)


def slots_of(ring: Ring, k: int) -> dict[NodeId, int]:
    """Return each member's slot count in the prefixes of length k."""
    counts = {member.node: 0 for member in ring.members}
    for partition in range(ring.partitions):
        for node in ring.preference_list(PartitionId(partition), k):
            counts[node] += 1
    return counts


def shares_of(ring: Ring, k: int) -> dict[NodeId, float]:
    """Return each member's fair slot count in the prefixes of length k."""
    holders = [member for member in ring.members if member.weight > 0]
    fair = fair_shares(spread(holders, min(k, len(holders))))
    return {m.node: fair.get(m.node, 0.0) * ring.partitions for m in ring.members}


def _rank_members(partition: int, members: Sequence[Member]) -> list[Member]:
    """Rank the members for a partition by weighted rendezvous hashing, weight 0 last.

    This spreads a failed member's load over many others, and keeps the relative order of members
    when another joins or leaves.
    """

    def rank(member: Member) -> tuple[bool, float, NodeId]:
        drawn = mmh3.hash(member.node, partition, signed=False) + 1
        drained = member.weight == 0
        return drained, drawn if drained else drawn / member.weight, member.node

    return sorted(members, key=rank)


def _owner_list(prefixes: Sequence[Sequence[NodeId]], order: list[Member]) -> tuple[NodeId, ...]:
    """Return the primaries, then the fallbacks with zones and hosts interleaved."""
    owners: list[NodeId] = []
    for prefix in prefixes:
        owners += [node for node in prefix if node not in owners]
    member_of = {member.node: member for member in order}
    in_use = [member_of[node] for node in owners]
    rest = [member for member in order if member.node not in owners]
    rest = _interleave([m.host for m in in_use], [m.host for m in rest], rest)
    rest = _interleave([m.zone for m in in_use], [m.zone for m in rest], rest)
    return (*owners, *(member.node for member in rest))


def _interleave(in_use: list[str], labels: list[str], members: list[Member]) -> list[Member]:
    """Order members so that the least used labels come first and drained members last."""
    uses: dict[str, int] = {}
    for label in in_use:
        uses[label] = uses.get(label, 0) + 1
    turns: list[tuple[bool, int, int]] = []
    for index, (label, member) in enumerate(zip(labels, members, strict=True)):
        turns.append((member.weight == 0, uses.get(label, 0), index))
        uses[label] = uses.get(label, 0) + 1
    return [members[index] for _, _, index in sorted(turns)]


def _count_moves(ring: Ring, previous: Ring | None) -> tuple[int, ...]:
    if previous is None:
        return (0,) * ring.n_max
    return tuple(len(ring.gains(previous, k)) for k in range(1, ring.n_max + 1))


def _size_warnings(ring: Ring) -> list[str]:
    """Warn if the cluster has too few zones, hosts, members or partitions."""
    holders = [member for member in ring.members if member.weight > 0]
    n, warnings = ring.n_max, []
    for count, name in (
        (len({member.zone for member in holders}), "zone"),
        (len({member.host for member in holders}), "host"),
        (ring.holders, "data-holding member"),
    ):
        if count < n and (
            count > 1 or name != "zone"
        ):  # a single zone means that zones are not in use
            shortage = f"is only 1 {name}" if count == 1 else f"are only {count} {name}s"
            warnings.append(f"n = {n}, but there {shortage}")
    # A node's workers divide all its replicas evenly, not only its first places.
    slots = ring.partitions * min(n, ring.holders)
    if min(ring.partitions / ring.holders, slots / len(holders)) < PARTITIONS_PER_MEMBER_MIN:
        warnings.append(
            f"{len(holders)} members share {ring.partitions} partitions, fewer than "
            f"{PARTITIONS_PER_MEMBER_MIN} each: load will be uneven"
        )
    return warnings


def _weight_warnings(ring: Ring) -> list[str]:
    """Warn if spread or the limit of one replica per member overrides weights."""
    holders = [member for member in ring.members if member.weight > 0]
    slots = min(ring.n_max, len(holders)) * ring.partitions
    total = sum(member.weight for member in holders)
    shares = shares_of(ring, ring.n_max)
    return [
        f"{member.node} should hold {slots * member.weight / total:.1f} slots by its weight, "
        f"but spread and one replica per partition make it {shares[member.node]:.1f}"
        for member in holders
        if abs(shares[member.node] - slots * member.weight / total) > 1
    ]


def _balance_warnings(ring: Ring) -> list[str]:
    """Warn about members that miss their share by more than one slot."""
    warnings: list[str] = []
    for k in range(1, ring.n_max + 1):
        shares = shares_of(ring, k)
        warnings += [
            f"{node} holds {count} slots at N={k}, but its share is {shares[node]:.1f}"
            for node, count in slots_of(ring, k).items()
            if abs(count - shares[node]) > 1 + 1e-6
        ]
    return warnings


def _check_sizes(partitions: int, n: int, previous: Ring | None) -> None:
    if not partitions_are_legal(partitions):
        raise InvalidRequest(
            f"partitions must be a power of two up to {PARTITIONS_MAX}, got {partitions}"
        )
    if not 1 <= n <= N_LIMIT:
        raise InvalidRequest(f"n must be from 1 to {N_LIMIT}, got {n}")
    if previous is not None and previous.partitions != partitions:
        raise InvalidRequest(
            f"the ring has {previous.partitions} partitions, fixed when the cluster was created; "
            f"it cannot be changed to {partitions}"
        )
