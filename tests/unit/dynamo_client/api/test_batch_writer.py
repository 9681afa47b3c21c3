"""`batch_writer` on each kind of table. `test_same_verbs.py` has it in every client."""

import asyncio
import os
import pickle
import subprocess
import sys
from collections.abc import AsyncGenerator, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any

import pytest
from drivers.table_operations import enter, settle

from dynamo_client import (
    Client,
    Closed,
    InvalidRequest,
    Unavailable,
    WritesFailed,
    batch_writer,
    connect,
    sync,
)
from dynamo_node import LocalCluster, ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

NAMES = ("cart", "session", "catalog", "ledger", "seats")


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster() as cluster:
        yield cluster.seeds


@pytest.fixture(scope="module")
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        db.transactions.create_table("seats")
        yield db


def open_table(db: Any, name: str, *codec: Any) -> Any:
    return {"ledger": db.strong, "seats": db.transactions.table}.get(name, db.table)(name, *codec)


def read(table: Any, key: str) -> dict[str, Any]:
    return {each.sort_key.decode(): each.value for each in table.query(key)}


@pytest.mark.parametrize("name", NAMES)
def test_the_last_write_of_each_item_wins(db: Any, name: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(batch_writer, "BUFFERED_WRITES_MAX", 10)
    table, random, model, value = open_table(db, name), Random(1), {}, [0]
    with table.batch_writer() as writer:
        for number in range(150):
            sort_key, value[0] = random.choice("abcdefghijkl"), number  # the same list each time
            if random.random() < 0.3:
                writer.delete("last", sort_key=sort_key)
                model.pop(sort_key, None)
            else:
                writer.put("last", value, sort_key=sort_key)
                model[sort_key] = [number]
    assert read(table, "last") == model


def test_a_full_buffer_is_sent(db: Any) -> None:
    table = db.strong("ledger", sync.RAW)
    with table.batch_writer() as writer, ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda at: writer.put("many", b"", sort_key=f"{at}"), range(1100)))
        assert len(read(table, "many")) == 1000
        for at in range(5):
            writer.put("large", bytes(1 << 20), sort_key=f"{at}")
        assert len(read(table, "large")) == 4
    assert (len(read(table, "many")), len(read(table, "large"))) == (1100, 5)


def test_items_beyond_the_size_of_a_batch_read_are_replaced() -> None:
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        table = db.table("cart", sync.RAW)
        for value in bytes(1 << 20), b"small":
            with table.batch_writer() as writer:
                for at in range(18):
                    writer.put("large", value, sort_key=f"{at}")
        assert [*read(table, "large").values()] == [b"small"] * 18


@pytest.mark.parametrize("name", NAMES)
def test_an_invalid_write_is_refused_alone(db: Any, name: str) -> None:
    table = open_table(db, name, sync.JSON)
    with pytest.raises(LookupError), table.batch_writer() as writer:  # noqa: PT012
        writer.put("valid", {"a": 1})
        for key, value, ttl in ("", 1, None), ("k", object(), None), ("k", 1, -1), ("k", 1, "keep"):
            with pytest.raises(InvalidRequest):
                writer.put(key, value, ttl=ttl)
        raise LookupError
    assert read(table, "valid") == {"": {"a": 1}}
    with pytest.raises(InvalidRequest, match="inside its `with`"):
        writer.put("late", 1)


@pytest.mark.parametrize("name", ["session", "ledger"])
def test_a_write_has_its_ttl(db: Any, name: str) -> None:
    with open_table(db, name).batch_writer() as writer:
        writer.put("brief", 1, ttl="1h")
    left_s = open_table(db, name).expires_at("brief").timestamp() - db.time_ms() / 1000
    assert round(left_s / 3600) == 1


def test_a_refused_write_is_reported_and_the_others_are_stored(db: Any) -> None:
    table = db.transactions.table("seats")
    with pytest.raises(WritesFailed) as failed, table.batch_writer() as writer:  # noqa: PT012
        writer.put("mixed", Random(1).randbytes(2 << 20), sort_key="huge")
        writer.put("mixed", 1, sort_key="small")
    assert [*pickle.loads(pickle.dumps(failed.value)).errors] == [(b"mixed", b"huge")]
    assert read(table, "mixed") == {"small": 1}


