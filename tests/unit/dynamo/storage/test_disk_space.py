"""Unused space returns to the file system, and the store works within the host's limits."""

import errno
import fcntl
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import lmdb
import pytest
from real_store import ALL, OPTIONS, RealStore

from dynamo.errors import StorageFailed
from dynamo.ports import DISK_FULL, MEMORY_FULL
from dynamo.storage import DiskFull, OsFiles, opening, system
from dynamo.storage.table import compaction, lmdb_table, rewrite
from dynamo.storage.table.lmdb_table import LmdbTable

MIB = 1 << 20


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RealStore]:
    """4 MB to drop, followed in the file by 1 MB to keep."""
    monkeypatch.setattr(compaction, "WASTE_BYTES_MIN", MIB)
    options = OPTIONS._replace(disk_reserve_bytes=8 * MIB, slice_bytes=MIB // 2)
    store = RealStore(tmp_path / "store", options)
    store.write({b"drop %d" % n: os.urandom(100_000) for n in range(40)})
    store.write({b"keep %d" % n: os.urandom(100_000) for n in range(10)})
    store.checkpoint()
    yield store
    store.check()
    store.kill()
    store.reopen()
    store.engine.close()


def leave_free(monkeypatch: pytest.MonkeyPatch, store: RealStore, free: int) -> None:
    size = free + store.file().st_blocks * 512
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: size - store.file().st_blocks * 512)
    store.engine.check_disk()


def unsupported(*_: object) -> None:
    raise OSError(errno.ENOTSUP, "not supported")


def test_file_shrinks_after_drop_without_further_writes(store: RealStore) -> None:
    store.drop(b"drop")
    store.idle()
    assert store.file().st_size < 1.2 * MIB
    assert not store.engine.checkpoint_due()


def test_space_returns_without_room_for_a_copy(
    store: RealStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    leave_free(monkeypatch, store, MIB // 2)
    inode = store.file().st_ino
    store.drop(b"drop")
    store.idle(4)
    assert store.file().st_blocks * 512 < 1.2 * MIB
    assert store.file().st_ino == inode


@pytest.mark.parametrize("reserve_bytes", [0, MIB])
def test_the_memtable_never_outgrows_the_free_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reserve_bytes: int
) -> None:
    """Even between two checks of the disk, or no checkpoint could finish again."""
    store = RealStore(tmp_path, OPTIONS._replace(disk_reserve_bytes=reserve_bytes))
    leave_free(monkeypatch, store, 3 * MIB)
    while store.engine.refusal() is None and len(store.model) < 40:
        store.write({b"%d" % len(store.model): bytes(100_000)})
    assert (len(store.model), store.engine.refusal()) == (11, MEMORY_FULL)
    assert store.engine.checkpoint_due()
    store.checkpoint()
    assert store.engine.refusal() is None
    store.engine.close()


def test_free_pages_count_as_room_without_hole_punching(
    store: RealStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "punch_hole", unsupported)
    leave_free(monkeypatch, store, 7 * MIB)
    assert store.engine.refusal() == DISK_FULL
    store.drop(b"drop")
    store.idle()
    assert store.engine.refusal() is None
    assert store.engine.disk_status()["warning"]
    assert not store.engine.checkpoint_due()


def test_deletes_get_through_after_a_flush_found_no_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "file_size_limit", lambda: 4 * MIB)
    store = RealStore(tmp_path)
    store.write({b"old %03d" % n: bytes(20_000) for n in range(150)})
    store.checkpoint()
    store.write({b"new %03d" % n: bytes(20_000) for n in range(100)})
    store.drop(b"old")
    with pytest.raises(DiskFull):
        store.checkpoint()
    store.idle()
    assert store.engine.refusal() is None
    assert store.engine.figures().memory_bytes == 0
    assert (tmp_path / "ballast").exists()
    store.check()
    store.engine.close()


def test_log_uses_a_small_segment_when_a_full_one_does_not_fit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: 3 * MIB)
    store = RealStore(tmp_path, OPTIONS._replace(segment_bytes=64 * MIB))
    store.write({b"key": b"value"})
    store.engine.close()
    store.reopen()
    assert store.engine.get(b"key") == b"value"
    store.engine.close()


def test_store_restarts_and_logs_on_a_disk_without_a_free_byte(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def used_bytes() -> int:
        return sum(file.stat().st_size for file in tmp_path.iterdir() if file.is_file())

    def create_if_it_fits(files: OsFiles, name: str, size: int, *, written: bool = True) -> None:
        if size > files.free_bytes():
            raise DiskFull(f"cannot create {name}")
        create(files, name, size, written=written)

    store = RealStore(tmp_path, OPTIONS._replace(segment_bytes=4 * MIB))
    store.write({b"before": b"value"})
    store.kill()
    capacity_bytes, create = used_bytes(), OsFiles.create
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: capacity_bytes - used_bytes())
    monkeypatch.setattr(OsFiles, "create", create_if_it_fits)
    store.reopen()
    store.write({b"after": b"value"})
    store.check()
    store.engine.close()


