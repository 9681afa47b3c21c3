"""`get_and_touch` under faults and in sessions."""

import pytest
from mutations.mutation import Mutation, apply_mutation
from mutations.ttl import TOUCHING_READS
from simulator.simulated_regions import RegionSimulation

from dynamo.coordination.writes import touch
from dynamo.testing.runner.scenario import Scenario

pytestmark = pytest.mark.slow

FAULTS = TOUCHING_READS._replace(
    nodes=5,
    spares=1,
    tracks=3,
    kinds=("partition", "one-way", "loss", "crash", "pause", "join", "leave", "duplication"),
)
SEEDS = [0, 1, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 8)]]
HOUR_S = 3600


@pytest.mark.rotating
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_expired_or_deleted_is_returned(seed):
    scenario = Scenario(seed, FAULTS)
    assert not scenario.run().violation
    assert scenario.counts["ttl touch ok"]
    assert scenario.counts["ttl touch of deleted ok"]


def test_trusting_the_local_copy_is_detected():
    patch = touch, "confirms_copy", lambda *_: True
    with apply_mutation(Mutation("A stale coordinator undoes a logout.", (patch,))):
        violations = (Scenario(seed, TOUCHING_READS).run().violation for seed in range(20))
        assert " touched " in next(filter(None, violations), "")


async def use_table(db, table):
    assert not await table.get_and_touch("k", ttl=HOUR_S)
    await table.put("k", 1, ttl=HOUR_S)
    for asked, expected in (3, 3), (2, 3):
        item = await table.get_and_touch("k", ttl=asked * HOUR_S)
        assert item.value == 1
        assert round((item.expires_at.timestamp() - db.time_ms() / 1000) / HOUR_S) == expected
        assert await table.expires_at("k") == item.expires_at
    await table.delete("k")
    assert not await table.get_and_touch("k", ttl=HOUR_S)


def test_tables_in_several_regions():
    async def scenario(simulation, db):
        for table in db.table("cart"), db.strong("stock"):
            await use_table(db, table)

    RegionSimulation().run(scenario)