@pytest.mark.parametrize("name", ["cart", "ledger"])
async def test_an_outage_is_retried_or_reported(name: str, tmp_path: Path) -> None:
    async with (
        LocalCluster(3, tmp_path) as cluster,
        connect(cluster.seeds, timeout_ms=20_000) as db,
    ):
        table = open_table(db, name)
        await cluster.stop("n2")
        await cluster.stop("n3")
        with pytest.raises(WritesFailed) as failed:
            async with table.batch_writer(timeout_ms=200) as writer:
                await writer.put("lost", 1)
        assert isinstance(failed.value.errors[b"lost", b""], Unavailable)
        async with table.batch_writer() as writer:
            await asyncio.gather(*(writer.put("k", at) for at in range(3)))
            flush = asyncio.create_task(writer.flush())
            assert (await asyncio.wait([flush], timeout=0.3))[1]
            await asyncio.gather(cluster.start("n2"), cluster.start("n3"))
            await flush
        assert (await table.get("k")).values == [2]


@pytest.mark.parametrize("client", [connect, Client, sync.connect])
@pytest.mark.parametrize(
    ("error", "is_sent"),
    [
        (SystemExit(0), True),
        (BaseException(), True),
        (KeyboardInterrupt(), False),
        (asyncio.CancelledError(), False),
        (BaseExceptionGroup("", [KeyboardInterrupt()]), False),
    ],
    ids=repr,
)
async def test_the_rest_is_sent_or_reported(
    seeds: str, client: Any, error: BaseException, is_sent: bool, caplog: Any
) -> None:
    async with enter(client(seeds, timeout_ms=20_000)) as db:
        table = db.strong("ledger")
        await settle(table.delete("rest"))
        with pytest.raises(type(error)):  # noqa: PT012
            async with enter(table.batch_writer()) as writer:
                await settle(writer.put("rest", 1))
                raise error
        assert (await settle(table.get("rest"))).found == is_sent
        assert ("last 1 writes" in caplog.text) != is_sent


GREEN_PROGRAM = """
import contextlib, sys, warnings
with warnings.catch_warnings(action="ignore"):  # eventlet is deprecated
    import eventlet, gevent
from dynamo_client import sync

with sync.connect(sys.argv[1], timeout_ms=20_000) as db:
    for interrupt in gevent.Timeout, gevent.GreenletExit, eventlet.Timeout:
        with contextlib.suppress(interrupt), db.strong("ledger").batch_writer() as writer:
            writer.put("green", 1)
            raise interrupt
"""


def test_a_green_threads_timeout_or_kill_is_a_cancellation(seeds: str, db: Any) -> None:
    command = [sys.executable, "-P", "-c", GREEN_PROGRAM, seeds]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=120)
    assert result.stderr.count("last 1 writes") == 3
    assert not db.strong("ledger").get("green").found


def test_the_rest_is_sent_while_another_thread_imports_greenlet(
    db: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "greenlet", ModuleType("greenlet"))
    with db.strong("ledger").batch_writer() as writer:
        writer.put("importing", 1)
    assert db.strong("ledger").get("importing").found


def load(table: Any, key: str) -> Generator[None]:
    with table.batch_writer() as writer:
        writer.put(key, 1)
        yield


@pytest.mark.parametrize("client", [connect, Client])
async def test_closing_a_generator_sends_the_rest(seeds: str, db: Any, client: Any) -> None:
    async def load_async() -> AsyncGenerator[None]:
        async with other.strong("ledger").batch_writer() as writer:
            await writer.put(client.__name__, 1, sort_key="async")
            yield

    async with client(seeds, timeout_ms=20_000) as other:
        rows = load_async()
        await anext(rows)
        await rows.aclose()
    next(load(db.strong("ledger"), client.__name__))
    assert read(db.strong("ledger"), client.__name__) == {"": 1, "async": 1}


def test_a_generator_that_outlives_its_client_reports_the_rest(seeds: str, caplog: Any) -> None:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        rows = load(db.strong("ledger"), "late")
        next(rows)
    with pytest.raises(Closed):
        rows.close()
    assert "last 1 writes" in caplog.text


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_the_rest_to_its_parent(db: Any) -> None:
    parent, status = os.getpid(), 1
    try:
        with db.strong("ledger").batch_writer() as writer:
            writer.put("forked", 1)
            if (child := os.fork()) == 0:
                sys.exit(0)
    except SystemExit:
        status = 0
    finally:
        if os.getpid() != parent:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    assert read(db.strong("ledger"), "forked") == {"": 1}
