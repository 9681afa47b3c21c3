"""Reads from another thread, which may come between any two lines of the engine's own thread."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random
from types import FrameType

import pytest
from storage_world import StorageWorld

from dynamo.errors import StorageFailed
from dynamo.model.types import ItemKey
from dynamo.storage.table import reader_gate
from dynamo.storage.table.lmdb_table import LmdbTable

KEY = ItemKey(b"\0\1some item")


def test_a_read_never_goes_back_or_calls_an_unsynced_write_durable() -> None:
    world, random = StorageWorld(), Random(1)
    world.open()
    written = synced = seen = 0

    def read(frame: FrameType | None = None, *_: object) -> object:
        nonlocal seen
        version = int(world.engine.get_concurrently(KEY) or 0)
        assert version >= max(seen, written)
        assert version <= synced or not world.engine.is_durable(KEY)
        seen = version
        return read if frame and frame.f_code.co_filename.endswith("engine.py") else None

    before = sys.gettrace()
    sys.settrace(read)
    try:
        for _ in range(20):
            world.put(KEY, b"%d" % (written + 1))
            written += 1
            if random.random() < 0.3:
                assert world.engine.begin_checkpoint() is None  # freezes an unsynced write
            while (group := world.engine.take_group()) is not None:
                group.run()
                synced = written
                world.engine.synced(group)
            if random.random() < 0.5:
                world.checkpoint()
            read()
    finally:
        sys.settrace(before)
    assert seen == 20


@pytest.fixture
def table(tmp_path: Path) -> Iterator[LmdbTable]:
    with closing(LmdbTable(str(tmp_path), 1 << 30)) as opened:
        yield opened


def test_every_layout_is_read_unless_the_table_is_shut(table: LmdbTable) -> None:
    items = [(b"a", b"short"), (b"b", b"packed" * 900), (b"c" * 1500, b"a long key"), (b"d", None)]
    table.start_packing()
    table.write(items, {})
    with table.exclude_readers(), pytest.raises(StorageFailed, match="busy"):
        table.get_concurrently(b"a")
    assert [(key, table.get_concurrently(key)) for key, _ in items] == items
    table.close()
    with pytest.raises(StorageFailed):
        table.get_concurrently(b"a")


def test_no_page_is_released_under_a_reader(
    table: LmdbTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader_gate, "SHUT_WAIT_S", 0.001)
    with ThreadPoolExecutor(1) as other:
        with table._gate.lock, pytest.raises(OSError, match="still reading"):
            other.submit(table.release_free_pages, -1).result()
        assert other.submit(table.release_free_pages, -1).result() is None
