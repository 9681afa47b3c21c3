"""Tables survive pickling. `test_process_models.py` passes them to real workers."""

import pickle
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from drivers.table_operations import enter, settle

from dynamo_client import JSON, MSGPACK, RAW, Client, Closed, ReadCache, connect, sync, typed
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

CLIENTS = [Client, sync.connect, sync.Client]


@dataclass
class Seat:
    row: int


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
            db.transactions.create_table("orders")
            db.mapping("seats")["first"] = 1
        yield cluster


def copy(value: Any) -> Any:
    return pickle.loads(pickle.dumps(value))


def open_each_kind(db: Any, *arguments: Any) -> list[Any]:
    return [
        db.table("cart", *arguments),
        db.table("session", *arguments),
        db.strong("ledger", *arguments),
        db.mapping("seats", *arguments),
        db.transactions.table("orders", *arguments),
    ]


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_used_table_keeps_its_codec(cluster: ThreadedCluster, client: Any) -> None:
    key = str(client)
    async with enter(client(cluster.seeds, timeout_ms=20_000)) as db:
        for table in open_each_kind(db, typed(Seat)):
            write = table.put if hasattr(table, "put") else table.set
            await settle(write(key, Seat(7)))
            found = await settle(copy(copy(table)).get(key))
            assert getattr(found, "value", found) == Seat(7)


@pytest.mark.parametrize("client", CLIENTS)
async def test_options_and_documents(cluster: ThreadedCluster, client: Any) -> None:
    key = f"options {client}"
    async with enter(client(cluster.seeds, timeout_ms=20_000)) as db:
        cache = ReadCache("1h")
        cart = db.table("cart", merge=max, cache=cache)
        for value in 1, 3, 2:
            await settle(cart.put(key, value))
        await settle(cart.get(key))
        cart, cache = copy((cart, cache))
        assert (await settle(cart.get(key))).value == 3
        for _ in range(2):
            await settle(cart.get("missing"))
        assert (cache.misses, cache.hits) == (2, 1)

        visits = db.table("document").map(key).counter("visits")
        await settle(visits.add())
        await settle(copy(visits).add())
        assert await settle(visits.get()) == 2

        new = db.mapping(f"new_{CLIENTS.index(client)}")
        await settle(copy(new).set("a", 1))
        assert await settle(new.get("a")) == 1


async def test_a_table_with_another_codec(cluster: ThreadedCluster) -> None:
    async with Client(cluster.seeds, timeout_ms=20_000) as db:
        await copy(db.strong("ledger").with_codec(JSON)).put("recoded", [1])
        assert (await db.strong("ledger", RAW).get("recoded")).value == b"[1]"


def test_a_session_continues(cluster: ThreadedCluster) -> None:
    with sync.connect(cluster.seeds, timeout_ms=20_000, session=True) as db:
        session = db.session()
        table = session.table("session")
        table.put("in the session", 1)
        db.table("session").put("on the connection", 1)
        other_db, other_session, other_table = copy((db, session, table))
        other_table.put("in the copy", 1)
        assert b"in the session" in other_session.token()
        assert b"in the copy" in other_session.token()
        assert b"on the connection" in other_db.token()
    with pytest.raises(Closed):
        copy(table).get("in the session")


def test_a_transaction_takes_tables_that_arrived_separately(cluster: ThreadedCluster) -> None:
    with sync.Client(cluster.seeds, timeout_ms=20_000) as db:
        orders = db.transactions.table("orders")
        first = copy(orders)
        second = copy(orders)

        def book(transaction: sync.Transaction) -> None:
            transaction.put(first, "a", (transaction.get(second, "a") or 0) + 1)
            transaction.put(second, "b", 2)

        db.transact(book)
        db.transactions.write([sync.Action(first, "c", lambda _: 3)])
        assert db.transactions.read([(second, key) for key in "abc"]) == [1, 2, 3]


def test_a_transaction_refuses_a_table_of_another_cluster(cluster: ThreadedCluster) -> None:
    with ThreadedCluster(1) as other, sync.Client(other.seeds, timeout_ms=20_000) as other_db:
        foreign = other_db.transactions.table("orders")
        with sync.Client(cluster.seeds) as db, pytest.raises(Closed):
            db.transact(lambda transaction: transaction.put(foreign, "foreign", 1))


def test_unpickling_does_not_connect() -> None:
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        pickled = pickle.dumps(open_each_kind(db))
    assert len(pickle.loads(pickled)) == 5


async def test_a_table_of_one_event_loop_names_the_remedy(cluster: ThreadedCluster) -> None:
    async with connect(cluster.seeds, timeout_ms=20_000) as db:
        db.mapping("deferred")
        for table in *open_each_kind(db), db.strong("deferred"):
            with pytest.raises(TypeError, match="Client"):
                pickle.dumps(table)


@pytest.mark.parametrize("codec", [MSGPACK, JSON, RAW])
def test_a_built_in_codec_keeps_its_identity(codec: sync.Codec) -> None:
    assert copy(codec) is codec
    assert copy(codec._replace(decode=bytearray)).decode is bytearray
