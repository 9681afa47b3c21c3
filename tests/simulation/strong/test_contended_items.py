"""Many processes on one item: the real client on simulated nodes, in virtual time."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest
from simulator.simulated_loop import ClientProcess, Simulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, LockHeld, connect
from dynamo_client._cluster import slow_nodes
from dynamo_client._requests.contention import contender

pytestmark = pytest.mark.slow

LEDGER = TableConfig("ledger", TableId(1), 3, 2, 2, "strong", sloppy=False)
SHAPE = ScenarioConfig(nodes=5, spares=0, tracks=0, partitions=16, tables=(LEDGER,))
KINDS = ["update", "lock", "transact"]


class Crowd:
    """Clients that increment one number, each on its own connection with the default timeout."""

    def __init__(self, sim: Simulation, kind: str, stack: AsyncExitStack) -> None:
        self.sim, self._kind, self._stack = sim, kind, stack
        self.attempts = self._guarded = 0
        self.results: list[int] = []
        self.order: list[Database] = []
        self.waits_ms: list[float] = []

    async def connect(self, count: int) -> list[Database]:
        seed = self.sim.cluster.config.nodes[0].seed
        return [await self._stack.enter_async_context(connect(seed)) for _ in range(count)]

    async def add_one(self, db: Database, work: Callable[[], Awaitable[Any]] | None = None) -> None:
        async def compute(number: int | None) -> int:
            if work is not None:
                await work()
            return self._count(number)

        async def transact(transaction: Any) -> int:
            table = db.transactions.table("stock")
            transaction.put(table, "k", number := await compute(await transaction.get(table, "k")))
            return number

        began_ms = self.sim.world.now
        if self._kind == "update":
            result = (await db.strong("ledger").update("k", compute)).value
        elif self._kind == "transact":
            result = await db.transact(transact)
        elif self._kind == "transactional update":
            result = (await db.transactions.table("stock").update("k", self._count)).new
        else:
            async with db.strong("ledger").lock("k"):
                result = self._guarded = await compute(self._guarded)
        self.results.append(result)
        self.order.append(db)
        self.waits_ms.append(self.sim.world.now - began_ms)

    def _count(self, number: int | None) -> int:
        self.attempts += 1
        return (number or 0) + 1

    async def run(self, clients: list[Database], calls: int, work_ms: float = 0) -> float:
        """Return the virtual time per call. The counts start again."""

        async def repeat(db: Database) -> None:
            for _ in range(calls):
                await self.add_one(db, (lambda: self.sim.passing(work_ms)) if work_ms else None)

        began_ms, self.attempts, self.order, self.waits_ms = self.sim.world.now, 0, [], []
        await asyncio.gather(*map(repeat, clients))
        return (self.sim.world.now - began_ms) / (calls * len(clients))


def find_first_owner(db: Database, kind: str) -> Any:
    table = db.view().table("tx.stock" if kind == "transact" else "ledger")
    partition = db._operations.place(table.id, "k", b"").partition
    return db._operations.router.coordinators(table, partition)[0]


def simulate(kind: str, scenario: Callable[[Crowd], Awaitable[None]]) -> None:
    async def run(sim: Simulation, db: Database) -> None:
        if kind.startswith("transact"):
            await db.transactions.create_table("stock")
        async with AsyncExitStack() as stack:
            await scenario(crowd := Crowd(sim, kind, stack))
        assert sorted(crowd.results) == [*range(1, len(crowd.results) + 1)]

    Simulation(0, SHAPE).run(run)


@pytest.mark.rotating
@pytest.mark.parametrize("kind", KINDS)
def test_32_clients_take_turns(kind: str) -> None:
    async def scenario(crowd: Crowd) -> None:
        clients = await crowd.connect(32)
        await crowd.run(clients[:1], 1)
        alone_ms = await crowd.run(clients[:1], 10)
        assert await crowd.run(clients, 3) < 2 * alone_ms
        assert crowd.attempts <= 3 * 32 + 32 + 10, "about one conflict for each client"
        assert max(crowd.waits_ms) < 2 * 32 * alone_ms
        assert len(Counter(crowd.order[:40])) == 32

    simulate(kind, scenario)


@pytest.mark.rotating
@pytest.mark.parametrize("kind", ["update", "transact"])
@pytest.mark.parametrize("has_stalled", [False, True])
def test_clients_that_have_ejected_the_node_share_its_queue_until_turns_stall(
    kind: str, has_stalled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(crowd: Crowd) -> None:
        clients = await crowd.connect(4)
        await crowd.run(clients, 8, work_ms=20)
        first = find_first_owner(clients[0], kind)
        first.is_ejected = True
        for _ in range(slow_nodes.STALLED_TURNS_TO_LEAVE * has_stalled):
            await crowd.run(clients[:1], 1, work_ms=410)
        written = []
        monkeypatch.setattr(type(first), "record_write_success", lambda peer: written.append(peer))
        await crowd.run(clients, 4, work_ms=20)
        assert (first in written) != has_stalled
        assert not first.turns
        assert has_stalled or crowd.attempts == 4 * 4

    monkeypatch.setattr(slow_nodes.SlowNodeMonitor, "watch", lambda *_: None)
    simulate(kind, scenario)


@pytest.mark.parametrize(("requests", "probes"), [(0, 1), (30, 4), (200, 7)])
def test_a_client_probes_a_healthy_node_in_proportion_to_its_requests(requests, probes) -> None:
    async def scenario(crowd: Crowd) -> None:
        (db,) = await crowd.connect(1)
        for _ in range(requests):
            await db.strong("ledger").get("k")
        router = db._operations.router
        before = router.calls.count_started()
        router.slow_nodes.watch(find_first_owner(db, "update"))
        await crowd.sim.passing(900)
        assert router.calls.count_started() - before == probes

    simulate("update", scenario)


def test_the_engines_of_a_transactional_table_take_turns() -> None:
    async def scenario(crowd: Crowd) -> None:
        clients = await crowd.connect(12)
        await crowd.run(clients, 4)
        await crowd.run(clients, 4)
        assert crowd.attempts <= 1.2 * 12 * 4

    simulate("transactional update", scenario)


@pytest.mark.parametrize("kind", ["update", "transact"])
def test_turns_grow_with_slow_attempts(kind: str) -> None:
    async def scenario(crowd: Crowd) -> None:
        await crowd.run(await crowd.connect(3), 4, work_ms=170)
        assert crowd.attempts <= 3 * 4 + 3

    simulate(kind, scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_a_client_that_always_wins_lets_a_slower_one_in(kind: str) -> None:
    async def scenario(crowd: Crowd) -> None:
        fast, slow = await crowd.connect(2)
        await crowd.add_one(fast)
        call = asyncio.create_task(crowd.add_one(slow, lambda: crowd.sim.passing(40)))
        while not call.done():
            await crowd.add_one(fast)
        await call
        assert max(crowd.waits_ms) < 400

    simulate(kind, scenario)


@pytest.mark.rotating(2)
@pytest.mark.parametrize("kind", ["update", "transact"])
@pytest.mark.parametrize("fault", ["pause", "cancel", "error"])
def test_a_client_that_stops_in_its_turn_delays_others_briefly(kind: str, fault: str) -> None:
    async def scenario(crowd: Crowd) -> None:
        process, has_stopped = ClientProcess("c2"), asyncio.Event()
        (victim,) = await asyncio.create_task(crowd.connect(1), context=process.context)
        others = await crowd.connect(2)
        await crowd.run([victim, *others], 6, work_ms=20)

        async def stop() -> None:
            if has_stopped.is_set():
                return
            has_stopped.set()
            if fault == "error":
                raise LookupError
            (process.pause if fault == "pause" else call.cancel)()
            await crowd.sim.passing(1)

        call = asyncio.create_task(crowd.add_one(victim, stop), context=process.context)
        await has_stopped.wait()
        await crowd.run(others, 2)
        waited_ms = max(crowd.waits_ms)
        if fault == "pause":
            process.resume()
            await call
        else:
            await asyncio.gather(call, return_exceptions=True)
        assert waited_ms // contender.TURN_MS == (fault == "pause")

    simulate(kind, scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_waiters_leave_a_node_that_hangs(kind: str) -> None:
    async def scenario(crowd: Crowd) -> None:
        clients = await crowd.connect(6)
        running = asyncio.create_task(crowd.run(clients, 5))
        while len(crowd.results) < 10 and not running.done():
            await crowd.sim.passing(1)
        node = find_first_owner(clients[0], kind).node
        for other in {"c1", *crowd.sim.cluster.machines} - {node}:
            crowd.sim.cluster.network.silence(node, other)
            crowd.sim.cluster.network.silence(other, node)
        await running
        assert max(crowd.waits_ms) < 1000

    simulate(kind, scenario)


def test_a_lock_that_outlasts_the_turns_is_passed_on_in_order() -> None:
    async def scenario(crowd: Crowd) -> None:
        impatient, *clients = await crowd.connect(5)
        running = asyncio.create_task(crowd.run(clients, 2, work_ms=400))
        await crowd.sim.passing(100)
        with pytest.raises(LockHeld):
            async with impatient.strong("ledger").lock("k", wait_ms=100):
                pytest.fail("two holders")
        assert await running < 480
        assert crowd.order[:4] == crowd.order[4:]

    simulate("lock", scenario)


def test_the_oldest_contended_item_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(crowd: Crowd) -> None:
        (db,) = await crowd.connect(1)
        history, items = db._operations.contention, [("ledger", key, b"") for key in (b"a", b"b")]
        for item in items:
            history.record(item, 0, has_queued=True, is_contended=True)
        assert [*map(history.should_queue, items)] == [False, True]

    monkeypatch.setattr(contender, "RECENT_ITEMS_MAX", 1)
    simulate("update", scenario)
