"""Locks under partitions, pauses and wrong clocks: the real client on simulated nodes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

import pytest
from simulator.simulated_loop import AS_OVER_TCP, CLIENT, ClientProcess, Simulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import (
    Conflict,
    Database,
    LeaseLost,
    Lock,
    LockHeld,
    StrongTable,
    Unavailable,
    connect,
    locks,
)

pytestmark = pytest.mark.slow

LOCKS = TableConfig("locks", TableId(1), 3, 2, 2, "strong", sloppy=False)
SHAPE = ScenarioConfig(nodes=3, spares=0, tracks=0, partitions=16, tables=(LOCKS,))
TTL, TTL_MS = "2s", 2000
YEAR_MS = 365 * 86_400_000

Scenario = Callable[[Simulation, Database], Awaitable[None]]


def simulated(scenario: Scenario) -> Callable[[], None]:
    return lambda: Simulation(0, SHAPE).run(scenario)


@asynccontextmanager
async def open_locks(simulation: Simulation) -> AsyncIterator[StrongTable]:
    async with connect(simulation.cluster.config.nodes[0].seed, timeout_ms=400) as db:
        yield db.strong("locks")


@contextmanager
def cut_off(simulation: Simulation, client: str, *, can_send: bool = False) -> Iterator[None]:
    routes = [(node, client) for node in simulation.cluster.machines]
    routes += [] if can_send else [route[::-1] for route in routes]
    for route in routes:
        simulation.cluster.network.silence(*route)
    yield
    for route in routes:
        simulation.cluster.network.unsilence(*route)


class Holder:
    """Another process, which holds the lock until `finish` is set."""

    def __init__(self, simulation: Simulation) -> None:
        self.process, self.finish = ClientProcess("c2"), asyncio.Event()
        self._entered: asyncio.Future[Lock] = asyncio.Future()
        self.is_working = False
        self.task = asyncio.create_task(self._hold(simulation), context=self.process.context)

    async def wait_for_lock(self) -> Lock:
        return await self._entered

    async def _hold(self, simulation: Simulation) -> None:
        async with open_locks(simulation) as table, table.lock("k", ttl=TTL, holder="c2") as lock:
            self._entered.set_result(lock)
            self.is_working = True
            try:
                await self.finish.wait()
            finally:
                self.is_working = False


@simulated
async def test_a_lock_outlasts_its_ttl_and_a_short_outage(sim: Simulation, db: Database) -> None:
    holder, table = Holder(sim), db.strong("locks")
    first = await holder.wait_for_lock()
    with cut_off(sim, "c2"):
        await sim.passing(900)
    with pytest.raises(LockHeld) as caught:
        async with table.lock("k", wait_ms=2 * TTL_MS):
            pytest.fail("two holders")
    assert (caught.value.value, first.is_held) == ("c2", True)
    holder.finish.set()
    await holder.task
    async with table.lock("k", wait_ms=0) as second:
        assert second.token > first.token
    assert not any([first.is_held, second.is_held, await table.get("k")])


@pytest.mark.parametrize("clock_error_ms", [0, 400, -400, YEAR_MS, -YEAR_MS])
def test_a_holder_that_is_cut_off_stops_before_the_next_begins(clock_error_ms: int) -> None:
    async def scenario(sim: Simulation, db: Database) -> None:
        holder = Holder(sim)
        first = await holder.wait_for_lock()
        for machine in sim.cluster.machines.values():
            machine.clock.offset_ms = clock_error_ms
            await sim.passing(700)
            machine.clock.offset_ms = 0
        assert first.is_held
        machine.clock.offset_ms = clock_error_ms
        with cut_off(sim, "c2"):
            async with db.strong("locks").lock("k", wait_ms=2 * TTL_MS) as second:
                assert not any([first.is_held, holder.is_working])
                assert second.token > first.token
        with pytest.raises(LeaseLost, match="renewed in time"):
            await holder.task

    Simulation(0, SHAPE).run(scenario)


@simulated
async def test_a_holder_allows_for_clocks_that_all_jump_by_the_skew(
    sim: Simulation, db: Database
) -> None:
    holder = Holder(sim)
    first = await holder.wait_for_lock()
    with cut_off(sim, "c2"):
        for machine in sim.cluster.machines.values():
            machine.clock.offset_ms = 240
        while await db.strong("locks").get("k"):
            await sim.passing(10)
        assert not any([first.is_held, holder.is_working])
    with pytest.raises(LeaseLost):
        await holder.task


@simulated
async def test_a_paused_holder_learns_of_the_loss_and_leaves_the_next_alone(
    sim: Simulation, db: Database
) -> None:
    holder, table = Holder(sim), db.strong("locks")
    first = await holder.wait_for_lock()
    holder.process.pause()
    async with table.lock("k", wait_ms=2 * TTL_MS) as second:
        with pytest.raises(LeaseLost):
            first.check()
        holder.finish.set()
        holder.process.resume()
        with pytest.raises(LeaseLost):
            await holder.task
        assert (await table.get("k")).version == second.token > first.token


def test_the_time_that_a_machine_sleeps_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(sim: Simulation, db: Database) -> None:
        holder = Holder(sim)
        lock = await holder.wait_for_lock()
        asleep_s = locks.read_suspended_s() + TTL_MS / 1000
        monkeypatch.setattr(locks, "read_suspended_s", lambda: asleep_s)
        assert not lock.is_held
        with pytest.raises(LeaseLost):
            await holder.task

    Simulation(0, SHAPE).run(scenario)


@pytest.mark.parametrize("is_paused", [True, False], ids=["paused machine", "wrong clock"])
def test_a_clock_step_counts_until_a_renewal_succeeds(
    monkeypatch: pytest.MonkeyPatch, is_paused: bool
) -> None:
    async def scenario(sim: Simulation, db: Database) -> None:
        holder = Holder(sim)
        lock = await holder.wait_for_lock()
        stepped_ms = locks.read_wall_offset_ms() + 8 * 3_600_000
        monkeypatch.setattr(locks, "read_wall_offset_ms", lambda: stepped_ms)
        if is_paused:
            assert not lock.is_held
        else:
            await sim.passing(2 * TTL_MS)
            assert lock.is_held
            await db.strong("locks").delete("k")
        with pytest.raises(LeaseLost):
            await holder.task

    Simulation(0, SHAPE).run(scenario)


def test_a_holder_allows_for_its_own_clock_running_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(sim: Simulation, db: Database) -> None:
        counted_s = locks.read_suspended_s() + 0.995 * 3600
        with pytest.raises(LeaseLost):
            async with db.strong("locks").lock("k", ttl="1h"):
                monkeypatch.setattr(locks, "read_suspended_s", lambda: counted_s)

    Simulation(0, SHAPE).run(scenario)


def test_a_clock_step_is_a_loss_if_the_release_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(sim: Simulation, db: Database) -> None:
        holder = Holder(sim)
        await holder.wait_for_lock()
        stepped_ms = locks.read_wall_offset_ms() + 2 * TTL_MS
        monkeypatch.setattr(locks, "read_wall_offset_ms", lambda: stepped_ms)
        holder.finish.set()
        with cut_off(sim, "c2"), pytest.raises(LeaseLost):
            await holder.task

    Simulation(0, SHAPE).run(scenario)


@simulated
async def test_a_distant_holder_keeps_its_lock(sim: Simulation, db: Database) -> None:
    async with db.strong("locks").lock("k", ttl=TTL) as lock:
        for node in sim.cluster.machines:
            sim.cluster.network.route(node, CLIENT).wan_ms = 80.0
        await sim.passing(2 * TTL_MS)
        assert lock.is_held


@simulated
async def test_a_lost_lease_does_not_hide_a_cancellation(sim: Simulation, db: Database) -> None:
    holder = Holder(sim)
    await holder.wait_for_lock()
    await db.strong("locks").delete("k")
    holder.task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await holder.task


@simulated
async def test_a_deleted_item_ends_the_lease(sim: Simulation, db: Database) -> None:
    table = db.strong("locks")
    for work_ms in (0, TTL_MS):  # noticed by the release; by a renewal
        began_ms = sim.world.now
        with pytest.raises(LeaseLost, match="deleted"):  # noqa: PT012
            async with table.lock("k", ttl=TTL):
                await table.delete("k")
                await sim.passing(work_ms)
        assert sim.world.now - began_ms < TTL_MS / 2
        assert asyncio.current_task().cancelling() == 0


@simulated
async def test_it_shares_a_lock_with_the_manual_recipe(sim: Simulation, db: Database) -> None:
    table = db.strong("locks")
    version = await table.put("k", "worker 1", if_absent=True, ttl=TTL)
    with pytest.raises(LockHeld, match="worker 1"):
        async with table.lock("k", wait_ms=TTL_MS / 2):
            pytest.fail("two holders")
    assert await table.touch("k", if_version=version, ttl=TTL)
    async with table.lock("k", wait_ms=2 * TTL_MS, holder="worker 2") as lock:
        assert lock.token > version
        for call in (
            table.put("k", "worker 1", if_absent=True, ttl=TTL),
            table.touch("k", if_version=version, ttl=TTL),
            table.delete("k", if_version=version),
        ):
            with pytest.raises(Conflict) as caught:
                await call
            assert caught.value.item.value == "worker 2"
    assert await table.put("k", "worker 1", if_absent=True, ttl=TTL) > lock.token


@simulated
async def test_a_put_whose_response_was_lost_is_adopted(sim: Simulation, db: Database) -> None:
    async def hold() -> int:
        async with db.strong("locks").lock("k", ttl="1h", wait_ms=5000) as lock:
            return lock.token

    with cut_off(sim, CLIENT, can_send=True):
        holding = asyncio.create_task(hold())
        await sim.passing(1000)
    assert await holding == 1


@simulated
async def test_a_waiter_that_is_cut_off_gives_up(sim: Simulation, db: Database) -> None:
    with cut_off(sim, CLIENT), pytest.raises(Unavailable):
        async with db.strong("locks").lock("k", wait_ms=500):
            pytest.fail("no node has answered")


@simulated
async def test_a_cancellation_at_any_moment_leaves_the_lock_free(
    sim: Simulation, db: Database
) -> None:
    table, entries = db.strong("locks"), []
    for delay_ms in range(40):
        with suppress(TimeoutError):
            async with asyncio.timeout(delay_ms / 2000), table.lock("k", wait_ms=0):
                entries.append(delay_ms)
                await asyncio.Event().wait()
        assert not await table.get("k")
    assert 0 < len(entries) < 40


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 8))]
)
def test_holders_never_overlap_under_random_faults(seed: int) -> None:
    held: list[Lock] = []
    losses: list[LeaseLost] = []
    overlaps: list[Any] = []

    async def work(sim: Simulation, table: StrongTable, name: str) -> None:
        rng = sim.world.rng(name)
        async with table.lock("k", ttl="1s") as lock:
            overlaps.extend(each.token for each in held if each.is_held and lock.is_held)
            if lock.is_held:
                held.append(lock)
            await sim.passing(rng.uniform(0, 700))

    async def compete(sim: Simulation, name: str, ready: asyncio.Barrier) -> None:
        async with open_locks(sim) as table:
            await ready.wait()
            while len(held) < 20 or not losses:
                try:
                    await work(sim, table, name)
                except LeaseLost as error:
                    losses.append(error)
                await sim.passing(100)

    async def scenario(sim: Simulation, db: Database) -> None:
        processes, ready = [ClientProcess(f"c{n}") for n in (2, 3, 4)], asyncio.Barrier(4)
        tasks = [
            asyncio.create_task(compete(sim, each.name, ready), context=each.context)
            for each in processes
        ]
        await ready.wait()
        sim.faults.begin([each.name for each in processes])
        rng = sim.world.rng("pauses")
        while not all(task.done() for task in tasks):
            process = rng.choice(processes)
            process.pause()
            await sim.passing(rng.uniform(0, 1500))
            process.resume()
            await sim.passing(300)
        await asyncio.gather(*tasks)

    kinds = tuple(kind for kind in AS_OVER_TCP if kind != "clock skew")
    Simulation(seed, SHAPE._replace(tracks=1, kinds=kinds)).run(scenario)
    tokens = [lock.token for lock in held]
    assert (overlaps, tokens) == ([], sorted(set(tokens)))


@simulated
async def test_a_bare_acquire_returns_only_with_the_lock(sim: Simulation, db: Database) -> None:
    holder = Holder(sim)
    await holder.wait_for_lock()
    table = db.strong("locks")
    first = table.lock("k")
    second = table.lock("k")
    waiters = []
    for lock in first, second:
        waiters.append(asyncio.create_task(lock.acquire()))
        await sim.passing(500)
    with cut_off(sim, CLIENT):  # an outage that ends does not count towards a later one
        await sim.passing(3000)
    assert await table.lock("k", wait_ms=60_000).acquire() is False
    with cut_off(sim, CLIENT):
        await sim.passing(3000)
    assert not any(waiter.done() for waiter in waiters)
    holder.finish.set()
    await holder.task
    for waiter in asyncio.as_completed(waiters):
        assert await waiter is True
        (lock,) = [each for each in (first, second) if each.is_held]
        await lock.release()


@simulated
async def test_a_bare_acquire_raises_in_a_long_outage(sim: Simulation, db: Database) -> None:
    holder = Holder(sim)
    await holder.wait_for_lock()
    waiters = [asyncio.create_task(db.strong("locks").lock("k").acquire()) for _ in range(2)]
    await sim.passing(1000)
    with cut_off(sim, CLIENT):
        for waiter in waiters:
            with pytest.raises(Unavailable):
                await asyncio.wait_for(waiter, 90)
    holder.finish.set()
    await holder.task