def test_full_memtable_on_a_full_disk_has_a_margin_for_deletes(tmp_path: Path) -> None:
    store = RealStore(tmp_path, OPTIONS._replace(memory_bytes_max=MIB, disk_reserve_bytes=1 << 60))
    store.write({b"a": bytes(MIB)})
    assert store.engine.refusal() == DISK_FULL
    store.write({b"b": bytes(MIB // 8)})
    assert store.engine.refusal() == MEMORY_FULL
    store.engine.close()


def test_compaction_runs_beside_a_snapshot(store: RealStore) -> None:
    view, expected = store.engine.pinned(), dict(store.model)
    store.drop(b"drop")
    store.engine.compact()
    store.idle()
    assert dict(view.scan(*ALL)) == expected
    assert not store.engine.disk_status()["compacting"]
    assert store.file().st_size < 1.2 * MIB


def test_copy_that_runs_out_of_space_is_discarded(
    store: RealStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rewrite, "LmdbTable", lambda path, _: LmdbTable(path, MIB))
    store.engine.compact()
    store.idle(1)
    assert store.engine.disk_status()["warning"]
    assert store.engine.refusal() is None
    assert not (store.path / "table" / "compacting").exists()


def test_damaged_key_does_not_make_the_copy_lose_rows(tmp_path: Path) -> None:
    store = RealStore(tmp_path, OPTIONS._replace(slice_bytes=1))
    store.write({b"key %d" % n: b"value" for n in range(9)})
    store.engine.close_clean()
    file = tmp_path / "table" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"key 0", b"zey 0"))
    store = RealStore(tmp_path, store.options)
    store.engine.compact()
    store.idle(1)
    assert store.engine.get(b"key 8") == b"value"
    assert store.engine.disk_status()["warning"]
    store.engine.close()


@pytest.mark.parametrize(("limit", "size"), [("file_size_limit", 4), ("address_space_limit", 12)])
def test_store_at_a_process_limit_is_full_until_data_is_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, size: int
) -> None:
    monkeypatch.setattr(system, limit, lambda: size * MIB)
    store = RealStore(tmp_path)
    for number in range(100):
        if store.engine.refusal() is None:
            store.write({b"%d" % number: bytes(100_000)})
        store.idle(1)
    assert store.engine.refusal() == DISK_FULL
    assert 3 * MIB < store.file().st_size <= 4 * MIB
    store.check()
    store.drop(b"")
    store.idle()
    assert store.engine.refusal() is None
    store.engine.close()


def test_unusable_file_size_limit_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(opening, "file_size_limit", lambda: MIB)
    with pytest.raises(StorageFailed, match="ulimit -f"):
        RealStore(tmp_path)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
def test_lmdb_error_without_code_is_classified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise lmdb.Error(f"mdb_env_open: {os.strerror(code)}")

    monkeypatch.setattr(lmdb, "open", fail)
    with pytest.raises(DiskFull):
        LmdbTable(str(tmp_path))


@pytest.mark.parametrize(
    ("code", "expected"), [(errno.ENOSPC, DiskFull), (errno.EACCES, StorageFailed)]
)
def test_a_system_error_means_a_full_disk_only_if_its_code_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, expected: type[Exception]
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(lmdb, "open", fail)
    with pytest.raises(expected) as caught:
        LmdbTable(str(tmp_path))
    assert caught.type is expected


def test_macos_syncs_log_and_table_with_fullfsync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[int] = []
    for name in ("posix_fallocate", "posix_fadvise", "fdatasync"):
        monkeypatch.delattr(os, name, raising=False)
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda handle, _: synced.append(os.fstat(handle).st_ino))
    store = RealStore(tmp_path)
    synced.clear()
    store.write({b"key": b"value"})
    assert synced == [next(tmp_path.glob("log-*")).stat().st_ino]
    store.checkpoint()
    assert store.file().st_ino in synced
    store.write({b"needs a new segment": bytes(3 * MIB)})
    store.engine.close()
    store.reopen()
    store.engine.close()


def test_a_hole_after_the_last_page_takes_no_space_and_is_not_damage(
    store: RealStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lmdb_table, "TAIL_FROM_BYTES", MIB)
    store.write({b"more": os.urandom(100_000)})
    store.checkpoint()
    assert store.file().st_size - store.file().st_blocks * 512 > lmdb_table.TAIL_BYTES - MIB
