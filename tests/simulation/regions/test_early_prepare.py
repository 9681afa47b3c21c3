"""`StrongTable.prepare` saves a write's first round trip, and never changes its outcome."""

from random import Random
from typing import Any

import pytest
from simulator.distant_regions import DistantRegions

from dynamo.messages.strong import STRONG_PREPARE, StrongPrepare
from dynamo.strong import proposers
from dynamo.testing.runner.region_swarm import draw_strong_region_config
from dynamo.testing.runner.strong_scenario import StrongScenario
from dynamo.testing.workloads.strong.items import StrongClient
from dynamo_client import Conflict, Database

pytestmark = pytest.mark.slow

ROUND_TRIP_MS = 80


def test_a_prepared_write_takes_one_round_trip_unless_another_intervenes(monkeypatch: Any) -> None:
    async def scenario(simulation: DistantRegions, eu: Database) -> None:
        stock = eu.strong("stock")

        async def count_round_trips(key: str) -> float:
            await stock.prepare(key)
            await simulation.passing(3 * ROUND_TRIP_MS)
            return await simulation.measure_ms(stock.put(key, 1)) // ROUND_TRIP_MS

        await simulation.passing(1000)
        with monkeypatch.context() as patch:
            patch.setattr(proposers, "PREPARED_MAX", 0)
            assert await count_round_trips("evicted") == 2
        assert await count_round_trips("evicted") == 1
        assert await count_round_trips("new") == 1
        with monkeypatch.context() as patch:
            patch.setattr(proposers, "PREPARING_MAX", 0)
            assert await count_round_trips("ignored") == 2

        await stock.prepare("taken")
        await simulation.passing(2 * ROUND_TRIP_MS)
        assert not (await stock.get("taken")).found
        us = await simulation.connect_in("us", regions=["us"], timeout_ms=5000)
        heal = simulation.regions.isolate("eu")
        await us.strong("stock").put("taken", "us", if_absent=True)
        heal()
        await simulation.passing(3000)
        with pytest.raises(Conflict):
            await stock.put("taken", "eu", if_absent=True)

    DistantRegions().run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_prepares_at_any_time_keep_a_table_linearizable(seed: int, monkeypatch: Any) -> None:
    rng, end, kept = Random(seed), StrongClient._end, []
    keep = proposers.Proposer._keep_promises

    def prepare_and_end(client: Any, history: Any) -> None:
        message = StrongPrepare(STRONG_PREPARE, history.table, history.key, b"")
        for node in rng.sample(client._cluster.topology.members, 3):
            client._calls.send_one_way(node, message)
        end(client, history)

    monkeypatch.setattr(StrongClient, "_end", prepare_and_end)
    monkeypatch.setattr(proposers.Proposer, "_keep_promises", lambda *a: kept.append(keep(*a)))
    monkeypatch.setattr(proposers.Proposer, "_remember_promise", lambda *_: None)
    result = StrongScenario(seed, draw_strong_region_config(seed)).run()
    assert not result.violation
    assert kept
