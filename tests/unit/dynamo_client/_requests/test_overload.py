"""Every kind of write outlasts a full memtable, even with an empty retry budget."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest
from fakes.cluster import FakeCluster, fake_cluster, silent
from processes.cluster_process import until

from dynamo.messages.kv import PUT
from dynamo.ports import DISK_FULL, MEMORY_FULL
from dynamo_client import RAW, Database, Overloaded, connect
from dynamo_client._cluster import calls
from dynamo_client._requests.coordinated import LARGE_WRITES_BYTES_MAX

KEYS = [f"key-{number}" for number in range(30)]
TIMEOUT_MS = 30_000


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


async def put(db: Database) -> None:
    await asyncio.gather(*(db.table("cart").put(key, 1) for key in KEYS))
    assert [(await db.table("cart").get(key)).values for key in KEYS] == [[1]] * len(KEYS)


async def batch_put(db: Database) -> None:
    results = await db.table("cart").batch_put([(key, 1) for key in KEYS])
    assert [result for result in results if not isinstance(result, bytes)] == []
    assert [(await db.table("cart").get(key)).values for key in KEYS] == [[1]] * len(KEYS)


async def delete(db: Database) -> None:
    cart = db.table("cart")
    await cart.delete("existing", (await cart.get("existing")).context)
    assert (await cart.get("existing")).values == []


async def touch(db: Database) -> None:
    assert await db.table("cart").touch("existing", ttl="2h")


async def count(db: Database) -> None:
    counters = [db.table("document").counter(key) for key in KEYS]
    await asyncio.gather(*(counter.add(5) for counter in counters))
    assert [await counter.get() for counter in counters] == [5] * len(KEYS)


async def strong_put(db: Database) -> None:
    assert await db.strong("ledger").batch_put([(key, 1) for key in KEYS]) == [1] * len(KEYS)


@pytest.mark.rotating(4)
@pytest.mark.slow
@pytest.mark.parametrize("full_nodes", [2, 3])
@pytest.mark.parametrize("write", [put, batch_put, delete, touch, count, strong_put])
async def test_writes_wait_for_full_memtables(
    cluster: FakeCluster,
    monkeypatch: pytest.MonkeyPatch,
    write: Callable[[Database], Coroutine[Any, Any, None]],
    full_nodes: int,
) -> None:
    monkeypatch.setattr(calls, "RETRY_BURST", 4.0)
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        await db.table("cart").put("existing", 1, w=3, ttl="1h")
        with monkeypatch.context() as patch:
            for node in list(cluster.nodes.values())[:full_nodes]:
                patch.setattr(node.engine, "refusal", lambda: MEMORY_FULL)
            writing = asyncio.create_task(write(db))
            finished, _ = await asyncio.wait([writing], timeout=0.3)
        await writing
        assert not finished, "the write did not meet the overload"


async def test_a_full_disk_is_not_waited_for(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "RETRY_BURST", 4.0)
    for node in cluster.nodes.values():
        monkeypatch.setattr(node.engine, "refusal", lambda: DISK_FULL)
    async with connect(cluster.seeds, timeout_ms=60_000) as db, asyncio.timeout(30):
        with pytest.raises(Overloaded):
            await db.table("cart").put("key", 1)


async def test_large_writes_wait_without_blocking_reads(db: Database, cluster: FakeCluster) -> None:
    def sent_keys() -> int:
        return len({message[5] for message in cluster.requests(PUT)})

    for node in cluster.nodes.values():
        node.rule(PUT, silent)
    cart, value = db.table("cart", RAW), bytes(1 << 20)
    allowed = LARGE_WRITES_BYTES_MAX // len(value)
    puts = asyncio.gather(*(cart.put(key, value, timeout_ms=60_000) for key in KEYS))
    await until(lambda: sent_keys() >= allowed, "the first writes arrive")
    assert (await cart.get("other", timeout_ms=TIMEOUT_MS)).values == []
    assert sent_keys() == allowed
    puts.cancel()
    with pytest.raises(asyncio.CancelledError):
        await puts
    for node in cluster.nodes.values():
        node.clear()
    assert await cart.put("other", value, timeout_ms=TIMEOUT_MS)
