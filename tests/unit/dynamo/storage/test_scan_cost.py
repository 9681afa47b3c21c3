"""A scan reads what it was asked for, and not the rest of the store."""

import pytest
from storage_world import StorageWorld

from dynamo.model.types import ItemKey
from dynamo.storage.port import EngineOptions

LAST = ItemKey(b"\xff")
ITEMS = 500


@pytest.fixture
def world() -> StorageWorld:
    world = StorageWorld(EngineOptions(memory_bytes_max=1 << 20, disk_reserve_bytes=0))
    world.open()
    for number in range(ITEMS):
        world.put(b"%04d" % number, b"value")
    world.group()
    world.checkpoint()
    return world


@pytest.mark.parametrize("limit", [1, 7, 32])
def test_a_scan_reads_one_page_of_the_table(
    world: StorageWorld, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    """Guards against eager merging, which in the compiled build reads the whole partition."""
    read: list[int] = []
    scan = world.table.scan

    def counting(
        after: bytes, until: bytes, limit: int, *, reverse: bool
    ) -> list[tuple[bytes, bytes]]:
        rows = scan(after, until, limit, reverse=reverse)
        read.append(len(rows))
        return rows

    monkeypatch.setattr(world.table, "scan", counting)
    found = world.engine.scan(ItemKey(b"0100"), LAST, limit)
    assert [key for key, _ in found] == [b"%04d" % (101 + number) for number in range(limit)]
    assert read == [limit]


@pytest.mark.compiled
@pytest.mark.slow
def test_scan_reads_more_pages_after_removed_items(world: StorageWorld) -> None:
    for number in range(100, 200):
        world.put(b"%04d" % number, None)
    found = world.engine.scan(ItemKey(b"0099"), LAST, 32)
    assert [key for key, _ in found] == [b"%04d" % (200 + number) for number in range(32)]
