"""Transactional tables on the real client and in-memory nodes."""

import asyncio
from collections.abc import AsyncIterator
from decimal import Decimal
from random import Random

import pytest
from fakes.cluster import FakeCluster, fake_cluster, lost_answer
from fakes.cluster_thread import cluster_thread

from dynamo.messages.kv import CLUSTER_REQUEST
from dynamo.messages.strong import STRONG_PUT
from dynamo_client import (
    KEEP,
    Action,
    ConditionFailed,
    Database,
    Field,
    Index,
    InvalidRequest,
    Record,
    TableExists,
    Transaction,
    UnknownTable,
    ValueTooLarge,
    connect,
    sync,
)
from dynamo_client._cluster.table_lookup import TableLookup

pytestmark = pytest.mark.slow

BY_PRICE = Index("by-price", "kind", Field("price", "number"))


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


async def test_items_indexes_and_log(db: Database) -> None:
    tx = db.transactions
    info = await tx.create_table("_" + "x" * 254, indexes=[BY_PRICE], change_log=True)
    table = tx.table(info)
    for key, price in (("a", 10), ("b", Decimal("9.5")), ("c", -1.0)):
        await table.put(key, {"kind": "book", "price": price})
    await table.update("c", lambda old: {**old, "price": 11})
    with pytest.raises(ConditionFailed):
        await table.put("a", {}, condition=lambda old: old is None)
    assert [each.key async for each in table.query_index("by-price", "book")] == [b"b", b"a", b"c"]
    await table.delete("a")
    await tx.drop_table(info.name)
    (log,) = await tx.list_logs()
    pages = [await tx.read_log(log, shard) for shard in range(log.shards)]
    assert all(page.is_closed for page in pages)
    changes = [(each.old, each.new) for page in pages for each in page.records if each.key == b"a"]
    assert changes == [(None, {"kind": "book", "price": 10}), ({"kind": "book", "price": 10}, None)]


async def test_dynamodb_sizes_fit_a_default_cluster(db: Database) -> None:
    tx, random = db.transactions, Random(1)
    index = Index("long", Field("p", "bytes"), Field("s", "bytes"))
    info = await tx.create_table("large", indexes=[index], change_log=True)
    table, key, sort_key = tx.table(info), b"\x00" * 2048, b"\xff" * 1024

    def build(_: object) -> dict[str, bytes]:
        return {"p": key, "s": b"\x00" * 1024, "body": random.randbytes(405_000)}

    for _ in range(3):
        await tx.write([Action(table, key, build, each) for each in (b"a", sort_key)], token=None)
    assert [len(each.key) async for each in table.query_index("long", key)] == [2048, 2048]
    assert [each.sort_key async for each in table.query(key, gt=b"a")] == [sort_key]
    assert not [each async for each in table.query(key, after=Record(key, sort_key))]
    await table.put("text", "compressible " * 100_000)
    assert len(await table.get("text")) == 1_300_000
    with pytest.raises(ValueTooLarge):
        await table.put("noise", random.randbytes(460_000))
    await tx.flush()
    assert info.log is not None
    assert sum([await tx.log_position(info.log, at) for at in range(info.log.shards)]) == 7


async def test_segments_partition_the_table(db: Database) -> None:
    table = db.transactions.table(await db.transactions.create_table("parts"))
    keys = sorted(f"k{number}".encode() for number in range(40))
    await asyncio.gather(*(table.put(key, 1) for key in keys))
    found: list[Record] = []
    for segment in range(3):
        after = None
        while page := [
            r async for r in table.scan(segment=segment, segments=3, after=after, limit=4)
        ]:
            found += page
            after = page[-1]
    assert sorted(record.key for record in found) == keys
    with pytest.raises(InvalidRequest, match="segment"):
        await anext(table.scan(segment=0, segments=3, after=found[-1]))


async def test_lost_responses_apply_nothing_twice(cluster: FakeCluster, db: Database) -> None:
    table = db.transactions.table(await db.transactions.create_table("counts"))
    await table.put("n", 0)
    for node in cluster.nodes.values():
        node.rule(STRONG_PUT, lost_answer, times=1)
    await table.update("n", lambda count: count + 1)
    assert await table.get("n") == 1


async def test_another_client_follows_a_recreated_table(cluster: FakeCluster, db: Database) -> None:
    async with connect(cluster.seeds) as other:
        first = await db.transactions.create_table("again")
        await other.transactions.table("again").put("k", 1)
        with pytest.raises(TableExists):
            await other.transactions.create_table("again")
        await db.transactions.drop_table("again")
        await db.transactions.create_table("again")
        assert await other.transactions.table("again").get("k") is None
        with pytest.raises(UnknownTable):
            await other.transactions.table(first).put("k", 2)


async def test_opening_many_tables_shares_view_refreshes(
    cluster: FakeCluster, db: Database
) -> None:
    names = [(await db.transactions.create_table(f"t{number}")).name for number in range(8)]
    before = len(cluster.requests(CLUSTER_REQUEST))
    await asyncio.gather(*(db.transactions.table(name).get("k") for name in names))
    assert len(cluster.requests(CLUSTER_REQUEST)) - before < len(names) * len(cluster.nodes)


async def test_a_new_table_needs_one_lookup(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each lookup transfers the list of all tables from every node."""
    await db.transactions.create_table("first")
    lookups, refresh = [], TableLookup.refresh
    monkeypatch.setattr(TableLookup, "refresh", lambda self: lookups.append(self) or refresh(self))
    await db.transactions.create_table("second", indexes=[BY_PRICE])
    assert len(lookups) == 1


async def test_a_users_own_table_is_not_adopted(db: Database) -> None:
    await db.create_table("tx.mine", conflict_rule="strong")
    await db.strong("tx.mine").put("k", "precious")
    with pytest.raises(InvalidRequest, match=r"tx\.mine"):
        await db.transactions.create_table("mine")
    assert await db.transactions.list_tables() == []


async def test_transaction_across_tables(db: Database) -> None:
    tx = db.transactions
    left, right = [tx.table(await tx.create_table(name)) for name in ("left", "right")]
    await left.put("k", 5)

    async def move(transaction: Transaction) -> None:
        transaction.put(right, "k", await transaction.get(left, "k"))
        transaction.delete(left, "k")

    await db.transact(move)
    assert await tx.read([(left, "k"), (right, "k"), (right, "missing")]) == [None, 5, None]
    actions = [Action(left, "k", lambda _: KEEP), Action(right, "k", lambda count: count + 1)]
    assert await tx.write(actions, token="once") is not None
    await tx.sweep("right")
    assert await tx.write(actions, token="once") is None
    assert await right.get("k") == 6


def test_blocking_client() -> None:
    with cluster_thread() as cluster, sync.connect(cluster.seeds) as db:
        table = db.transactions.table(db.transactions.create_table("books", indexes=[BY_PRICE]))
        table.put("a", {"kind": "book", "price": 1})
        db.transact(lambda each: each.put(table, "b", each.get(table, "a")))
        db.transactions.write([sync.Action(table, "a", lambda _: sync.DELETE)])
        assert db.transactions.read([(table, "a")]) == [None]
        assert [record.key for record in table.query_index("by-price", "book", le=1)] == [b"b"]
