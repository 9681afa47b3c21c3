"""The log uses little page cache and causes no read-before-write."""

from pathlib import Path

from dynamo.errors import StorageFailed
from dynamo.model.types import ItemKey
from dynamo.storage import EngineOptions, LogEngine, OsFiles
from dynamo.storage.offline import read_store
from dynamo.storage.table.port import MemoryTable
from dynamo.storage.wal.log import UNCACHE_BYTES


class RecordingFiles(OsFiles):
    """Records the last write's range and the evicted prefix."""

    first = end = uncached = 0

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        self.first, self.end = offset, offset + len(data)
        super().pwrite(handle, data, offset)

    def uncache(self, handle: int, offset: int, size: int) -> None:
        self.uncached = offset + size
        super().uncache(handle, offset, size)


def test_groups_start_in_a_cached_page_and_end_on_a_boundary(tmp_path: Path) -> None:
    files = RecordingFiles(str(tmp_path))
    options = EngineOptions(segment_bytes=2 * UNCACHE_BYTES, disk_reserve_bytes=0)
    engine = LogEngine(files, MemoryTable(), options)
    engine.open()
    for size in (10, UNCACHE_BYTES // 2, 10, UNCACHE_BYTES // 2, 10):
        uncached = files.uncached
        engine.put(ItemKey(b"key"), bytes(size), None)
        group = engine.take_group()
        assert group is not None
        group.run()
        engine.synced(group)
        assert files.end % files.page_bytes == 0
        assert files.first >= uncached
    engine.close()
    assert files.uncached == UNCACHE_BYTES


def test_a_group_touches_no_more_pages_than_it_must(tmp_path: Path) -> None:
    files, table = RecordingFiles(str(tmp_path)), MemoryTable()
    options = EngineOptions(segment_bytes=16 * files.page_bytes, disk_reserve_bytes=0)
    engine = LogEngine(files, table, options)
    engine.open()
    for number in range(40):
        engine.put(ItemKey(b"%02d" % number), bytes(files.page_bytes // 3), None)
        group = engine.take_group()
        assert group is not None
        group.run()
        engine.synced(group)
        assert files.end - files.first <= files.page_bytes
    engine.close()
    engine = LogEngine(OsFiles(str(tmp_path)), table, options)
    recovery = engine.open()
    engine.close()
    assert (recovery.groups_replayed, recovery.damaged, recovery.torn_bytes) == (40, False, 0)


def test_a_read_only_log_can_be_verified(tmp_path: Path, monkeypatch) -> None:
    def refuse(files: OsFiles, name: str) -> int:
        raise StorageFailed(f"cannot open {name}: Read-only file system")

    engine = LogEngine(OsFiles(str(tmp_path)), MemoryTable(), EngineOptions(segment_bytes=1 << 16))
    engine.open()
    engine.put(ItemKey(b"key"), b"value", None)
    engine.take_group().run()
    engine.close()
    monkeypatch.setattr(OsFiles, "open", refuse)
    with read_store(str(tmp_path)) as store:
        assert dict(store.records()) == {b"key": b"value"}
