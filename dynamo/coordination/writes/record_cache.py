"""A cache of the records this node built last, in decoded form.

Most writes come from the item's previous writer with the context it was given, so neither record
nor context needs decoding. An entry is valid only while the store returns the same bytes object; a
merge or checkpoint invalidates it.
"""

from collections import OrderedDict
from typing import Final

from dynamo.model.types import ItemKey
from dynamo.records.record import CausalContext, Record

CACHED_RECORDS_MAX: Final = 8192
"""Cache entries, evicted oldest first. Raising it: more memory, up to 10 KiB each."""
CACHED_RECORD_BYTES_MAX: Final = 4096
"""Larger records are not cached, since decoding is a small share of their cost. A hot item's record
has 1.5 KiB of operation ids in addition to its value."""


class CachedRecord:
    """A stored record and the context returned to its writer, each encoded and decoded."""

    __slots__ = ("context", "data", "record", "seen")

    def __init__(self, data: bytes, record: Record, seen: CausalContext, context: bytes) -> None:
        self.data, self.record, self.seen, self.context = data, record, seen, context


class RecordCache:
    """Cached records by item key.

    Uses an `OrderedDict` because popping the first entry of a dict scans past earlier deletions,
    which costs 8% of a node's CPU when keys are rarely rewritten.
    """

    __slots__ = ("_entries", "_entries_max")

    def __init__(self, memtable_bytes: int) -> None:
        """Only records in the memtable are valid, so a small memtable gets a small cache."""
        self._entries_max = min(CACHED_RECORDS_MAX, memtable_bytes // CACHED_RECORD_BYTES_MAX)
        self._entries: OrderedDict[ItemKey, CachedRecord] = OrderedDict()

    def find(self, key: ItemKey, data: bytes | None) -> CachedRecord | None:
        """Return the entry for `key` if it was made from `data`, the store's current bytes."""
        entry = self._entries.get(key)
        return entry if entry is not None and entry.data is data else None

    def remember(self, key: ItemKey, entry: CachedRecord) -> None:
        """Cache the item's latest record, unless it is too large."""
        if len(entry.data) > CACHED_RECORD_BYTES_MAX:
            self._entries.pop(key, None)
            return
        self._entries[key] = entry
        if len(self._entries) > self._entries_max:
            self._entries.popitem(last=False)

    def __len__(self) -> int:
        return len(self._entries)
