"""An embedded store's gets run in the caller's thread, with the guarantees of any other get."""

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from threading import Event
from types import FrameType

import pytest
from processes.web_server import wait_for

from dynamo.storage.files import OsFiles
from dynamo_client import (
    Closed,
    DynamoError,
    InvalidRequest,
    Unavailable,
    UnknownTable,
    connect,
    sync,
)
from dynamo_node import Embedded
from dynamo_node.embedded import exclusive, reader
from dynamo_node.embedded.node_thread import NodeThread
from dynamo_node.runtime.node import Node

pytestmark = pytest.mark.slow


def find_thread(directory: Path) -> NodeThread:
    return exclusive._REGISTRY._latest[directory]


def find_node(directory: Path) -> Node:
    running = find_thread(directory)._running
    assert running is not None
    return running[0]


@contextmanager
def pause_node(directory: Path) -> Iterator[None]:
    def block() -> None:
        paused.set()
        resumed.wait()

    paused, resumed = Event(), Event()
    find_thread(directory)._loop.call_soon_threadsafe(block)
    try:
        assert paused.wait(60)
        yield
    finally:
        resumed.set()


@pytest.fixture
def db(tmp_path: Path) -> Iterator[sync.Database]:
    with sync.connect(Embedded(tmp_path)) as opened:
        yield opened


def test_every_kind_is_read_without_the_node(tmp_path: Path) -> None:
    for is_new in (True, False):  # from the memtable, and from the table
        with sync.Client(Embedded(tmp_path)) as db:
            cart, ledger, documents = db.table("cart"), db.strong("ledger"), db.table("document")
            if is_new:
                cart.put("k", 1)
                cart.put("k", 2)
                ledger.put("k", bytes(5000), sort_key="s", ttl="1h")
                ledger.put("deleted", 1)
                ledger.delete("deleted")
                documents.counter("k").add(3)
                db.transactions.table(db.transactions.create_table("accounts")).put("k", 4)
            accounts = db.transactions.table("accounts")
            assert accounts.get("missing") is None
            with pause_node(tmp_path):
                assert sorted(cart.get("k").values) == [1, 2]
                assert db.table("cart", merge=sum).get("k").value == 3
                item = ledger.get("k", sort_key="s")
                assert (item.value, item.version) == (bytes(5000), 1)
                assert item.expires_at is not None
                assert not any([ledger.get("deleted"), ledger.get("missing"), cart.get("missing")])
                assert documents.counter("k").get() == documents.get("k").value == 3
                assert accounts.get("k") == 4


async def test_an_asyncio_get_needs_no_node_and_lets_other_tasks_run(tmp_path: Path) -> None:
    async with connect(Embedded(tmp_path)) as db:
        for table in (db.table("session"), db.strong("ledger")):
            await table.put("k", 1)
            has_run = asyncio.Event()
            asyncio.get_running_loop().call_soon(has_run.set)
            with pause_node(tmp_path):
                assert (await table.get("k")).value == 1
            assert has_run.is_set()


def test_mistakes_and_closed_clients_raise(db: sync.Database, tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path)) as other:
        closed = other.table("session"), other.strong("ledger")
        assert not any(table.get("k") for table in closed)
    for table in closed:
        with pytest.raises(Closed):
            table.get("k")
    for table in (db.table("session"), db.strong("ledger")):
        table.put("k", 1)
        for mistake in ({"r": 2}, {"timeout_ms": -1}, {"sort_key": 1.5}, {"consistent": True}):
            with pytest.raises((InvalidRequest, TypeError)):
                table.get("k", **mistake)


async def test_a_client_that_has_not_heard_of_a_drop_gets_no_value(tmp_path: Path) -> None:
    async with connect(Embedded(tmp_path)) as db:
        for table in (db.table("session"), db.strong("ledger")):
            await table.put("k", 1)
            with sync.connect(Embedded(tmp_path)) as other:  # This blocks the loop of `db`.
                other.drop_table(table.name)
            with pytest.raises(UnknownTable):
                await table.get("k")


