"""Writes after all clocks of the cluster were set back by an hour."""

import pytest
from fakes import cluster as fake

from dynamo.messages.kv import PUT
from dynamo.model.hlc import stamp_ms
from dynamo.records.record import operation_stamp
from dynamo_client import connect


@pytest.fixture
def fast_clocks(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """Run the nodes' clocks an hour ahead until `undo` is called."""
    now, patch = fake._now, pytest.MonkeyPatch()
    monkeypatch.setattr(fake, "_now", now)  # restores the clock if the test fails early
    patch.setattr(fake, "_now", lambda: now()._replace(wall_ms=now().wall_ms + 3_600_000))
    return patch


@pytest.mark.parametrize("how", ["put", "batch", "update"])
async def test_later_lww_writes_win(fast_clocks: pytest.MonkeyPatch, how: str) -> None:
    async with fake.fake_cluster(3) as cluster, connect(cluster.seeds) as db:
        await db.table("session").put("key", "before")
        fast_clocks.undo()
        cluster.exchange_clocks()
        fake.pass_minutes(db, 0)
        async with connect(cluster.seeds) as other:
            for value, writer in enumerate([db, db, other, db, db]):
                table = writer.table("session")
                if how == "put":
                    await table.put("key", value)
                elif how == "batch":
                    await table.batch_put([("key", value)])
                else:
                    await table.update("key", lambda _, value=value: value)
                assert (await table.get("key")).values == [value]
        await db.table("session").delete("key")
        assert not (await db.table("session").get("key")).found


async def test_other_table_kinds_stay_writable(fast_clocks: pytest.MonkeyPatch) -> None:
    async with fake.fake_cluster(3) as cluster, connect(cluster.seeds) as db:
        cart, page = db.table("cart"), db.table("document").map("page")
        for value in range(4):
            await cart.put("key", value)
            await page.register("title").put(value)
            assert await page.register("title").get() == value
            await page.counter("visits").add()
            await db.strong("ledger").put("key", value)
            fast_clocks.undo()
            cluster.exchange_clocks()
            fake.pass_minutes(db, 0)
        assert sorted((await cart.get("key")).values) == [0, 1, 2, 3]
        assert await page.get() == {"title": 3, "visits": 4}
        assert (await db.strong("ledger").get("key")).value == 3


@pytest.mark.slow
async def test_future_stamps_stay_with_their_item(fast_clocks: pytest.MonkeyPatch) -> None:
    async with fake.fake_cluster(3) as cluster, connect(cluster.seeds) as db:
        table = db.table("session")
        await table.put("old", 1)
        fast_clocks.undo()
        cluster.exchange_clocks()
        fake.pass_minutes(db, 0)
        await table.put("old", 2)
        await table.put("new", 1)
        *_, restamped, other_item = [
            stamp_ms(operation_stamp(put[9])) for put in cluster.requests(PUT)
        ]
        assert restamped - other_item > 3_000_000


@pytest.mark.slow
async def test_items_with_a_future_watermark_stay_writable(fast_clocks: pytest.MonkeyPatch) -> None:
    async with fake.fake_cluster(3) as cluster, connect(cluster.seeds) as db:
        session, cart, ledger = db.table("session"), db.table("cart"), db.strong("ledger")
        counter = db.table("document").map("hot").counter("visits")
        for value in range(160):
            if value == 80:
                fast_clocks.undo()
                cluster.exchange_clocks()
                fake.pass_minutes(db, 0)
            await session.batch_put([("hot", value)])
            assert (await session.get("hot")).value == value
            await cart.update("hot", lambda _, value=value: value)
            await counter.add()
            assert await ledger.put("hot", value) == value + 1
        assert (await cart.get("hot")).values == [159]
        assert await counter.get() == 160


@pytest.mark.parametrize("reads", ["client", "server"])
async def test_a_future_item_does_not_hide_the_other_stamps_of_a_batch(
    fast_clocks: pytest.MonkeyPatch, reads: str
) -> None:
    async with fake.fake_cluster(3) as cluster, connect(cluster.seeds) as db:
        await db.table("session").put("future", 0, w=3)
        fast_clocks.undo()
        cluster.exchange_clocks()
        async with connect(cluster.seeds) as ahead, connect(cluster.seeds, reads=reads) as reader:
            await fake.linked(ahead)
            await fake.linked(reader)
            ahead._operations._clock._offset_ms = reader._operations._clock._offset_ms + 200
            await ahead.table("session").put("key", "earlier", w=3)
            table = reader.table("session")
            await table.batch_get(["future", "key"])
            await table.put("key", "later")
            assert (await table.get("key", r=3)).value == "later"
