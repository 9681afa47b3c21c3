"""Values live for exactly their TTL while one node's clock is minutes or years off."""

from dataclasses import replace

import pytest
from scenarios.recovery_simulation import CALM
from simulator.simulated_loop import Simulation

from dynamo.testing.runner.scenario import TIMING, Scenario, ScenarioConfig
from dynamo.testing.workloads.ttl import TTL_SKEW_MS
from dynamo_client import Database

pytestmark = pytest.mark.slow

YEAR_MS = 365 * 86_400_000
CONFIG = ScenarioConfig(
    operations=100,
    ttl_clients=6,
    document_ttl_clients=2,
    wrong_clock=True,
    kinds=("delay", "partition"),
    timing=replace(TIMING, exchange_interval_ms=200, skew_ms_max=TTL_SKEW_MS),
    spares=0,
)


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (0, *range(2, 20)))]
)
def test_no_value_expires_early_or_late(seed: int) -> None:
    assert not Scenario(seed, CONFIG).run().violation


@pytest.mark.parametrize("error_ms", [600_000, -600_000, 3 * YEAR_MS, -3 * YEAR_MS])
def test_every_table_kind_keeps_its_ttl_and_no_request_fails(error_ms: int) -> None:
    keys = [f"key {number}" for number in range(9)]  # so that every node coordinates some

    async def count_live(db: Database) -> list[int]:
        counters = [await db.table("document").counter(key).get() for key in keys]
        return [
            sum([(await db.table("cart").get(key)).found for key in keys]),
            sum([(await db.table("session").get(key)).found for key in keys]),
            sum([(await db.strong("stock").get(key)).found for key in keys]),
            sum(counters),
        ]

    async def scenario(simulation: Simulation, first: Database) -> None:
        wrong = simulation.cluster.members()[0]
        wrong.kill()
        wrong.clock.offset_ms = error_ms
        wrong.start()
        await simulation.until(simulation.cluster.is_quiet)
        async with first.clone() as db:
            await db.alter_table("document", ttl="6s")
            for key in keys:
                for name in ("cart", "session"):
                    await db.table(name).put(key, 1, ttl="6s")
                await db.strong("stock").put(key, 1, ttl="6s")
                await db.table("document").counter(key).add()
            await simulation.passing(2000)
            assert await count_live(db) == [len(keys)] * 4
            wrong.clock.offset_ms = -error_ms
            await simulation.passing(2000)
            assert await count_live(db) == [len(keys)] * 4
            await simulation.passing(4000)
            assert await count_live(db) == [0] * 4

    Simulation(0, CALM).run(scenario)


@pytest.mark.parametrize("error_ms", [600_000, -600_000])
def test_a_node_that_started_with_a_wrong_clock_takes_ownerless_writes(error_ms: int) -> None:
    async def scenario(simulation: Simulation, first: Database) -> None:
        wrong, *others = simulation.cluster.members()
        wrong.kill()
        wrong.clock.offset_ms = error_ms
        wrong.start()
        await simulation.until(simulation.cluster.is_quiet)
        async with first.clone() as db:
            for machine in others:
                machine.kill()
            await simulation.passing(2000)
            for number in range(12):
                await db.table("cart").put(f"key {number}", 1, w=1)
        assert wrong.process.core.kernel.state.metrics.fallback_coordinations

    Simulation(0, CALM._replace(nodes=5)).run(scenario)
