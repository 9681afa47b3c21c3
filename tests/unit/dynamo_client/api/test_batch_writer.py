"""`batch_writer` on each kind of table. `test_same_verbs.py` has it in every client."""

import asyncio
import pickle
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dynamo_client import InvalidRequest, Unavailable, WritesFailed, batch_writer, connect, sync
from dynamo_node import LocalCluster, ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

NAMES = ("cart", "session", "catalog", "ledger", "seats")


@pytest.fixture(scope="module")
def db() -> Iterator[sync.Database]:
    with ThreadedCluster() as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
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