def test_a_strong_value_is_not_read_before_it_is_synced(
    db: sync.Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger, write = db.strong("ledger"), OsFiles.pwrite
    is_writing, may_write = threading.Event(), threading.Event()

    def hold(files: OsFiles, handle: int, data: bytes, offset: int) -> None:
        if b"the new value" in bytes(data):
            is_writing.set()
            may_write.wait(30)
        write(files, handle, data, offset)

    ledger.put("k", "old")
    monkeypatch.setattr(OsFiles, "pwrite", hold)
    with ThreadPoolExecutor(1) as pool:
        put = pool.submit(ledger.put, "k", "the new value")
        try:
            assert is_writing.wait(30)
            with suppress(Unavailable):
                assert ledger.get("k", timeout_ms=50).value == "old"
        finally:
            may_write.set()
    assert ledger.get("k").version == put.result()


def test_a_damaged_value_is_not_returned(tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path)) as db:
        db.table("cart").put("k", b"a value that the disk damages")
    file = tmp_path / "n1/table/data.mdb"
    file.write_bytes(file.read_bytes().replace(b"the disk damages", b"THE DISK DAMAGES"))
    with sync.connect(Embedded(tmp_path)) as db:
        with pytest.raises(DynamoError, match="corrupt"):
            db.table("cart").get("k")
        assert find_node(tmp_path).metrics.corrupt_records > 0


def test_reads_are_counted(
    db: sync.Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "UNCOUNTED_MAX", 2000)
    cart, node = db.table("cart"), find_node(tmp_path)
    with pause_node(tmp_path):
        assert not any(cart.get("hot") for _ in range(2000))
        with pytest.raises(Unavailable):
            cart.get("hot", timeout_ms=20)
    wait_for(lambda: node.metrics.replica_get_ok.count >= 2000)
    assert db.status()["nodes"]["n1"]["hottest"][0]["key"] == b"hot"
    assert "cart" in str(db.load_report())


def run_at_each_call(get: Callable[[], object], action: Callable[[], None]) -> int:
    """Repeat `get`, with `action` at one more place each time where a signal handler could run."""

    def profile(frame: FrameType, event: str, argument: object) -> None:
        nonlocal left
        if event in ("call", "c_return") and (left := left - 1) == 0:
            action()

    for place in count(1):
        left = place
        with suppress(KeyboardInterrupt):
            try:
                sys.setprofile(profile)
                assert get() == bytes(1000)
            finally:
                sys.setprofile(None)
        if left > 0:
            break
    return place


@pytest.mark.integration
def test_a_signal_handler_may_raise_or_write_anywhere_in_a_get(tmp_path: Path) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    with sync.connect(Embedded(tmp_path)) as db:
        db.table("session").put("k", bytes(1000))
    with sync.connect(Embedded(tmp_path)) as db, ThreadPoolExecutor(1) as pool:
        table = db.table("session")
        table.get("k")
        for action in (interrupt, lambda: table.put("other", table.get("k").value)):
            assert run_at_each_call(lambda: table.get("k").value, action) > 3
        with pause_node(tmp_path):
            assert pool.submit(table.get, "k").result().found


@pytest.mark.integration
def test_reads_are_current_during_checkpoints_and_compactions(
    db: sync.Database, tmp_path: Path
) -> None:
    tables, done = (db.table("session"), db.strong("ledger")), threading.Event()
    acknowledged = {(table, f"k{key}"): 0 for table in tables for key in range(20)}

    def read() -> None:
        while not done.wait(0.001):
            for table, key in acknowledged:
                least = acknowledged[table, key]
                assert table.get(key).get([0])[0] >= least

    node, file = find_node(tmp_path), tmp_path / "n1/table/data.mdb"
    assert node.driver is not None
    inode = file.stat().st_ino
    with ThreadPoolExecutor(3) as pool:
        readers = [pool.submit(read) for _ in range(3)]
        try:
            for version in range(1, 9):
                for table, key in acknowledged:
                    table.put(key, [version, os.urandom(20_000)])
                    acknowledged[table, key] = version
            find_thread(tmp_path)._loop.call_soon_threadsafe(node.engine.compact)
            wait_for(lambda: file.stat().st_ino != inode)
        finally:
            done.set()
        for each in readers:
            each.result()
    assert node.driver.checkpoints > 1


@pytest.mark.integration
def test_values_expire(db: sync.Database) -> None:
    tables = db.table("session"), db.strong("ledger")
    for table in tables:
        table.put("k", 1, ttl="1s")
    written_ms = db.time_ms()
    wait_for(lambda: db.time_ms() > written_ms + 1500)
    assert not any(table.get("k") for table in tables)
