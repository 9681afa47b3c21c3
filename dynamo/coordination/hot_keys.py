"""Hot key detection for `dynamo status` and metrics, from a sample of one message in 64.

Uses Space-Saving (Metwally, Agrawal and El Abbadi, "Efficient computation of frequent and top-k
elements in data streams", 2005): an untracked key takes over the smallest counter and its count.
Invariants, for K counters and total weight W:

    every key heavier than W / K has a counter
    counted - error <= true weight <= counted,   error <= W / K

A sample at time t weighs 2 ** (t / HALF_LIFE), so old samples fade without any counter update
(forward decay; Cormode and others, 2009). The invariants hold for any weights.
"""

from collections.abc import Iterator, Sequence
from math import log
from typing import Any, Final, NamedTuple

from dynamo.coordination.item_requests import BATCHES, LAYOUTS, MALFORMED, count_items, find_item
from dynamo.coordination.state import CoordinatorState
from dynamo.model.keys import item_key_bytes_max, parse_item_key
from dynamo.model.types import ItemKey

COUNTERS_MAX: Final = 64
"""Raising it: keys with a smaller share are found; lowering it: a sample costs less."""
SAMPLED: Final = 64
"""Mean messages per sample. Raising it: less CPU; lowering it: hot keys appear sooner."""
HALF_LIFE_MS: Final = 30_000.0
"""Raising it: hot keys stay listed longer; lowering it: quiet nodes list nothing."""
SHARE_MIN: Final = 0.02
"""Minimum share of the traffic for a key to be listed."""
SAMPLES_MIN: Final = 8.0
"""Minimum number of recent samples for a key to be listed; fewer is noise."""
SHOWN_MAX: Final = 5

HALF_LIVES: Final = 64.0
"""Weights are rescaled after this many half-lives, to avoid float overflow."""


class Counter(NamedTuple):
    """A key's weight is at most `counted`, at least `counted - error`."""

    counted: float
    error: float


class HeavyHitters:
    """A Space-Saving sketch."""

    __slots__ = ("_capacity", "counters", "total")

    def __init__(self, capacity: int = COUNTERS_MAX) -> None:
        self._capacity = capacity
        self.counters: dict[ItemKey, Counter] = {}
        self.total = 0.0

    def add(self, key: ItemKey, weight: float = 1.0) -> None:
        counters = self.counters
        self.total += weight
        found = counters.get(key)
        if found is None and len(counters) >= self._capacity:
            least = min(counters, key=counters.__getitem__)
            taken = counters.pop(least).counted
            found = Counter(taken, taken)
        counted, error = found or (0.0, 0.0)
        counters[key] = Counter(counted + weight, error)

    def scale(self, factor: float) -> None:
        """Multiply all weights by `factor`."""
        self.total *= factor
        for key, (counted, error) in self.counters.items():
            self.counters[key] = Counter(counted * factor, error * factor)

    def lower_bounds(self) -> list[tuple[float, ItemKey]]:
        """Return (minimum weight, key) pairs, heaviest first."""
        bounds = [(counted - error, key) for key, (counted, error) in self.counters.items()]
        return sorted(bounds, reverse=True)


class HotKeys:
    """Samples a node's requests and reports its most requested items."""

    def __init__(self, state: CoordinatorState) -> None:
        self._state = state
        self._key_bytes_max = item_key_bytes_max(state.limits)
        self._hitters = HeavyHitters()
        self._since_ms, self._random = 0.0, 1
        self._items_ahead = self.ahead = SAMPLED
        """Messages until the next sample. The kernel subtracts each frame's count and calls
        `sample` when this becomes negative."""

    def sample(self, messages: Sequence[tuple[Any, ...]], now_ms: float) -> None:
        """Take the samples that fall in this frame, whose messages must all be valid."""
        while self.ahead < 0:
            self.ahead += self._add_sample(self._extract_key(messages[self.ahead], None), now_ms)

    def sample_items(self, message: Any, now_ms: float) -> None:
        """Sample a batch as if each item were a message."""
        self._items_ahead -= count_items(message)
        while self._items_ahead < 0:
            key = self._extract_key(message, self._items_ahead)
            self._items_ahead += self._add_sample(key, now_ms)

    def status(self, now_ms: float, region: str = "") -> list[dict[str, Any]]:
        """Return the hottest items with lower bounds on their traffic share and request rate.

        Keys are empty unless the table is stored in the reader's `region`; without one, in all.
        """
        readers = {region} if region else {each.name for each in self._state.ring.regions}
        return list(self._describe(self._weight(now_ms), readers))

    def _add_sample(self, key: ItemKey | None, now_ms: float) -> int:
        """Count the key if it is valid, and return the distance to the next sample."""
        if key is not None and len(key) <= self._key_bytes_max:
            self._hitters.add(key, self._weight(now_ms))
        # Skip 1 to 127 messages (Knuth's MMIX generator), since workloads may be periodic.
        self._random = (self._random * 6364136223846793005 + 1442695040888963407) % (1 << 64)
        return 1 + (self._random >> 33) % (2 * SAMPLED - 1)

    def _describe(self, sample_weight: float, readers: set[str]) -> Iterator[dict[str, Any]]:
        hitters, tables = self._hitters, self._state.tables
        for weight, key in hitters.lower_bounds()[:SHOWN_MAX]:
            if weight < max(SAMPLES_MIN * sample_weight, SHARE_MIN * hitters.total):
                return
            _, table, partition_key, sort_key = parse_item_key(key)
            if table not in tables:
                continue
            if not readers.issubset([name for name, _ in tables[table].regions]):
                partition_key = sort_key = b""
            yield {
                "table": tables[table].name,
                "key": partition_key,
                "sort_key": sort_key,
                "share": round(weight / hitters.total, 3),
                "per_second": round(
                    weight / sample_weight * SAMPLED * log(2) * 1000 / HALF_LIFE_MS
                ),
            }

    def _weight(self, now_ms: float) -> float:
        """Return the weight of a sample taken now."""
        exponent = (now_ms - self._since_ms) / HALF_LIFE_MS
        if exponent > HALF_LIVES:
            self._hitters.scale(2.0**-exponent)
            self._since_ms, exponent = now_ms, 0.0
        return float(2.0**exponent)

    def _extract_key(self, raw: tuple[Any, ...], index: int | None) -> ItemKey | None:
        """Return the key that a message reads or writes, if any. A batch needs an `index`."""
        if raw[0] not in LAYOUTS or (index is None and raw[0] in BATCHES):
            return None
        try:
            item = find_item(raw, index or 0)
        except MALFORMED:  # A client may send a malformed key.
            return None
        if item is None or item[0] not in self._state.tables:
            return None
        return self._state.place(item[0], item[1], item[2])[1]
