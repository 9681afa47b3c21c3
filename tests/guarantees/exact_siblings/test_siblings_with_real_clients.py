"""P4 with real nodes and the real client."""

import asyncio
from contextlib import AsyncExitStack
from typing import Any

import pytest
from timing.generous_timeouts import delay_failover, raise_default_timeouts

from dynamo_client import Database, TooManySiblings, connect
from dynamo_node import LocalCluster


@pytest.fixture(autouse=True)
def generous_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    raise_default_timeouts(monkeypatch)


async def connect_clients(
    stack: AsyncExitStack, cluster: LocalCluster, count: int
) -> list[Database]:
    return list(
        await asyncio.gather(
            *(stack.enter_async_context(connect(cluster.seeds)) for _ in range(count))
        )
    )


@pytest.mark.slow
async def test_sequential_updates_keep_one_value_and_a_constant_context(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    delay_failover(monkeypatch)  # Each further coordinator adds an entry to the context.
    async with LocalCluster() as cluster, connect(cluster.seeds) as db:
        cart = db.table("cart")
        await db.status()  # Links every owner.
        context, sizes = None, []
        for number in range(1000):
            context = await cart.put("alice", number, context)
            sizes.append(len(context))
        item = await cart.get("alice", r=3)
        assert item.value == 999
        assert len(item.context) <= max(sizes)
        assert max(sizes[10:]) <= max(sizes[:10]), "at most one entry per owner"


@pytest.mark.slow
async def test_each_blind_write_adds_one_sibling() -> None:
    async with LocalCluster() as cluster, AsyncExitStack() as stack:
        databases = await connect_clients(stack, cluster, 50)
        await asyncio.gather(
            *(db.table("cart").put("alice", number) for number, db in enumerate(databases))
        )
        item = await databases[0].table("cart").get("alice", r=3)
        assert sorted(item.values) == list(range(50))
        await databases[1].table("cart").put("alice", "merged", item.context)
        assert (await databases[2].table("cart").get("alice", r=3)).value == "merged"


@pytest.mark.slow
async def test_read_modify_write_leaves_one_sibling_per_writer() -> None:
    async with LocalCluster() as cluster, AsyncExitStack() as stack:
        databases = await connect_clients(stack, cluster, 8)

        async def read_and_write(db: Database, name: int) -> int:
            peak = 0
            for number in range(20):
                item = await db.table("cart").get("alice")
                peak = max(peak, len(item.values))
                await db.table("cart").put("alice", [name, number], item.context)
            return peak

        peak = await asyncio.gather(
            *(read_and_write(db, name) for name, db in enumerate(databases))
        )
        assert max(peak) <= len(databases)


@pytest.mark.slow
async def test_concurrent_updates_lose_no_line() -> None:
    """Each client adds its own lines; the next update merges the siblings."""
    async with LocalCluster() as cluster, AsyncExitStack() as stack:
        databases = await connect_clients(stack, cluster, 5)

        def append(line: str) -> Any:
            return lambda values: sorted({line}.union(*values))

        async def shop(db: Database, name: int) -> None:
            for number in range(20):
                await db.table("cart").update("alice", append(f"{name}-{number}"))

        await asyncio.gather(*(shop(db, name) for name, db in enumerate(databases)))
        item = await databases[0].table("cart").update("alice", append("last"))
        expected = {f"{name}-{number}" for name in range(5) for number in range(20)}
        assert set(item.value) == expected | {"last"}


async def test_sibling_limit_error_gives_the_remedy() -> None:
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        cart = db.table("cart")
        await asyncio.gather(*(cart.put("alice", number) for number in range(100)))
        with pytest.raises(TooManySiblings, match="read it, merge them"):
            await cart.put("alice", 100)
        item = await cart.get("alice")
        assert len(item.values) == 100
        await cart.put("alice", "merged", item.context)
        assert (await cart.get("alice")).value == "merged"


@pytest.mark.slow
@pytest.mark.parametrize("reads", ["client", "server"])
async def test_put_context_supersedes_only_the_writers_own_value(reads: Any) -> None:
    async with (
        LocalCluster() as cluster,
        connect(cluster.seeds, reads=reads) as db,
        connect(cluster.seeds) as other,
    ):
        await other.table("cart").put("alice", "theirs")
        context = await db.table("cart").put("alice", "mine")
        context = await db.table("cart").put("alice", "mine 2", context)
        assert sorted((await db.table("cart").get("alice")).values) == ["mine 2", "theirs"]
        await db.table("cart").delete("alice", context)
        assert (await db.table("cart").get("alice", r=3)).value == "theirs"


@pytest.mark.slow
async def test_the_last_of_many_blind_writes_wins() -> None:
    async with LocalCluster() as cluster, connect(cluster.seeds) as db:
        session = db.table("session")
        for number in range(50):
            await session.put("alice", number)
        assert (await session.get("alice", r=3)).value == 49


@pytest.mark.slow
@pytest.mark.parametrize("reads", ["client", "server"])
@pytest.mark.parametrize("method", ["get", "batch_get"])
async def test_a_blind_write_wins_over_a_value_that_its_client_has_read(reads, method) -> None:
    async with (
        LocalCluster() as cluster,
        connect(cluster.seeds) as ahead,
        connect(cluster.seeds, reads=reads) as db,
    ):
        session = db.table("session")
        ahead._operations._clock._offset_ms += 200
        await ahead.table("session").put("alice", "earlier", w=3)
        await (session.get("alice") if method == "get" else session.batch_get(["alice"]))
        await session.put("alice", "later")
        assert (await session.get("alice", r=3)).value == "later"
