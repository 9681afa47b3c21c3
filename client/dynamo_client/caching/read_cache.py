"""A read cache's settings, counters and entries."""

from collections import OrderedDict
from collections.abc import Callable
from datetime import timedelta
from math import inf
from typing import Any, NamedTuple, TypeAlias
from weakref import WeakKeyDictionary

from dynamo.errors import InvalidRequest
from dynamo.util.builtin_types import is_integer
from dynamo.util.durations import parse_ms
from dynamo_client.caching.own_writes import WriteMark

ENTRY_OVERHEAD_BYTES = 700
"""The approximate size of the Python objects of one entry."""

CacheKey: TypeAlias = tuple[int | str, bool, bytes, bytes]
"""The table's id, whether it was opened with `strict`, the key and the sort key."""


class ReadCache:
    """Keeps items that were read in this process. Pass it as `cache=` when opening a table.

    Create one cache and reuse it. Several tables and threads may share it. An item that was cached
    through one connection is not served to another connection.
    """

    def __init__(self, max_age: str | timedelta, max_bytes: int = 16 << 20) -> None:
        """Raises InvalidRequest unless both limits are positive.

        `max_age`: how long the cache may serve an item, such as `500ms` or `5s`. The time counts
          from the start of the read that fetched the item.
        `max_bytes`: the size at which the least recently used items are evicted.
        """
        if not is_integer(max_bytes) or max_bytes <= ENTRY_OVERHEAD_BYTES:
            raise InvalidRequest(
                f"max_bytes must be an int above {ENTRY_OVERHEAD_BYTES}, not {max_bytes!r:.100}"
            )
        self._max_age_ms, self._max_bytes = _parse_age_ms(max_age), max_bytes
        self._hits = self._misses = 0
        self._entries: WeakKeyDictionary[object, CacheEntries] = WeakKeyDictionary()

    @property
    def hits(self) -> int:
        """The items that were served from the cache, or by another caller's read."""
        return self._hits

    @property
    def misses(self) -> int:
        """The items that had to be read. Reads that bypass the cache are not counted."""
        return self._misses

    @property
    def hit_rate(self) -> float:
        """The share of hits, from 0 to 1."""
        return self._hits / (self._hits + self._misses or 1)

    @property
    def size_bytes(self) -> int:
        """The size of the keys and encoded values, plus 700 bytes per item."""
        return sum(entries.size_bytes for entries in list(self._entries.values()))

    def __reduce__(self) -> tuple[object, ...]:
        """Another process gets an empty cache with the same limits."""
        return ReadCache, (timedelta(milliseconds=self._max_age_ms), self._max_bytes)

    def __repr__(self) -> str:
        return f"ReadCache(hits={self.hits}, misses={self.misses}, size_bytes={self.size_bytes})"


class EncodedItem(NamedTuple):
    payloads: tuple[bytes, ...]
    version: Any
    """A strong item's version, or another's context."""
    expiry_ms: int
    """0 if it is unknown."""
    is_partial: bool = False


class CacheEntry(NamedTuple):
    item: EncodedItem
    generation: int
    """The router's. It changes when a table is dropped, altered or restored."""
    cached_since_s: float
    slot: int
    mark: WriteMark
    until_s: float
    """In the monotonic time, which cannot be set back."""
    until_ms: float
    """In the cluster time, which continues while this machine sleeps."""
    suspensions: int
    size_bytes: int


class SharedRead(NamedTuple):
    """A read in flight, for which other callers may wait."""

    waiters: list[Callable[[], None]]
    entries: dict[CacheKey, CacheEntry]
    """Its results, including those that the cache does not keep."""


class CacheEntries:
    """One connection's entries. Any thread may look them up, but only its loop adds and removes."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes, self.size_bytes = max_bytes, 0
        self.by_key: OrderedDict[CacheKey, CacheEntry] = OrderedDict()
        """The least recently used comes first."""
        self.reads: dict[CacheKey, SharedRead] = {}

    def add(self, key: CacheKey, entry: CacheEntry) -> None:
        if (replaced := self.by_key.pop(key, None)) is not None:
            self.size_bytes -= replaced.size_bytes
        if entry.size_bytes <= self._max_bytes:
            while self.by_key and self.size_bytes + entry.size_bytes > self._max_bytes:
                self.size_bytes -= self.by_key.popitem(last=False)[1].size_bytes
            self.size_bytes += entry.size_bytes
            self.by_key[key] = entry


def check_cache(cache: object) -> None:
    if not (cache is None or isinstance(cache, ReadCache)):
        raise InvalidRequest(f'cache must be such as ReadCache("5s"), not {cache!r:.100}')


def _parse_age_ms(age: object) -> float:
    age_ms = age / timedelta(milliseconds=1) if isinstance(age, timedelta) else parse_ms(age)
    if age_ms is not None and 0 < age_ms < inf:
        return age_ms
    raise InvalidRequest(
        f"max_age must be a positive timedelta or such as `500ms` or `5s`, not {age!r:.100}"
    )
