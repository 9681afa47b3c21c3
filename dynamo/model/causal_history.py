"""Causal histories: version vectors with gaps (Dynamo paper, section 4.4).

Invariant: each method equals the same operation on a set of dots. A dot is one write, (actor,
counter). The set is stored as each actor's highest counter plus the gaps below it:

    n1 ■■■■■□□□■■      vector {n1: 10}, gaps {n1: ((6, 8),)}      □ = not seen

In three cases a plain vector would claim unseen dots and lose acknowledged writes:

  - A crashed coordinator may have replicated dots that it no longer has. After an unclean start,
    its new dots leave a gap over them (Riak's kv679).
  - A disk may have lost a record without an error, so an item's first dot leaves a gap too.
  - The context returned by a put covers its own dot, but not siblings that the writer never saw.
"""

from bisect import bisect_right
from collections.abc import Mapping
from operator import itemgetter
from typing import Final, NamedTuple

from dynamo.model.types import Actor
from dynamo.util.tuples import new_tuple

Interval = tuple[int, int]
"""First and last counter, both included."""

COUNTER_INFINITY: Final = 1 << 64
"""Greater than any counter; the upper end of the last `missing` interval."""

_get_first: Final = itemgetter(0)


class Dot(NamedTuple):
    """One write. Counters are per actor and partition, and never reused."""

    actor: Actor
    counter: int


class History(NamedTuple):
    """A set of dots. Immutable: the mappings are never changed after creation."""

    vector: Mapping[Actor, int]
    gaps: Mapping[Actor, tuple[Interval, ...]]

    def covers(self, actor: Actor, counter: int) -> bool:
        """Whether the dot is in the set."""
        if counter > self.vector.get(actor, 0):
            return False
        if not self.gaps:
            return True
        gaps = self.gaps.get(actor, ())
        begun = bisect_right(gaps, counter, key=_get_first)
        return not begun or gaps[begun - 1][1] < counter

    def descends(self, other: History) -> bool:
        """Whether the set contains all of `other`."""
        if not self.gaps:
            vector = self.vector
            return all(vector.get(actor, 0) >= counter for actor, counter in other.vector.items())
        return all(
            _intersection(self.missing(actor), other.missing(actor)) == self.missing(actor)
            for actor in other.vector
        )

    def union(self, other: History) -> History:
        if not self.gaps and not other.gaps:
            vector = dict(self.vector)
            for actor, counter in other.vector.items():
                if vector.get(actor, 0) < counter:
                    vector[actor] = counter
            return History(vector, NO_GAPS)
        return _from_missing(
            {
                actor: _intersection(self.missing(actor), other.missing(actor))
                for actor in {**self.vector, **other.vector}
            }
        )

    def with_dot(self, actor: Actor, counter: int, forgotten_up_to: int = 0) -> History:
        """Return the history with a new highest dot of `actor`.

        An actor issues dots in order, so the skipped ones count as seen, except those up to
        `forgotten_up_to`, which it may have lost in a crash.
        """
        highest = self.vector.get(actor, 0)
        assert counter > highest, f"dot {actor}:{counter} is issued twice"
        vector = {**self.vector, actor: counter}
        if highest >= forgotten_up_to or highest + 1 == counter:
            return new_tuple(History, (vector, self.gaps))
        gap = (highest + 1, min(forgotten_up_to, counter - 1))
        return History(vector, {**self.gaps, actor: (*self.gaps.get(actor, ()), gap)})

    def with_lone_dot(self, actor: Actor, counter: int) -> History:
        """Return the history with exactly one more dot; skipped dots become a gap."""
        if not self.vector and counter > 1:
            return new_tuple(History, ({actor: counter}, {actor: ((1, counter - 1),)}))
        single = _from_missing({actor: ((1, counter - 1), (counter + 1, COUNTER_INFINITY))})
        return self.union(single)

    def without(self, dots: list[Dot]) -> History:
        if not dots:
            return self
        missing = {actor: [*self.missing(actor)] for actor in self.vector}
        for actor, counter in dots:
            if actor in missing:
                missing[actor].append((counter, counter))
        return _from_missing({actor: _merge(intervals) for actor, intervals in missing.items()})

    def whole(self) -> History:
        """Return the history without gaps. Safe only if all owners hold the same record."""
        return History(self.vector, NO_GAPS)

    def missing(self, actor: Actor) -> tuple[Interval, ...]:
        """Return the actor's unseen counters as sorted intervals; the last is unbounded."""
        return (*self.gaps.get(actor, ()), (self.vector.get(actor, 0) + 1, COUNTER_INFINITY))


NO_GAPS: Final[dict[Actor, tuple[Interval, ...]]] = {}
EMPTY: Final = History({}, NO_GAPS)


def _from_missing(missing: Mapping[Actor, tuple[Interval, ...]]) -> History:
    """Build a history from its complement, omitting actors without dots."""
    vector, gaps = {}, {}
    for actor in sorted(missing):
        intervals = tuple(interval for interval in missing[actor] if interval[0] <= interval[1])
        highest = intervals[-1][0] - 1
        if highest > 0:
            vector[actor] = highest
            if len(intervals) > 1:
                gaps[actor] = intervals[:-1]
    return History(vector, gaps)


def _intersection(one: tuple[Interval, ...], other: tuple[Interval, ...]) -> tuple[Interval, ...]:
    """Intersect two sorted lists of disjoint, non-adjacent intervals."""
    found: list[Interval] = []
    i = j = 0
    while i < len(one) and j < len(other):
        first = max(one[i][0], other[j][0])
        last = min(one[i][1], other[j][1])
        if first <= last:
            found.append((first, last))
        if one[i][1] < other[j][1]:
            i += 1
        else:
            j += 1
    return tuple(found)


def with_interval(intervals: tuple[Interval, ...], added: Interval) -> tuple[Interval, ...]:
    """Add an interval, merging those that overlap or are adjacent."""
    return _merge([*intervals, added])


def _merge(intervals: list[Interval]) -> tuple[Interval, ...]:
    merged: list[Interval] = []
    for first, last in sorted(intervals):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(merged[-1][1], last))
        else:
            merged.append((first, last))
    return tuple(merged)
