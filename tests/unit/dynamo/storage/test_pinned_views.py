"""A point-in-time view on real LMDB costs what was overwritten, and gives way to writes."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest
from real_store import ALL, OPTIONS, PACKED, RealStore

from dynamo.encryption.key_file import load_keyring
from dynamo.ports import DISK_FULL, ViewAbandoned
from dynamo.storage import OsFiles
from dynamo.storage.table.before_images import ROWS_PER_STATEMENT, BeforeImages
from dynamo.storage.table.lmdb_table import LmdbTable

pytestmark = pytest.mark.slow
MIB = 1 << 20


@pytest.fixture
def store(tmp_path: Path) -> Iterator[RealStore]:
    store = RealStore(tmp_path / "store", OPTIONS._replace(disk_reserve_bytes=8 * MIB), PACKED)
    yield store
    store.check()
    store.engine.close()


def flush(store: RealStore, writes: dict[bytes, bytes | None]) -> None:
    store.write(writes)
    while store.engine.figures().memory_bytes:
        store.checkpoint()


def read_images(store: RealStore) -> bytes:
    return b"".join(path.read_bytes() for path in store.path.glob("table/before-images-*"))


def test_extra_space_follows_the_bytes_overwritten(store: RealStore) -> None:
    rng = Random(1)
    flush(store, {rng.randbytes(16): rng.randbytes(200) for _ in range(10_000)})
    hot = rng.sample(sorted(store.model), 1000)

    def overwrite(rounds: int) -> None:
        for _ in range(rounds):
            flush(store, {key: rng.randbytes(200) for key in rng.sample(hot, 200)})
            store.engine.scan(*ALL[:2], 10)
            assert store.engine.get(hot[0]) == store.engine.get_concurrently(hot[0])

    overwrite(5)
    view, expected, before = store.engine.pinned(), dict(store.model), store.file().st_size
    view.scan(*ALL[:2], 10)
    overwrite(30)
    assert store.file().st_size < 1.25 * before
    assert (
        store.engine.disk_status()["snapshot_bytes"] == len(read_images(store)) < 1000 * 216 * 1.5
    )
    assert dict(view.scan(*ALL)) == expected
    view.close()
    assert not read_images(store)


def test_scans_keep_their_instant_while_another_thread_writes(store: RealStore) -> None:
    rng = Random(2)

    def draw() -> dict[bytes, bytes | None]:
        numbers = rng.sample(range(3000), 600)
        return {b"%d" % n: rng.randbytes(rng.choice((0, 50, 900))) or None for n in numbers}

    flush(store, draw())
    with ThreadPoolExecutor(1) as thread:
        views = []
        for _ in range(8):
            store.write(draw())
            checkpoint = store.engine.begin_checkpoint()
            for step in checkpoint.slices():
                running = thread.submit(step)
                if rng.random() < 0.2:
                    views.append((store.engine.pinned(), sorted(store.model.items())))
                for view, expected in views:
                    assert view.scan(*ALL) == expected
                running.result()
            store.engine.checkpointed(checkpoint)
    assert views


def test_a_view_keeps_the_memtable_s_rows_without_a_checkpoint(store: RealStore) -> None:
    flush(store, {b"aa flushed": b"0", b"aa deleted": b"0"})
    store.write({b"aa indexed": bytes(OPTIONS.memory_bytes_max // 16), b"aa deleted": None})
    store.engine.scan(*ALL)
    store.write({b"aa another": b"1"})
    view, expected = store.engine.pinned(), sorted(store.model.items())
    assert not store.engine.checkpoint_due()
    store.write(dict.fromkeys([*store.model, b"aa deleted", b"aa new", b"bb new"], b"2"))
    store.engine.scan(*ALL)
    assert view.scan(*ALL) == expected
    flush(store, {b"aa indexed": None})
    assert view.scan(*ALL) == expected
    view.close()


def test_a_scan_finds_more_than_a_page_of_adjacent_deleted_rows(store: RealStore) -> None:
    rows = {b"key %04d" % number: b"old" for number in range(ROWS_PER_STATEMENT + 5)}
    flush(store, {**rows})
    view = store.engine.pinned()
    flush(store, dict.fromkeys(rows))
    assert dict(view.scan(*ALL)) == rows
    view.close()


def test_a_scan_skips_a_run_of_new_keys(store: RealStore, monkeypatch: pytest.MonkeyPatch) -> None:
    flush(store, expected := {b"a": b"1", b"log 05000 old": b"2", b"z": b"3"})
    view, pages, scan = store.engine.pinned(), [], LmdbTable.scan
    flush(store, {b"log 05000 old": None})
    flush(store, {b"log %05d" % n: b"new" for n in range(10_000)})
    with monkeypatch.context() as patch:
        patch.setattr(LmdbTable, "scan", lambda *given: pages.append(1) or scan(*given))
        assert dict(view.scan(*ALL[:2], 32)) == expected
    assert len(pages) == 2


@pytest.mark.parametrize("cause", ["overwrites", "another program"])
def test_a_view_is_abandoned_before_a_write_is_refused(
    store: RealStore, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    flush(store, {b"%d" % n: bytes(100_000) for n in range(50)})
    free_bytes, view = 11 * MIB, store.engine.pinned()
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: free_bytes - len(read_images(store)))
    flush(store, {b"%d" % n: b"1" * 100_000 for n in range(20)})
    assert view.scan(*ALL[:2], 1) == [(b"0", bytes(100_000))]
    if cause == "overwrites":
        flush(store, dict.fromkeys(store.model, b"2" * 100_000))
    else:
        free_bytes = 9 * MIB
    store.engine.check_disk()
    assert store.engine.refusal() is None
    assert not read_images(store)
    with pytest.raises(ViewAbandoned, match="disk space"):
        view.scan(*ALL)


def test_a_full_node_can_be_read(store: RealStore, monkeypatch: pytest.MonkeyPatch) -> None:
    flush(store, {b"key": b"value"})
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: 4 * MIB)
    view = store.engine.pinned()
    flush(store, {b"key": None})
    assert store.engine.refusal() == DISK_FULL
    assert view.scan(*ALL) == [(b"key", b"value")]


def test_a_failed_file_ends_only_the_view(
    store: RealStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise OSError("disk I/O error")

    monkeypatch.setattr(BeforeImages, "save", fail)
    view = store.engine.pinned()
    flush(store, {b"key": b"value"})
    with pytest.raises(ViewAbandoned, match="I/O error"):
        view.scan(*ALL)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_old_values_are_stored_like_the_table_and_gone_after_a_crash(
    tmp_path: Path, is_encrypted: bool
) -> None:
    (key_file := tmp_path / "key").write_text("5a" * 32)
    key_file.chmod(0o600)
    keyring = load_keyring(str(key_file)) if is_encrypted else None
    store = RealStore(tmp_path / "store", OPTIONS, PACKED, keyring)
    flush(store, {b"key": (old := b"old secret")})
    view = store.engine.pinned()
    flush(store, {b"key": b"new"})
    assert view.scan(*ALL) == [(b"key", old)]
    assert read_images(store)
    assert (b"old secret" in read_images(store)) != is_encrypted
    store.kill()
    store.reopen()
    assert not read_images(store)
    store.engine.close()
