"""A read-modify-write succeeds on an item that is incremented without a break."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from scenarios.request_simulation.scenario import CLUSTER
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import RegionSimulation

from dynamo.strong import increment_pauses
from dynamo.strong.increment_pauses import PAUSE_MS
from dynamo_client import Conflict
from dynamo_client._requests.contention.contender import Contender

pytestmark = pytest.mark.slow

CALLS = 5


@asynccontextmanager
async def incrementing(simulation, table, gap_ms=0, **options):
    """Yield the latency of each increment so far. One that fails raises at the end."""
    latencies_ms, is_running = [], True

    async def repeat():
        while is_running:
            began_ms = simulation.world.now
            await table.increment("k", **options)
            latencies_ms.append(simulation.world.now - began_ms)
            if gap_ms:
                await simulation.passing(gap_ms)

    tasks = asyncio.gather(*[repeat() for _ in range(4)])
    await simulation.until(lambda: len(latencies_ms) > 8)
    try:
        yield latencies_ms
    finally:
        is_running = False
        await tasks


async def lose_a_write(table, **condition):
    with pytest.raises(Conflict):
        await table.put("k", 0, **(condition or {"if_version": 1}))


@pytest.mark.parametrize("call", ["pop", "expire", "update", "update without turns", "condition"])
def test_write_succeeds_and_no_increment_is_lost(call, monkeypatch):
    async def scenario(simulation, db):
        table, mapping, taken = db.strong("strong"), db.mapping("strong"), 0
        async with incrementing(simulation, table) as latencies_ms:
            for number in range(CALLS):
                await simulation.passing(10)
                if call == "pop":
                    taken += await mapping.pop("k", 0)
                elif call == "expire":
                    assert await mapping.expire("k", 1000 - 100 * number)
                elif call == "condition":
                    seen = []
                    await table.put("k", 0, condition=lambda old, s=seen: not s.append(old))
                    taken += seen[-1]
                else:
                    await table.update("k", lambda old: old - 7)
                    taken += 7
        assert taken + await mapping.get("k", 0) == len(latencies_ms)
        assert max(latencies_ms) < PAUSE_MS / 2, "the write ends the pause"

    if call == "update without turns":  # as in release 0.5.0
        monkeypatch.setattr(Contender, "_build_call", lambda *_: None)
    Simulation(0, CLUSTER).run(scenario)


@pytest.mark.parametrize("region", ["eu", "us"])
def test_update_succeeds_across_regions(region):
    async def scenario(simulation, db):
        table = (await simulation.connect_in(region)).strong("stock")
        async with incrementing(simulation, db.strong("stock"), timeout_ms=5000) as latencies_ms:
            await table.update("k", lambda old: old - 7, timeout_ms=5000)
        assert (await table.get("k")).value == len(latencies_ms) - 7

    RegionSimulation().run(scenario)


def test_a_writer_that_never_succeeds_leaves_increments_most_of_the_time():
    async def scenario(simulation, db):
        table, began_ms = db.strong("strong"), simulation.world.now
        async with incrementing(simulation, table) as latencies_ms:
            while simulation.world.now < began_ms + 5 * PAUSE_MS:
                await lose_a_write(table)
        assert sum(each > PAUSE_MS / 2 for each in latencies_ms) == 2 * 4
        assert max(latencies_ms) < 1.2 * PAUSE_MS

    Simulation(0, CLUSTER).run(scenario)


@pytest.mark.parametrize(
    ("conflicts", "condition", "timeout_ms"),
    [(1, {}, 1000), (3, {"if_absent": True}, 1000), (3, {}, PAUSE_MS / 2)],
    ids=["one conflict", "add", "short timeout"],
)
def test_increments_are_not_held(conflicts, condition, timeout_ms):
    async def scenario(simulation, db):
        table = db.strong("strong")
        async with incrementing(simulation, table, timeout_ms=timeout_ms) as latencies_ms:
            for _ in range(conflicts):
                await lose_a_write(table, **condition)
            await simulation.passing(20)
        assert max(latencies_ms) < PAUSE_MS / 2

    Simulation(0, CLUSTER).run(scenario)


def test_a_forgotten_conflict_starts_no_pause(monkeypatch):
    monkeypatch.setattr(increment_pauses, "CONFLICTED_ITEMS_MAX", 0)
    test_increments_are_not_held(3, {}, 1000)


def test_too_many_held_increments_end_the_pause(monkeypatch):
    monkeypatch.setattr(increment_pauses, "HELD_INCREMENTS_MAX", 3)
    test_increments_are_not_held(3, {}, 1000)
