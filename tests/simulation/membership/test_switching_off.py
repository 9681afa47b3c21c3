"""When `--wait` ends, the removed nodes can be switched off, even if the links are slow."""

from itertools import permutations

import pytest
from simulator.simulated_loop import Simulation

from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database
from dynamo_client.cli.member_change import wait_for_completion

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(nodes=3, spares=3, partitions=8, limit_ms=120_000)
OLD = ("n1", "n2", "n3")
NEW = ("n4", "n5", "n6")


@pytest.mark.parametrize("seed", range(3))
def test_new_nodes_serve_as_soon_as_the_wait_has_ended(seed: int) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster = simulation.cluster
        await db.table("cart").put("k", 1)
        for sender, receiver in permutations(OLD + NEW, 2):
            if (sender in OLD) != (receiver in OLD):
                cluster.network.route(sender, receiver).wan_ms = 300
        nodes = map(cluster.config.node, NEW)
        listed = tuple((at.name, "", "", 1.0, at.address, at.port) for at in nodes)
        assert (await db.change_members("members", listed, OLD, timeout_ms=20_000)).verdict == "won"
        epoch = await wait_for_completion(db)
        assert [cluster.machines[name].process.core.epoch for name in NEW] == [epoch] * 3
        for name in OLD:
            cluster.machines[name].kill()
        assert (await db.table("cart").get("k")).value == 1

    Simulation(seed, SHAPE).run(scenario)
