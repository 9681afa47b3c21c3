"""Each member's fair share of replicas, given weights and zone and host spread.

    cluster ─┬─ zone a [lo, hi] ─┬─ host 1 [lo, hi] ─── n1    share = min(1, λ · weight)
             │                   └─ host 2 [lo, hi] ─┬─ n2
             └─ zone b [lo, hi] ─── …                └─ n3

Invariant: k replicas spread as evenly as possible over zones, then hosts. Within those bounds
shares are proportional to weights, and no member holds a partition twice.

lo and hi bound one partition's replicas in a group. Shares are found by water filling: all groups
use the same λ, except those at a bound. A share is per partition, from 0 to 1.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from math import ceil, floor

from dynamo.model.types import NodeId
from dynamo.ring.ring import Member

_BISECTIONS = 200
_ROUNDING = 1e-6
"""The rounding tolerance: far below one slot, far above the bisection error."""


@dataclass(frozen=True, slots=True)
class FailureDomain:
    """A cluster, zone, host or member that holds `lo` to `hi` replicas of each partition.

    A leaf has `member` set and bounds of 0 and 1.
    """

    lo: int
    hi: int
    children: tuple[FailureDomain, ...] = ()
    member: Member | None = None
    nodes: frozenset[NodeId] = frozenset()
    """The names of all members in the group."""

    def amount(self, level: float) -> float:
        """The replicas per partition that the group takes at λ = `level`."""
        if self.member is not None:
            return min(1.0, level * self.member.weight)
        return min(max(sum(child.amount(level) for child in self.children), self.lo), self.hi)


def spread(members: Sequence[Member], k: int) -> FailureDomain:
    """Return the tree of bounds for `k` replicas on at least k members of positive weight.

    A host gets a second replica only if every host has one.
    """
    zones: dict[str, dict[str, list[Member]]] = {}
    for member in members:
        zones.setdefault(member.zone, {}).setdefault(member.host, []).append(member)
    reuse = k > sum(len(hosts) for hosts in zones.values())
    limits = [
        (len(hosts), sum(map(len, hosts.values()))) if reuse else (0, len(hosts))
        for hosts in zones.values()
    ]
    bounds = zip(_fill(k, limits), zones.values(), strict=True)
    children = tuple(_zone(lo, hi, list(hosts.values()), reuse) for (lo, hi), hosts in bounds)
    return _group(k, k, children)


@lru_cache(maxsize=64)
def fair_shares(cluster: FailureDomain) -> Mapping[NodeId, float]:
    """Return each member's share of a partition; the shares add up to the replica count."""
    shares: dict[NodeId, float] = {}
    _divide(cluster, float(cluster.lo), shares)
    return shares


def slot_bounds(share: float, partitions: int) -> tuple[int, int]:
    """Convert a share to slots, rounded down and up."""
    slots = share * partitions
    return floor(slots + _ROUNDING), ceil(slots - _ROUNDING)


def _zone(lo: int, hi: int, hosts: list[list[Member]], reuse: bool) -> FailureDomain:
    limits = [(1, len(nodes)) if reuse else (0, 1) for nodes in hosts]
    least = [bound[0] for bound in _fill(lo, limits)]
    most = [bound[1] for bound in _fill(hi, limits)]
    children = (
        _group(low, high, tuple(_leaf(member) for member in nodes))
        for low, high, nodes in zip(least, most, hosts, strict=True)
    )
    return _group(lo, hi, tuple(children))


def _group(lo: int, hi: int, children: tuple[FailureDomain, ...]) -> FailureDomain:
    nodes = frozenset(node for child in children for node in child.nodes)
    return FailureDomain(lo, hi, children, None, nodes)


def _leaf(member: Member) -> FailureDomain:
    return FailureDomain(0, 1, (), member, frozenset((member.node,)))


def _fill(k: int, limits: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    """Bounds (lo, hi) per group that spread `k` evenly within each group's (least, most)."""

    def filled(level: int) -> list[int]:
        return [min(max(level, least), most) for least, most in limits]

    level = next(level for level in range(k + 1) if sum(filled(level)) >= k)
    if sum(filled(level)) == k:
        return [(count, count) for count in filled(level)]
    return list(zip(filled(level - 1), filled(level), strict=True))


def _divide(group: FailureDomain, amount: float, shares: dict[NodeId, float]) -> None:
    """Give `amount` to the members of `group`, in proportion to their weights within bounds."""
    if group.member is not None:
        shares[group.member.node] = amount
        return
    if len(group.children) == 1:
        _divide(group.children[0], amount, shares)
        return
    level = _solve(lambda at: sum(child.amount(at) for child in group.children), amount)
    for child in group.children:
        _divide(child, child.amount(level), shares)


def _solve(total: Callable[[float], float], amount: float) -> float:
    """The least level at which the rising function `total` reaches `amount`."""
    low, high = 0.0, 1.0
    for _ in range(_BISECTIONS):
        if total(high) >= amount - _ROUNDING / 1e6:
            break
        high *= 2
    for _ in range(_BISECTIONS):
        middle = (low + high) / 2
        if middle in (low, high):
            break
        low, high = (low, middle) if total(middle) >= amount else (middle, high)
    return high
