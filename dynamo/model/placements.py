"""Placements: how many owners a table has in each region, as one integer.

    {eu: 2, us: 2, ap: 1}  with slots eu = 0, us = 1, ap = 2   ->   2 | 2 << 6 | 1 << 12

A placement takes a prefix of each region's preference list, so equal placements have equal owners.
It names Merkle trees and stable vectors. A cluster without regions has slot 0 only, and the
placement of a table is then its N.

See design/regions.md#one-cluster.
"""

from collections.abc import Iterable
from typing import Final, TypeAlias

Placement: TypeAlias = int

REGIONS_MAX: Final = 8
_BITS: Final = 6
_MASK: Final = (1 << _BITS) - 1


def build_placement(counts: Iterable[tuple[int, int]]) -> Placement:
    """Return the placement with these (slot, owners) pairs; each slot may appear once."""
    return sum(count << slot * _BITS for slot, count in counts)


def count_in(placement: Placement, slot: int) -> int:
    """Return the number of owners in one region."""
    return placement >> slot * _BITS & _MASK


def list_counts(placement: Placement) -> list[tuple[int, int]]:
    """Return (slot, owners) for each region that has owners."""
    counts = [(slot, count_in(placement, slot)) for slot in range(REGIONS_MAX)]
    return [each for each in counts if each[1]]


def count_owners(placement: Placement) -> int:
    """Return the number of owners in all regions."""
    if placement <= _MASK:
        return placement
    return sum(count for _, count in list_counts(placement))


def count_majority(placement: Placement) -> int:
    """Return the size of a strict majority of all owners."""
    return count_owners(placement) // 2 + 1


def restrict(placement: Placement, slot: int) -> Placement:
    """Return the part of a placement that lies in one region; 0 if there is none."""
    return placement & _MASK << slot * _BITS


def unite(*placements: Placement) -> Placement:
    """Return the smallest placement that includes the owners of all these."""
    return build_placement(
        (slot, max((count_in(each, slot) for each in placements), default=0))
        for slot in range(REGIONS_MAX)
    )


def intersect(one: Placement, other: Placement) -> Placement:
    """Return the placement of the owners that both have."""
    return build_placement(
        (slot, min(count, count_in(other, slot))) for slot, count in list_counts(one)
    )


def includes(outer: Placement, inner: Placement) -> bool:
    """Return whether every owner of `inner` is an owner of `outer`."""
    return intersect(inner, outer) == inner
