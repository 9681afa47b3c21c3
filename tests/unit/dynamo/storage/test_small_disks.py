"""A store that has filled a small disk frees the space of deleted values."""

import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import pytest
from real_store import OPTIONS, PACKED, RealStore

from dynamo.config import NodeConfig, NodeLimits
from dynamo.ports import DISK_FULL
from dynamo.storage import DiskFull, EngineOptions, OsFiles, system
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.port import Items
from dynamo_node.runtime.engines import open_store

pytestmark = pytest.mark.slow
MIB = 1 << 20


def limit_disk(monkeypatch: pytest.MonkeyPatch, path: Path, free_bytes: int) -> None:
    def measure() -> int:
        return sum(file.stat().st_blocks * 512 for file in path.rglob("*"))

    size = measure() + free_bytes
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: max(0, size - measure()))


@pytest.mark.parametrize(
    ("configured", "used"), [(0, 16 * MIB), (MIB, 16 * MIB), (1 << 25, 1 << 25)]
)
def test_a_node_raises_a_reserve_that_is_too_small(
    tmp_path: Path, configured: int, used: int
) -> None:
    limits = NodeLimits(disk_reserve_bytes=configured)
    node = NodeConfig(name="n1", address="127.0.0.1", port=7400, data=str(tmp_path), limits=limits)
    engine, _ = open_store(node, has_small_log=True)
    assert engine.disk_status()["reserve_bytes"] == used
    engine.close()


def test_a_log_segment_leaves_room_for_checkpoints(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_disk(monkeypatch, tmp_path, 70 * MIB)
    store = RealStore(
        tmp_path, OPTIONS._replace(segment_bytes=64 * MIB, disk_reserve_bytes=16 * MIB)
    )
    store.write({b"key": b"value"})
    store.checkpoint()
    assert store.engine.refusal() is None
    store.engine.close()


@pytest.mark.rotating
@pytest.mark.parametrize("has_failed_flush", [False, True])
def test_repacking_needs_no_room_for_a_copy_of_the_live_values(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_failed_flush: bool
) -> None:
    """Each small checkpoint makes a segment that spans all keys."""
    monkeypatch.setattr(system, "file_size_limit", lambda: 16 * MIB)
    store, rng = RealStore(tmp_path / "store", OPTIONS, PACKED), Random(0)
    while store.engine.refusal() != DISK_FULL:
        store.write({rng.randbytes(8): rng.randbytes(8000) for _ in range(30)})
        store.checkpoint()
    deleted = rng.sample(sorted(store.model), len(store.model) * 2 // 3)
    write = LmdbTable.write

    def write_if_it_fits(table: LmdbTable, items: Items, meta: dict[str, bytes]) -> None:
        if table.usage().used_bytes > 12 * MIB and any(value for _, value in items):
            raise DiskFull("no room for a put")
        write(table, items, meta)

    if has_failed_flush:
        monkeypatch.setattr(LmdbTable, "write", write_if_it_fits)
        store.write({rng.randbytes(8): rng.randbytes(8000) for _ in range(300)})
        with pytest.raises(DiskFull):
            store.checkpoint()
    store.write(dict.fromkeys(deleted))
    for _ in range(40):
        with suppress(DiskFull):
            store.idle(1)
    assert store.engine.refusal() is None
    assert store.engine.figures().memory_bytes == 0
    store.kill()
    store.reopen()
    store.engine.close()


def test_synced_deletes_make_room_for_a_log_that_has_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = RealStore(tmp_path / "store")
    store.write({b"old %d" % n: bytes(100_000) for n in range(50)} | {b"kept": b"value"})
    store.checkpoint()
    store.drop(b"old")
    limit_disk(monkeypatch, store.path, 0)
    store.engine.delete(b"kept", None)
    store.engine.put(b"large", bytes(3 * MIB), None)
    group = store.engine.take_group()
    for blocked in group.run, store.checkpoint:
        with pytest.raises(DiskFull):
            blocked()
    assert store.engine.disk_status()["free_bytes"] > 5 * MIB
    store.kill()
    store.reopen()  # The unsynced delete has not reached the table.
    store.engine.close()


@pytest.mark.rotating
@pytest.mark.parametrize("remainder", [None, bytes(90)], ids=["removed", "tombstones"])
def test_small_records_free_their_space_without_room_for_a_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, remainder: bytes | None
) -> None:
    options = OPTIONS._replace(disk_reserve_bytes=8 * MIB, watch_writes_max=100)
    store, rng = RealStore(tmp_path / "store", options, PACKED), Random(0)
    store.write({rng.randbytes(16): bytes(240) for _ in range(20_000)})
    store.write({rng.randbytes(size): bytes(size * 70) for size in range(1, 900, 60)})
    store.checkpoint()
    limit_disk(monkeypatch, store.path, 7 * MIB)
    store.idle(3)
    before = store.engine.disk_status()["used_bytes"]
    small = sorted(key for key in store.model if len(key) == 16)
    store.write(dict.fromkeys(small[:: 1 if remainder else 2], remainder))
    store.idle()
    assert store.engine.disk_status()["used_bytes"] < 0.7 * before
    assert store.engine.refusal() is None
    assert not store.engine.checkpoint_due()
    store.kill()
    store.reopen()
    store.engine.close()


def test_a_flush_omits_a_change_history_that_does_not_fit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "file_size_limit", lambda: 16 * MIB)
    store = RealStore(tmp_path / "store", OPTIONS, PACKED)
    store.write({b"%d" % number: bytes(MIB) for number in range(13)})
    store.checkpoint()
    for _ in range(100):
        store.write({b"%0400d" % number: b"value" for number in range(100)})
    with pytest.raises(DiskFull):
        store.checkpoint()
    store.checkpoint()
    store.kill()
    store.reopen()
    store.engine.close()


