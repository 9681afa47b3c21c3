"""Bounds and invalidation of the record cache."""

from dynamo.coordination.writes.record_cache import (
    CACHED_RECORD_BYTES_MAX,
    CACHED_RECORDS_MAX,
    CachedRecord,
    RecordCache,
)
from dynamo.limits import MIB, NodeLimits
from dynamo.model.types import ItemKey
from dynamo.records.record import EMPTY_CONTEXT, EMPTY_RECORD


def make_entry(data: bytes) -> CachedRecord:
    return CachedRecord(data, EMPTY_RECORD, EMPTY_CONTEXT, b"")


def test_a_small_memtable_bounds_the_cache() -> None:
    cache = RecordCache(MIB)
    for number in range(1000):
        cache.remember(ItemKey(b"key-%d" % number), make_entry(b"record"))
    assert len(cache) == 256


def test_the_cache_bounds_entry_count_and_size() -> None:
    cache = RecordCache(NodeLimits().memory_table_bytes_max)
    for number in range(CACHED_RECORDS_MAX + 10):
        cache.remember(ItemKey(b"key-%d" % number), make_entry(b"record"))
    assert len(cache) == CACHED_RECORDS_MAX
    assert cache.find(ItemKey(b"key-0"), b"record") is None
    large = bytes(CACHED_RECORD_BYTES_MAX + 1)
    cache.remember(ItemKey(b"key-%d" % CACHED_RECORDS_MAX), make_entry(large))
    assert len(cache) == CACHED_RECORDS_MAX - 1


def test_an_entry_requires_the_identical_bytes_object() -> None:
    cache, key = RecordCache(MIB), ItemKey(b"key")
    data = bytes(bytearray(b"a record"))
    cache.remember(key, make_entry(data))
    assert cache.find(key, data) is not None
    assert cache.find(key, bytes(bytearray(b"a record"))) is None, "equal is not the same"
    assert cache.find(key, None) is None
