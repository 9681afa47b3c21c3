"""Consumer groups over real sockets: sharing, handover and failover."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from fakes.cluster import fake_cluster
from fakes.cluster_thread import cluster_thread
from timing.virtual_loop import passing, run_virtually

from dynamo.errors import Code, Failure
from dynamo_client import Database, InvalidRequest, LeaseLost, OutcomeUnknown, connect, sync
from dynamo_client.streams.group import Group
from dynamo_client.strong import StrongItem

LEASE_MS = 400.0


@pytest.fixture
async def db() -> AsyncIterator[Database]:
    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        yield db


def consumer(db: Database, **options: Any) -> Any:
    usual = {"lease_ms": LEASE_MS} | options
    return db.table("cart").group("mailer", db.strong("ledger"), **usual)


class Deliveries:
    """The keys that each consumer has received."""

    def __init__(self) -> None:
        self.by: dict[str, set[bytes]] = {}
        self._news = asyncio.Event()

    async def read(self, db: Database, name: str, count: int = 1 << 30) -> None:
        """Consume `count` keys under this name."""
        async with consumer(db) as changes:
            mine = self.by[name] = set()
            self._news.set()
            async for change in changes:
                mine.add(change.key)
                self._news.set()
                if len(mine) == count:
                    return

    async def until(self, happened: Callable[[], bool]) -> None:
        async with asyncio.timeout(20):
            while not happened():
                self._news.clear()
                await self._news.wait()

    async def until_all(self, keys: set[bytes]) -> None:
        await self.until(lambda: keys <= set[bytes]().union(*self.by.values()))


async def test_successor_resumes_at_the_committed_cursor(db: Database) -> None:
    table, seen = db.table("cart"), Deliveries()
    async with consumer(db) as changes:
        assert changes.slices == (0, 1, 2, 3)
        await table.put("a", 1)
        assert (await anext(changes)).key == b"a"
    await table.put("b", 1)
    await table.put("c", 1)
    async with asyncio.timeout(20):
        await seen.read(db, "second", 2)
    assert seen.by["second"] == {b"b", b"c"}
    state = await db.strong("ledger").get("group of cart", sort_key="mailer")
    assert state.value["members"] == {}


@pytest.mark.slow
async def test_unacknowledged_change_is_redelivered_after_a_crash(db: Database) -> None:
    table, seen = db.table("cart"), Deliveries()
    dead = await consumer(db, processing_ms=0).__aenter__()
    for key in ("a", "b", "c"):
        await table.put(key, 1)
    done = (await anext(dead)).key
    await anext(dead)  # acknowledges the first change but not this one
    task = asyncio.create_task(seen.read(db, "next"))
    await seen.until_all({b"a", b"b", b"c"} - {done})
    task.cancel()
    await dead._close_slices([*dead._readers])


@pytest.mark.slow
async def test_two_consumers_share_slices_and_fail_over(db: Database) -> None:
    table, seen = db.table("cart"), Deliveries()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(seen.read(db, name)) for name in ("one", "two")]
        keys, number = set[bytes](), 0
        await seen.until(lambda: len(seen.by) == 2)
        async with asyncio.timeout(20):
            while not all(seen.by.values()):
                number += 1
                await table.put(f"k{number}", 1)
                keys.add(b"k%d" % number)
        await seen.until_all(keys)
        dead = consumer(db, processing_ms=0)
        await dead.__aenter__()  # sends no further heartbeat
        tasks[0].cancel()
        for number in range(50):
            await table.put(f"late{number}", 1)
            keys.add(b"late%d" % number)
        await seen.until_all(keys)
        await dead._close_slices([*dead._readers])
        tasks[1].cancel()


async def test_replaced_consumer_resumes_at_the_groups_cursor(db: Database) -> None:
    table, stream = db.table("cart"), db.table("cart").watch()
    async with consumer(db) as late, asyncio.timeout(20):
        for key in ("a", "b", "c"):
            await table.put(key, 1, w=3)
        await anext(late)
        await stream.begin()

        def without_late(state: dict[str, Any]) -> dict[str, Any]:
            slices = [{**each, "holder": "", "cursor": stream.cursor} for each in state["slices"]]
            return {**state, "members": {}, "slices": slices}

        await db.strong("ledger").update("group of cart", without_late, sort_key="mailer")
        late._next_heartbeat_ms = 0.0
        await table.put("d", 1)
        assert (await anext(late)).key == b"d"


async def test_existing_items_come_first(db: Database) -> None:
    table = db.table("cart")
    for number in range(10):
        await table.put(f"k{number}", number)
    async with consumer(db, existing=True) as changes, asyncio.timeout(20):
        assert {(await anext(changes)).key for _ in range(10)} == {b"k%d" % n for n in range(10)}


async def test_group_on_a_strong_table(db: Database) -> None:
    ledger = db.strong("ledger")
    async with ledger.group("audit", ledger) as changes, asyncio.timeout(20):
        await ledger.put("visits", 7)
        while (change := await anext(changes)).key != b"visits":
            pass  # its own state is in this table
        assert (change.value, change.version) == (7, 1)


class Leases:
    """A strong table of one item; answers may be lost after the write."""

    def __init__(self) -> None:
        self.stored: Any = None
        self.are_lost = False

    def with_codec(self, codec: Any) -> Leases:
        return self

    async def update(self, key: str, fn: Any, *, sort_key: str, timeout_ms: float) -> Any:
        self.stored = await fn(self.stored)
        if self.are_lost:
            raise OutcomeUnknown(Failure(Code.DEADLINE_EXCEEDED, "lost", unknown=True), "")
        return StrongItem(self.stored, 1)


class IdleStream:
    """A stream without changes."""

    cursor, left, ready = b"here", 0, False

    def only(self, key_filter: Any) -> IdleStream:
        return self

    async def begin(self) -> None:
        pass


async def test_slice_released_by_an_unanswered_heartbeat_is_closed() -> None:
    def consumer() -> Group[Any]:
        return Group("cart", "mailer", leases, lambda *_, **__: IdleStream())  # type: ignore[arg-type]

    leases = Leases()
    one, two = consumer(), consumer()
    await one._heartbeat()
    await two._heartbeat()
    assert (len(one.slices), two.slices) == (4, ())
    leases.are_lost = True
    with pytest.raises(OutcomeUnknown):
        await one._heartbeat()
    leases.are_lost = False
    await two._heartbeat()
    assert len(two.slices) == 2
    assert not {*one.slices} & {*two.slices}


async def test_idle_consumer_survives_one_failed_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    class SlowStream(IdleStream):
        polls = 0

        async def more(self) -> None:
            self.polls += 1
            leases.are_lost = self.polls == 3
            self.ready = self.polls == 4

        def take(self) -> str:
            return "change"

    leases, stream = Leases(), SlowStream()
    monkeypatch.setattr("dynamo_client.streams.group._clock_ms", lambda: stream.polls * 20_000)
    async with Group("cart", "mailer", leases, lambda *_, **__: stream, slices=1) as changes:
        assert await anext(changes) == "change"


def test_a_consumer_without_a_lease_holds_back_its_buffered_changes() -> None:
    class ReadyStream(IdleStream):
        ready = True

        def take(self) -> str:
            return "change"

    class WaitingStream(IdleStream):
        async def more(self) -> None:
            await asyncio.Future()

    async def consume() -> None:
        leases, streams = Leases(), [ReadyStream(), WaitingStream()]
        options = {"existing": True, "slices": 2, "lease_ms": 1000}
        async with Group("cart", "g", leases, lambda *_, **__: streams.pop(), **options) as changes:
            leases.are_lost = True
            await passing(1)
            delivery = asyncio.ensure_future(anext(changes))
            await passing(5)
            assert not delivery.done()
            leases.are_lost = False
            assert await delivery == "change"
        assert changes.slices == ()
        assert asyncio.all_tasks() == {asyncio.current_task()}, "no stream is polled any more"

    run_virtually(consume())


async def test_invalid_group_options_are_rejected(db: Database) -> None:
    for wrong in ({"slices": 0}, {"slices": 65}, {"lease_ms": 1.0}, {"processing_ms": -1}):
        with pytest.raises(InvalidRequest):
            consumer(db, **wrong)


def test_sync_group(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo_client.streams.group.HEARTBEAT_TIMEOUT_MS_MIN", 20_000.0)
    with cluster_thread() as cluster, sync.connect(cluster.seeds) as db:
        cart = db.table("cart")
        with cart.group("mailer", db.strong("ledger")) as changes:
            cart.put("a", 1)
            assert next(changes).key == b"a"
            assert changes.slices == (0, 1, 2, 3)


class Orders(IdleStream):
    """One page of twelve changes, in the slice that a consumer releases first."""

    def __init__(self, cursor: bytes | None = None, *, existing: bool = False) -> None:
        self.page = [] if cursor == b"end" else [*range(12)]

    cursor = property(lambda self: b"start" if self.page else b"end")
    ready = property(lambda self: bool(self.page))

    def only(self, key_filter: Any) -> Orders:
        return self if key_filter.index == key_filter.slices - 1 else Orders(b"end")

    async def more(self) -> None:
        await asyncio.Future()

    def take(self) -> int:
        return self.page.pop(0)


@pytest.mark.parametrize("slow_s", [16, 295])
def test_a_slow_consumer_keeps_its_slices_until_it_acknowledges(slow_s: int) -> None:
    leases, mailed, shares = Leases(), [], []

    async def consume() -> None:
        async with Group("cart", "g", leases, Orders) as changes:
            while (order := await changes.poll(400_000)) is not None:
                mailed.append(order)
                await passing(slow_s if order == 11 else 0.01)
            shares.append(len(changes.slices))

    async def run() -> None:
        await asyncio.gather(consume(), consume())

    run_virtually(run())
    assert (mailed, shares) == ([*range(12)], [2, 4])


@pytest.mark.parametrize("leaves", [False, True])
def test_a_consumer_that_exceeds_the_limit_is_replaced_and_told(leaves: bool) -> None:
    async def run() -> None:
        leases = Leases()
        slow = await Group("cart", "g", leases, Orders, processing_ms=30_000).__aenter__()
        assert await anext(slow) == 0
        await passing(60)
        assert await anext(slow) == 1, "nobody has taken over"
        async with Group("cart", "g", leases, Orders) as other:
            assert await other.poll(30_000) is None
            assert await other.poll(20_000) == 0
        with pytest.raises(LeaseLost, match="processing_ms"):
            await (slow.__aexit__(None) if leaves else anext(slow))
        if not leaves:
            assert await anext(slow) == 2
            await slow.__aexit__(None)

    run_virtually(run())


def test_a_lease_lost_between_changes_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> None:
        leases = Leases()
        async with Group("cart", "g", leases, Orders, processing_ms=0) as idle:
            async with Group("cart", "g", leases, Orders) as other:
                assert await anext(other) == 0
            assert await anext(idle) == 0

    run_virtually(run())
    assert "lost its lease" in caplog.text
