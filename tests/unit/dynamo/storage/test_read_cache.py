"""The read cache is bounded, and hides neither a newer record nor damage."""

import pytest
from storage_world import StorageWorld

from dynamo.errors import CorruptData
from dynamo.storage.memory.read_cache import CACHED_BYTES_MAX, ReadCache


def test_the_cache_is_bounded() -> None:
    cache = ReadCache(100_000)
    cache.add(b"large", bytes(CACHED_BYTES_MAX + 1))
    assert not cache.records
    for number in range(1000):
        cache.add(b"%d" % number, bytes(1000))
        assert 0 < len(cache.records) < 100


@pytest.fixture
def world() -> StorageWorld:
    """An engine that has `old` in its table and its cache."""
    world = StorageWorld()
    world.open()
    world.write({b"key": b"old"})
    world.checkpoint()
    assert world.get(b"key") == b"old"
    return world


@pytest.mark.parametrize("value", [b"new", None])
def test_a_write_replaces_the_cached_record(world: StorageWorld, value: bytes | None) -> None:
    world.write({b"key": value})
    assert world.get(b"key") == value
    world.checkpoint()
    assert world.get(b"key") == value


def test_damage_found_by_a_scan_reaches_gets(world: StorageWorld) -> None:
    world.table.values[b"key"] = b"garbage"
    assert world.get(b"key") == b"old"
    assert world.contents() == {}
    with pytest.raises(CorruptData):
        world.get(b"key")
