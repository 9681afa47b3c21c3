"""P5 and P7 on every read path of the client: stale replicas never make up a quorum."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from fake_cluster import FakeCluster, fake_cluster, linked
from mutations.request_rules import expect_detection

from dynamo.messages.anti_entropy import COMPARE_NODES, LIST_ITEMS, READ_ITEMS, READ_SKETCH
from dynamo.messages.batch import REPLICA_GETS, REPLICA_PUTS
from dynamo.messages.kv import REFILL_SCAN, REGISTER_SCAN, REPLICA_PUT, REPLICA_SCAN
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.messages.strong import ACCEPT_BATCH, ACCEPT_REQUEST
from dynamo_client import Database, connect

KEYS = [f"k{number}" for number in range(60)]
WRITES = {REPLICA_PUT, REPLICA_PUTS}
SCANS = {REPLICA_SCAN, REFILL_SCAN, REGISTER_SCAN}
ANTI_ENTROPY = {COMPARE_NODES, LIST_ITEMS, READ_ITEMS, READ_SKETCH}


async def get_each(table: Any) -> list[Any]:
    return [(await table.get(key)).get() for key in KEYS]


async def get_concurrently(table: Any) -> list[Any]:
    return [item.get() for item in await asyncio.gather(*map(table.get, KEYS))]


async def get_batch(table: Any) -> list[Any]:
    return [item.get() for item in await table.batch_get(KEYS)]


READS = pytest.mark.parametrize("read", [get_each, get_concurrently, get_batch])


async def raise_n(db: Database, table: str) -> None:
    await db.alter_table(table, n=5, **({"r": 2, "w": 4} if table == "cart" else {}))


async def remove_member(db: Database, table: str) -> None:
    assert (await db.change_members("leave", "n5")).verdict == "won"


CHANGES = pytest.mark.parametrize("change", [raise_n, remove_member])


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    """Five nodes, of which n1 missed every write. Nothing is copied, so a change never ends."""
    async with fake_cluster(5, sloppy=False) as cluster:
        send, lost, missed = cluster.send, SCANS | ANTI_ENTROPY, {ACCEPT_BATCH, ACCEPT_REQUEST}

        def send_unless_lost(source: Any, to: Any, message: Any) -> None:
            if message[0] not in lost and not (to == "n1" and message[0] in missed | WRITES):
                send(source, to, message)

        cluster.send = send_unless_lost
        await cluster["n1"].refuse_clients()
        async with connect(cluster.seeds) as db:
            await linked(db, "n2", "n3", "n4", "n5")
            for table in db.table("cart"), db.strong("ledger"):
                await table.batch_put([(key, key) for key in KEYS])
        cluster.settle()
        lost |= WRITES
        missed.clear()
        await cluster["n1"].start()
        yield cluster


@READS
@pytest.mark.parametrize("change", [None, raise_n, remove_member])
@pytest.mark.parametrize("name", ["cart", "ledger"])
async def test_stale_owners_hide_no_write(
    cluster: FakeCluster, name: str, change: Any, read: Any
) -> None:
    if change is not None:
        async with connect(cluster.seeds) as db:
            await change(db, name)
    cluster.settle()
    reached = ["n1", "n2"] if name == "cart" else ["n1", "n2", "n3"]
    for node in sorted(cluster.nodes.keys() - reached):
        await cluster[node].refuse_clients()
    async with connect(cluster.seeds) as db:
        await linked(db, *reached)
        assert await read(db.table(name) if name == "cart" else db.strong(name)) == KEYS


@READS
@CHANGES
async def test_a_change_suspends_direct_strong_reads(
    cluster: FakeCluster, change: Any, read: Any
) -> None:
    async with connect(cluster.seeds) as db:
        await change(db, "ledger")
    cluster.settle()
    async with connect(cluster.seeds) as db:
        await linked(db)
        assert await read(db.strong("ledger")) == KEYS
    assert not cluster.requests(REGISTER_GETS)


async def test_a_move_suspends_grouped_gets(cluster: FakeCluster) -> None:
    async with connect(cluster.seeds) as db:
        await remove_member(db, "cart")
    cluster.settle()
    async with connect(cluster.seeds) as db:
        await linked(db)
        assert await get_concurrently(db.table("cart")) == KEYS
    assert not cluster.requests(REPLICA_GETS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutation", "test", "arguments"),
    [
        ("one replica is trusted", test_stale_owners_hide_no_write, ("cart", None, get_batch)),
        (
            "quorums ignore a change of N",
            test_stale_owners_hide_no_write,
            ("cart", raise_n, get_each),
        ),
        (
            "quorums ignore a change of N",
            test_stale_owners_hide_no_write,
            ("cart", raise_n, get_batch),
        ),
        (
            "quorums ignore a move",
            test_stale_owners_hide_no_write,
            ("cart", remove_member, get_batch),
        ),
        ("gets are grouped during a move", test_a_move_suspends_grouped_gets, ()),
        (
            "strong reads ignore a move",
            test_a_change_suspends_direct_strong_reads,
            (remove_member, get_batch),
        ),
    ],
)
async def test_mutation_is_detected(
    cluster: FakeCluster, mutation: str, test: Any, arguments: Any
) -> None:
    with expect_detection(mutation):
        await test(cluster, *arguments)
