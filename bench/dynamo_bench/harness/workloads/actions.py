"""Generates operations from a profile of operation mix, item sizes and popularity.

With the order `latest`, popularity ranks count back from the newest insert.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import cycle
from typing import Literal, NamedTuple

import numpy as np

DRAW_BLOCK = 4096
"""Random numbers are drawn in blocks; a single draw would cost as much as a read."""
SCAN_ITEMS = 100
"""Maximum scan length."""

Order = Literal["drawn", "latest", "sequential"]


class Action(NamedTuple):
    kind: str
    """One of `READING` or `WRITING` in `dynamo_bench.harness.result`."""
    key: bytes
    size: int
    """Value size in bytes; for a scan, the number of items."""
    sort_key: bytes = b""


class Profile(NamedTuple):
    mix: Mapping[str, float]
    """The share of each kind of operation."""
    sizes: Sequence[int]
    """Size of each initial item in bytes."""
    weights: Sequence[float]
    """Relative popularity of each item."""
    order: Order = "drawn"
    threads: int = 0
    """For scans: spread items over this many keys, using sort keys. 0 gives each its own key."""
    scan_items: int = SCAN_ITEMS
    names: Sequence[tuple[bytes, bytes]] = ()
    """The key and sort key of the first items, where it matters which nodes own them."""

    def shrink(self, count: int) -> Profile:
        """Keep the first `count` items. The latter half of them get the others' requests too."""
        own = count // 2
        spread = sum(self.weights[count:]) / (count - own)
        weights = [*self.weights[:own], *(each + spread for each in self.weights[own:count])]
        return self._replace(sizes=self.sizes[:count], weights=weights)

    def action(self, kind: str, number: int) -> Action:
        """Build an action on item `number`; numbers past the initial items are inserts."""
        size = self.sizes[number % len(self.sizes)]
        if 0 <= number < len(self.names):
            return Action(kind, self.names[number][0], size, self.names[number][1])
        if not self.threads:
            return Action(kind, b"item%d" % number, size)
        thread, post = number % self.threads, number // self.threads
        return Action(kind, b"thread%d" % thread, size, b"%09d" % post)


def generate_actions(
    profile: Profile, process: int, processes: int, random: np.random.Generator
) -> Iterator[Action]:
    """Yield actions forever for one 1-based process. Processes insert disjoint items."""
    kinds, count, inserted = list(profile.mix), len(profile.sizes), 0
    numbers = (
        cycle(range((process - 1) % count, count, processes))
        if profile.order == "sequential"
        else _sample_indexes(profile.weights, random)
    )
    lengths = _sample_indexes([1.0] * profile.scan_items, random)
    for at in _sample_indexes(list(profile.mix.values()), random):
        kind = kinds[at]
        if kind == "insert":
            number = count + inserted * processes + process - 1
            inserted += 1
        else:
            number = next(numbers)
            if profile.order == "latest":
                back = inserted - 1 - number
                number = count + back * processes + process - 1 if back >= 0 else count + back
        action = profile.action(kind, number)
        if kind == "scan":
            action = action._replace(size=1 + next(lengths))
        yield action


def _sample_indexes(weights: Sequence[float], random: np.random.Generator) -> Iterator[int]:
    cumulative = np.cumsum(weights)
    while True:
        yield from np.searchsorted(
            cumulative, random.random(DRAW_BLOCK) * cumulative[-1], side="right"
        ).tolist()
