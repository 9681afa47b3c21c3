"""One operation after the other, drawn from a profile: which items there are, and what is done to
which of them how often.

    kind    by the shares of the mix
    item    number i with the probability weight(i) / sum of all weights
    latest  the same, counted back from the newest: what was just written is read most
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import cycle
from typing import Literal, NamedTuple

import numpy as np

AT_ONCE = 4096
"""Numbers drawn at a time: one by one each would cost as much as a read."""
SCAN_ITEMS = 100
"""A scan wants 1 to so many items."""

Order = Literal["drawn", "latest", "in turn"]


class Action(NamedTuple):
    """One operation."""

    kind: str
    """Of `dynamo_bench.harness.result.READING` or `WRITING`."""
    key: bytes
    size: int
    """Bytes to write, or that are expected there; of a scan, how many items."""
    sort_key: bytes = b""


class Profile(NamedTuple):
    """What an application has, and does."""

    mix: Mapping[str, float]
    """The share of each kind of operation."""
    sizes: Sequence[int]
    """Bytes of each item that is there before."""
    weights: Sequence[float]
    """How often each is chosen, to the others."""
    order: Order = "drawn"
    threads: int = 0
    """The items are posts in so many threads, in order of their sort keys; 0: each has a key."""

    def action(self, kind: str, number: int) -> Action:
        """This to the item of that number; those beyond all are new ones."""
        size = self.sizes[number % len(self.sizes)]
        if not self.threads:
            return Action(kind, b"item%d" % number, size)
        thread, post = number % self.threads, number // self.threads
        return Action(kind, b"thread%d" % thread, size, b"%09d" % post)


def drawn(
    profile: Profile, process: int, processes: int, random: np.random.Generator
) -> Iterator[Action]:
    """Endless actions of one process (from 1) of several. No two insert the same item."""
    kinds, count, inserted = list(profile.mix), len(profile.sizes), 0
    numbers = (
        cycle(range(process - 1, count, processes))
        if profile.order == "in turn"
        else _numbers(profile.weights, random)
    )
    lengths = _numbers([1.0] * SCAN_ITEMS, random)
    for at in _numbers(list(profile.mix.values()), random):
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


def _numbers(weights: Sequence[float], random: np.random.Generator) -> Iterator[int]:
    """Places in `weights`, each as often as it weighs."""
    below = np.cumsum(weights)
    while True:
        yield from np.searchsorted(below, random.random(AT_ONCE) * below[-1], side="right").tolist()
