"""The items that a node is asked for most, found by looking at one message in 64.

    frames ──▶ every 64th message, about ──▶ 64 counters ──▶ `dynamo status`, a metric

Space-Saving (Metwally, Agrawal and El Abbadi, "Efficient computation of frequent and top-k elements
in data streams", 2005): whoever has no counter takes over the smallest one, with its count. Law, of
all weight W that K counters have seen:

    a key of more than W / K has a counter;   counted - error <= its weight <= counted
    error <= W / K

What is old fades: a sample at time t weighs 2 ** (t / HALF_LIFE), so that newer ones outgrow it and
no counter is touched for it (forward decay; Cormode and others, 2009). The law holds for these
weights as for any.
"""

from collections.abc import Iterator, Sequence
from math import log
from typing import Any, Final, NamedTuple

from dynamo.coordination.state import CoordinatorState
from dynamo.messages.kv import Get, Put, ReplicaGet, ReplicaPut
from dynamo.messages.registry import parse
from dynamo.model.keys import item_key_bytes_max, parse_item_key
from dynamo.model.types import ItemKey

COUNTERS_MAX: Final = 64
"""Raising it: keys with a smaller share are found; lowering it: a sample costs less."""
SAMPLED: Final = 64
"""One message in so many. Raising it: less work; lowering it: what is hot shows sooner."""
HALF_LIFE_MS: Final = 30_000.0
"""Raising it: what was hot is shown for longer; lowering it: quiet nodes show nothing."""
SHARE_MIN: Final = 0.02
"""A key is shown that has this share at least."""
SAMPLES_MIN: Final = 8.0
"""And was met so often lately: less is chance."""
SHOWN_MAX: Final = 5

HALF_LIVES: Final = 64.0
"""After so many, all weights are taken down, that none grows out of a float."""


class Counter(NamedTuple):
    """A key's weight is at most `counted`, at least `counted - error`."""

    counted: float
    error: float


class HeavyHitters:
    """Weights of the heaviest keys, in bounded room."""

    __slots__ = ("_most", "counters", "total")

    def __init__(self, most: int = COUNTERS_MAX) -> None:
        self._most = most
        self.counters: dict[ItemKey, Counter] = {}
        self.total = 0.0

    def add(self, key: ItemKey, weight: float = 1.0) -> None:
        """The key was met."""
        counters = self.counters
        self.total += weight
        found = counters.get(key)
        if found is None and len(counters) >= self._most:
            least = min(counters, key=counters.__getitem__)
            taken = counters.pop(least).counted
            found = Counter(taken, taken)
        counted, error = found or (0.0, 0.0)
        counters[key] = Counter(counted + weight, error)

    def scale(self, factor: float) -> None:
        """Every weight so far counts for `factor` of itself."""
        self.total *= factor
        for key, (counted, error) in self.counters.items():
            self.counters[key] = Counter(counted * factor, error * factor)

    def surest(self) -> list[tuple[float, ItemKey]]:
        """(weight that it has at least, key), the heaviest first."""
        sure = [(counted - error, key) for key, (counted, error) in self.counters.items()]
        return sorted(sure, reverse=True)


class HotKeys:
    """What one node is asked for most."""

    def __init__(self, scope: CoordinatorState) -> None:
        self._scope = scope
        self._key_bytes_max = item_key_bytes_max(scope.limits)
        self._hitters = HeavyHitters()
        self._since_ms, self._chance = 0.0, 1
        self.ahead = SAMPLED
        """Messages to pass before the next sample: the kernel takes off those of each frame, and
        calls `look` when it falls below zero."""

    def look(self, messages: Sequence[tuple[Any, ...]], now_ms: float) -> None:
        """One or more samples are in this frame, whose messages were all understood."""
        while self.ahead < 0:
            key = self._asked_for(messages[self.ahead])
            if key is not None:
                self._hitters.add(key, self._weight(now_ms))
            # Not every 64th exactly, for clients may ask in a rhythm: 1 to 127, by Knuth's MMIX.
            self._chance = (self._chance * 6364136223846793005 + 1442695040888963407) % (1 << 64)
            self.ahead += 1 + (self._chance >> 33) % (2 * SAMPLED - 1)

    def status(self, now_ms: float) -> list[dict[str, Any]]:
        """The hottest items, each with its share of what this node is asked for and how often that
        is in a second, both at least."""
        return list(self._shown(self._weight(now_ms)))

    def _shown(self, one: float) -> Iterator[dict[str, Any]]:
        """`one`: the weight of one sample now."""
        hitters, tables = self._hitters, self._scope.tables
        for weight, key in hitters.surest()[:SHOWN_MAX]:
            if weight < max(SAMPLES_MIN * one, SHARE_MIN * hitters.total):
                return
            _, table, partition_key, sort_key = parse_item_key(key)
            yield {
                "table": tables[table].name,
                "key": partition_key,
                "sort_key": sort_key,
                "share": round(weight / hitters.total, 3),
                "per_second": round(weight / one * SAMPLED * log(2) * 1000 / HALF_LIFE_MS),
            }

    def _weight(self, now_ms: float) -> float:
        """What a sample counts for now."""
        exponent = (now_ms - self._since_ms) / HALF_LIFE_MS
        if exponent > HALF_LIVES:
            self._hitters.scale(2.0**-exponent)
            self._since_ms, exponent = now_ms, 0.0
        return float(2.0**exponent)

    def _asked_for(self, raw: tuple[Any, ...]) -> ItemKey | None:
        """The item that a message makes this node read or write, if it is one that can be."""
        message, tables = parse(raw), self._scope.tables
        if isinstance(message, Get | Put):
            if message.table not in tables:
                return None
            key = self._scope.place(message.table, message.key, message.sort_key)[1]
        elif isinstance(message, ReplicaGet | ReplicaPut):
            key = message.key
        else:
            return None
        try:
            known = len(key) <= self._key_bytes_max and parse_item_key(key)[1] in tables
        except ValueError:  # no item has such a key, but a client may ask for it
            return None
        return key if known else None
