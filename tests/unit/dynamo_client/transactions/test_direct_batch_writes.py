"""A transactional `batch_put` swaps its items together, and leaves hard cases to single writes."""

import asyncio
from typing import Any

import pytest
from fakes.cluster import FakeNode, Raw, fake_cluster, linked, lost_answer
from fakes.memory_registers import MemoryCluster, read_whole_log, virtually
from timing.virtual_loop import passing

from dynamo.messages.events import Received
from dynamo.messages.strong import ITEM_ID_SHIFT, STRONG_PUT, STRONG_PUTS
from dynamo.wire import Link
from dynamo_client import (
    ConditionFailed,
    DynamoError,
    Index,
    OutcomeUnknown,
    Transaction,
    connect,
)
from dynamo_client._cluster import calls

KEYS = [f"k{number}" for number in range(12)]


def list_old(results: list[Any]) -> list[Any]:
    return [each.old for each in results]


@pytest.mark.slow
async def test_a_batch_is_one_request_per_node_and_survives_a_lost_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 5000.0)
    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        table = db.transactions.table(await db.transactions.create_table("t"))
        assert list_old(await table.batch_put([(key, 1) for key in KEYS])) == [None] * len(KEYS)
        singles = [raw for raw in cluster.requests(STRONG_PUT) if raw[5].decode() in KEYS]
        assert (len(cluster.requests(STRONG_PUTS)), singles) == (3, [])
        cluster["n1"].rule(STRONG_PUTS, lost_answer, times=1)
        assert list_old(await table.batch_put([(key, 2) for key in KEYS])) == [1] * len(KEYS)
        assert await table.batch_get(KEYS) == [2] * len(KEYS)