def test_failed_flushes_accumulate_no_pages_of_the_due_index(tmp_path: Path) -> None:
    store = RealStore(tmp_path / "store")
    pages = store.engine.due_index.pages
    saved = page = pages.write(b"in the durable snapshot")
    store.write({})
    store.checkpoint()
    for _ in range(20):
        pages.release([page])
        page = pages.write(b"a retry")
        store.write({})
        store.engine.checkpoint_failed(store.engine.begin_checkpoint())
    assert pages.count == 3
    assert (pages.read(saved), pages.read(page)) == (b"in the durable snapshot", b"a retry")
    store.engine.close()


def retry_as_a_node_does(store: RealStore) -> None:
    group = store.engine.take_group()
    for _ in range(20):
        with suppress(DiskFull):
            while group is not None:
                group.run()
                store.engine.synced(group)
                group = store.engine.take_group()
        with suppress(DiskFull):
            store.idle(1)
    assert group is None


def test_deletes_that_exceed_the_ballast_are_logged_on_a_disk_without_free_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, rng = RealStore(tmp_path / "store", OPTIONS, PACKED), Random(0)
    store.write({rng.randbytes(400): bytes(200) for _ in range(8000)})
    store.checkpoint()
    limit_disk(monkeypatch, store.path, 0)
    for key in sorted(store.model)[10:]:
        store.engine.delete(key, None)
        del store.model[key]
    retry_as_a_node_does(store)
    store.kill()
    store.reopen()
    store.engine.close()


@pytest.fixture
def small_volume(tmp_path: Path) -> Iterator[Path]:
    mount = ["mount", "-t", "tmpfs", "-o", "size=96m", "tmpfs", str(tmp_path)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("mounting a tmpfs needs root")
    yield tmp_path
    subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)


@pytest.mark.long
@pytest.mark.integration
@pytest.mark.parametrize("remainder", [None, bytes(40)], ids=["removed", "tombstones"])
def test_deletes_free_a_real_volume_that_another_file_has_filled(
    small_volume: Path, remainder: bytes | None
) -> None:
    options = EngineOptions(disk_reserve_bytes=8 * MIB, segment_bytes=MIB, watch_writes_max=100)
    store, rng = RealStore(small_volume / "store", options, PACKED), Random(0)
    with closing(store.engine) as engine:
        store.write({rng.randbytes(44): bytes(230) for _ in range(80_000)})
        store.checkpoint()
        engine.compact()
        store.idle()
        with pytest.raises(OSError, match="No space"):
            (small_volume / "other").write_bytes(bytes(96 * MIB))
        for key in [*store.model][:70_000]:
            if remainder is None:
                engine.delete(key, None)
                del store.model[key]
            else:
                engine.put(key, remainder, None)
                store.model[key] = remainder
        retry_as_a_node_does(store)
        assert (engine.refusal(), engine.figures().memory_bytes) == (None, 0)
        store.check()
