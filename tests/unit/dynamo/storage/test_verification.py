"""Damage is told apart from files that are merely unusual."""

import mmap
import os
from pathlib import Path

import pytest
from real_store import OPTIONS, RealStore

from dynamo.errors import CorruptData, StorageFailed
from dynamo.storage import open_engine
from dynamo.storage.offline import read_store, verify_store
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.pages import PageFile


def missing_bytes(store: RealStore) -> int:
    with (store.path / "table" / "data.mdb").open("rb") as file:
        pages = PageFile(file.fileno())
    return pages.page_count * pages.page_bytes - store.file().st_size


def test_file_that_ends_in_unwritten_pages_is_healthy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = RealStore(tmp_path)
    store.write({b"keep": b"1"})
    store.engine.close_clean()
    table = LmdbTable(f"{tmp_path}/table")
    gone = b"g" * 600  # only the writes of long keys are applied in order
    with monkeypatch.context() as unpadded:
        unpadded.setattr(os, "ftruncate", lambda *_: None)
        for size in (1, 1, 1, 1, 500_000):  # the small ones fill the free list
            table.write([(gone, bytes(size)), (gone, None)], {})
            table.refresh()
    table.close()
    assert missing_bytes(store) > 0
    store.reopen()
    store.engine.close()
    assert missing_bytes(store) == 0, "padded, so that the previous release accepts it too"


@pytest.fixture
def store(tmp_path: Path) -> RealStore:
    store = RealStore(tmp_path)
    store.write({b"%d" % n * (n % 3 * 300 + 1): b"v" * n * 150 for n in range(40)})
    store.engine.close_clean()
    return store


def test_truncated_file_is_damage(store: RealStore) -> None:
    os.truncate(store.path / "table" / "data.mdb", store.file().st_size // 2)
    assert verify_store(str(store.path)).problems
    with pytest.raises(CorruptData):
        open_engine(str(store.path), OPTIONS)


def test_any_lost_page_is_reported_and_the_rest_is_read(store: RealStore) -> None:
    salvaged = []
    with (store.path / "table" / "data.mdb").open("r+b") as file:
        for offset in range(0, store.file().st_size, mmap.PAGESIZE):
            page = os.pread(file.fileno(), mmap.PAGESIZE, offset)
            os.pwrite(file.fileno(), b"\xa5" * len(page), offset)
            with read_store(str(store.path)) as offline:
                records = dict(offline.records())
            assert records.items() <= store.model.items()
            assert records == store.model or offline.findings.problems
            salvaged.append(len(records))
            os.pwrite(file.fileno(), page, offset)
    assert len(store.model) - 1 in salvaged


def test_another_lmdb_version_is_not_damage(store: RealStore) -> None:
    with (store.path / "table" / "data.mdb").open("r+b") as file:
        os.pwrite(file.fileno(), b"\x63", 20)
    with pytest.raises(StorageFailed):
        open_engine(str(store.path), OPTIONS)
    with pytest.raises(StorageFailed):
        verify_store(str(store.path))