@pytest.mark.slow
async def test_a_stalled_item_leaves_the_others_their_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The others need a second swap, or are in later parts. The item waits for all of them."""
    monkeypatch.setattr("dynamo_client.transactions.table.BATCH_KEYS_MAX", 6)
    monkeypatch.setattr("dynamo.transactions.storage.retrying.ATTEMPT_MS", 100.0)
    is_stalled, stalled = True, KEYS[0].encode()

    def stall_batched(node: FakeNode, link: Link, message: Raw) -> None:
        for number, write in enumerate(message[5], 1):
            if write[0] == stalled:
                node.dropped_responses.add(message[1] | number << ITEM_ID_SHIFT)
        node.feed(Received(node.number(link), (message,)))

    def stall_single(node: FakeNode, link: Link, message: Raw) -> None:
        if message[5] == stalled and is_stalled:
            asyncio.get_running_loop().call_later(0.01, stall_single, node, link, message)
        else:
            node.feed(Received(node.number(link), (message,)))

    async with (
        fake_cluster() as cluster,
        connect(cluster.seeds) as db,
        connect(cluster.seeds) as other,
    ):
        await linked(db)
        theirs = other.transactions.table(await other.transactions.create_table("t"))
        await theirs.batch_put([(key, 1) for key in KEYS[1:]])
        for node in cluster.nodes.values():
            node.rule(STRONG_PUTS, stall_batched)
            node.rule(STRONG_PUT, stall_single)
        writes = [(key, 2) for key in KEYS]
        batch = asyncio.create_task(db.transactions.table("t").batch_put(writes, timeout_ms=5000))
        while not batch.done() and await theirs.batch_get(KEYS[1:]) != [2] * (len(KEYS) - 1):
            await asyncio.sleep(0)
        is_stalled = False
        results = await batch
        assert [each for each in results if isinstance(each, DynamoError)] == []
        assert list_old(results) == [None] + [1] * (len(KEYS) - 1)


@virtually
async def test_a_stale_memory_of_an_item_decides_nothing() -> None:
    cluster = MemoryCluster()
    client, other = cluster.connect(), cluster.connect()
    table, theirs = client.table(await client.create_table("t")), other.table("t")
    await table.batch_put([(key, 1) for key in "abc"])
    await theirs.batch_put([("a", 2), ("b", 2), ("d", 2)])
    await theirs.delete("c")
    *written, refused = await table.batch_put([("a", 3), ("b", 1), ("c", 3, 0), ("d", 3, 0)])
    assert list_old(written) == [2, 2, None]
    assert isinstance(refused, ConditionFailed)
    assert await theirs.batch_get([*"abcd"]) == [3, 1, 3, 2]


@virtually
async def test_overlapping_batches_of_one_client_waste_no_swap() -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("t"))
    await table.batch_put([(key, 0) for key in KEYS])
    cluster.stores[client].requests.clear()
    first, second = await asyncio.gather(
        table.batch_put([(key, 1) for key in KEYS[:8]]),
        table.batch_put([(key, 2) for key in KEYS[4:]]),
    )
    assert (list_old(first), list_old(second)) == ([0] * 8, [1] * 4 + [0] * 4)
    assert cluster.stores[client].requests["swap"] == 16


@pytest.mark.parametrize("is_cancelled", [False, True])
@virtually
async def test_a_stalled_batch_does_not_keep_its_items(is_cancelled: bool) -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("t"))
    await table.put("first", 1)
    stalls_s = [60.0]
    cluster.stores[client].stalls_s = lambda kind, _: (
        stalls_s.pop() if kind == "swap" and stalls_s else 0.0
    )
    batch = asyncio.create_task(table.batch_put([(key, 1) for key in KEYS], timeout_ms=120_000))
    await passing(0.02)
    puts = asyncio.gather(*(table.put(key, 2, timeout_ms=1000) for key in KEYS))
    await passing(0.02)
    if is_cancelled:
        batch.cancel()
    assert list_old(await puts) == [None] + [1] * (len(KEYS) - 1)
    if not is_cancelled:
        assert list_old(await batch) == [2] + [None] * (len(KEYS) - 1)


@virtually
async def test_indexes_and_the_log_get_every_item() -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    indexed = client.table(await client.create_table("i", indexes=[Index("by-kind", "kind")]))
    info = await client.create_table("l", change_log=True)
    for table in indexed, client.table("l"):
        await table.batch_put([(key, {"kind": "x"}) for key in KEYS])
    assert len([each async for each in indexed.query_index("by-kind", "x")]) == len(KEYS)
    await passing(1)
    assert len(await read_whole_log(client, info.logs[-1])) == len(KEYS)


@virtually
async def test_items_that_land_behind_a_backfill_reach_the_new_index() -> None:
    cluster = MemoryCluster()
    client, admin = cluster.connect(), cluster.connect()
    table = client.table(await client.create_table("t"))
    await table.put("first", 1)
    stalls_s = [60.0] * len(KEYS)
    cluster.stores[client].stalls_s = lambda kind, _: (
        stalls_s.pop() if kind == "swap" and stalls_s else 0.0
    )
    writes = [(key, {"kind": "x"}) for key in KEYS]
    writing = asyncio.create_task(table.batch_put(writes, timeout_ms=120_000))
    await passing(0.1)
    await admin.create_index("t", Index("by-kind", "kind"))
    assert not writing.done()
    assert list_old(await writing) == [None] * len(KEYS)
    assert len([each async for each in admin.table("t").query_index("by-kind", "x")]) == len(KEYS)


@pytest.mark.parametrize("seed", range(3))
@virtually
async def test_batches_and_transactions_lose_no_write_under_faults(seed: int) -> None:
    """Each write reports the value that it replaced, and no two may have replaced the same."""
    cluster, keys = MemoryCluster(seed), KEYS[:3]
    admin = cluster.connect()
    await admin.create_table("t")
    await admin.table("t").batch_put([(key, "first") for key in keys])
    replaced: list[tuple[str, str]] = []
    possible = {(key, "first") for key in keys}

    async def write_batches(name: str) -> None:
        table = cluster.connect(faults=0.05).table("t")
        for turn in range(25):
            value = f"{name}{turn}"
            results = await table.batch_put([(key, value) for key in keys])
            for key, result in zip(keys, results, strict=True):
                if not isinstance(result, DynamoError):
                    replaced.append((key, result.old))
                if isinstance(result, OutcomeUnknown) or not isinstance(result, DynamoError):
                    possible.add((key, value))

    async def transact() -> None:
        client = cluster.connect()
        table = client.table("t")
        for turn in range(25):

            async def replace_all(transaction: Transaction, value: str = f"t{turn}") -> list[Any]:
                old = [(key, await transaction.get(table, key)) for key in keys]
                for key in keys:
                    transaction.put(table, key, value)
                return old

            possible.update((key, f"t{turn}") for key in keys)
            replaced.extend(await client.transact(replace_all, timeout_ms=60_000))

    await asyncio.gather(write_batches("a"), write_batches("b"), transact())
    assert len(set(replaced)) == len(replaced) > 150
    assert set(replaced) <= possible
