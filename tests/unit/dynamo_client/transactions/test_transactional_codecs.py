"""Codecs on transactional tables, in the client's engine and at the nodes."""

import asyncio
import pickle
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from dynamo_client import Action, Client, sync
from dynamo_client.sync import JSON, KEEP, RAW, CannotDecode, CannotEncode, Codec, typed
from dynamo_node.local.threaded import ThreadedCluster

pytestmark = pytest.mark.slow


@dataclass(repr=False)
class Seat:
    row: str
    price: int


PICKLE = Codec("pickle", pickle.dumps, pickle.loads)
SAMPLES = {
    "typed": (typed(Seat), Seat("a", 1), Seat("a", 2)),
    "json": (JSON, {"row": "a"}, 7),
    "raw": (RAW, b"7", b""),
    "own": (PICKLE, {1, 2}, Seat("a", 2)),
}


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds) as db:
            db.transactions.create_table("plain")
            index = sync.Index("by-price", "row", sync.Field("price", "number"))
            db.transactions.create_table("indexed", indexes=[index])
        yield cluster.seeds


@pytest.fixture(scope="module", params=["engine", "nodes"])
def db(seeds: str, request: pytest.FixtureRequest) -> Iterator[sync.Database]:
    with sync.connect(seeds) as db:
        if request.param == "nodes":
            db.transactions.use_nodes()
        yield db


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    return str(request.node.name)


@pytest.mark.parametrize("name", SAMPLES)
def test_every_call_converts_its_values(db: sync.Database, name: str, key: str) -> None:
    codec, first, second = SAMPLES[name]
    table = db.transactions.table("plain", codec)
    assert table.put(key, first).new == table.get(key) == first
    assert table.batch_get([key, "nobody"]) == [first, None]
    assert [each.value for each in table.query(key)] == [first]
    with pytest.raises(sync.ConditionFailed) as failed:
        table.put(key, second, if_absent=True)
    assert failed.value.value == first
    assert table.compare_and_set(key, first, second).old == first
    assert table.update(key, lambda old: KEEP if old == second else None).new == second
    written = db.transactions.write([sync.Action(table, key, lambda old: first)])
    assert [(each.old, each.new) for each in written or ()] == [(second, first)]

    def swap(transaction: sync.Transaction) -> list[Any]:
        before = transaction.get(table, key)
        transaction.put(table, key, second)
        return [before, transaction.get(table, key)]

    assert db.transact(swap) == [first, second]
    assert db.transactions.read([(table, key)]) == [second]
    assert table.delete(key, condition=lambda old: old == second).old == second


def test_an_index_reads_the_fields_of_typed_values(db: sync.Database, key: str) -> None:
    seats = db.transactions.table("indexed", typed(Seat))
    for price in 3, 1, 2:
        seats.put(key, Seat(key, price), sort_key=str(-price))
    page = seats.query_index("by-price", key, limit=1)
    cheapest = next(page)
    for after in cheapest, page.cursor:
        rest = seats.query_index("by-price", key, after=after)
        assert [each.value for each in rest] == [Seat(key, 2), Seat(key, 3)]
    assert db.transactions.table("indexed").get(key, sort_key="-1") == {"row": key, "price": 1}


def test_bytes_cannot_escape_an_index(db: sync.Database, key: str) -> None:
    table, seat = db.transactions.table("indexed", PICKLE), Seat("a", 1)
    for write in (
        lambda: table.put(key, seat),
        lambda: table.update(key, lambda _: seat),
        lambda: db.transact(lambda transaction: transaction.put(table, key, seat)),
        lambda: db.transactions.write([sync.Action(table, key, lambda _: seat)]),
    ):
        with pytest.raises(sync.InvalidRequest, match="pickle writes plain bytes"):
            write()
    assert table.get(key) is None


@pytest.mark.parametrize("name", SAMPLES)
def test_a_foreign_value_fails_only_its_own_reads(db: sync.Database, name: str, key: str) -> None:
    codec, value, _ = SAMPLES[name]
    table = db.transactions.table("plain", codec)
    db.transactions.table("plain").put(key, [b"foreign"])
    table.put(key, value, sort_key="next")
    records = table.query(key)
    for read in lambda: table.get(key), lambda: table.update(key, repr), lambda: next(records):
        with pytest.raises(CannotDecode):
            read()
    assert next(records).value == value
    foreign, own = table.batch_get([key, (key, "next")])
    assert (type(foreign), own) == (CannotDecode, value)
    with pytest.raises(CannotEncode):
        table.update(key, lambda _: lambda: 0, sort_key="next")
    assert table.put(key, value).new == value


def test_a_module_level_client_runs_transactions_on_any_loop(seeds: str, key: str) -> None:
    client = Client(seeds)
    seats = client.transactions.table("plain", typed(Seat))

    async def raise_price(seat: Seat | None) -> Seat:
        await asyncio.sleep(0)
        return Seat("a", seat.price + 1 if seat else 1)

    async def raise_in(transaction: Any) -> None:
        transaction.put(seats, key, await raise_price(await transaction.get(seats, key)))

    async def run() -> list[Any]:
        await seats.update(key, raise_price)
        await client.transactions.write([Action(seats, key, raise_price)])
        await client.transact(raise_in)
        return await client.transactions.read([(seats, key)])

    assert [asyncio.run(run()) for _ in range(2)] == [[Seat("a", 3)], [Seat("a", 6)]]
