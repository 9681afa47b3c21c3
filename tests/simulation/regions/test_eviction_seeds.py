"""Randomized runs in which a region is lost and evicted while other faults and moves continue."""

import pytest

from dynamo.testing.faults.disk import LOSES_DISKS
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.faults.regions import RegionFaults
from dynamo.testing.runner.region_swarm import draw_strong_region_config
from dynamo.testing.runner.strong_scenario import StrongResult, StrongScenario

pytestmark = pytest.mark.long

RETRY_MS = 200.0


def run_with_eviction(seed: int) -> tuple[StrongResult, bool]:
    """Return the result, and whether a region was evicted. Watchers may miss its versions."""
    config = draw_strong_region_config(seed)
    kinds = tuple(kind for kind in config.kinds if kind not in LOSES_DISKS)
    scenario = StrongScenario(seed, config._replace(kinds=kinds, watchers=0))
    cluster = scenario._cluster
    world, operator = cluster.world, MemberFaults(cluster)
    rng = world.rng("eviction")

    def lose() -> None:
        schema = cluster.topology.schema
        tables = (*schema.tables, *schema.before)
        regions = [
            r for r in config.regions if all(dict(t.regions).get(r, 0) < t.w for t in tables)
        ]
        if not regions or schema.before:  # a move could end unnoticed, in the lost region
            world.at(RETRY_MS, lose)
            return
        lost = rng.choice(regions)
        RegionFaults(cluster).destroy(lost)
        world.at(rng.uniform(0.0, 1500.0), evict, lost)

    def evict(region: str) -> None:
        if region not in cluster.topology.former_regions:
            if process := cluster.accepting(rng.choice(cluster.topology.members)):
                operator.send_command(process, "evict region", region, True, False)
            world.at(RETRY_MS, evict, region)

    world.at(rng.uniform(1000.0, 3000.0), lose)
    return scenario.run(), bool(cluster.topology.former_regions)


@pytest.mark.parametrize("first", range(12))
def test_a_strong_table_stays_linearizable_through_an_eviction(first: int) -> None:
    for seed in (each % 12 for each in range(first, first + 12)):
        result, was_evicted = run_with_eviction(seed)
        assert not result.violation, f"seed {seed}"
        if was_evicted:
            return
    pytest.fail("no region was evicted")
