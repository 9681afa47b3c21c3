"""Random faults never make a watermark claim a missing write, and the lag recovers afterwards.

Every write has a key of its own, so that no later one can bring it along.
"""

import asyncio
from dataclasses import replace
from itertools import count
from random import Random

import pytest
from simulator.simulated_shipping import BOTH, CART, TWO_REGIONS, ShippingSimulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.regions import outbox
from dynamo.regions.outbox import Backlog
from dynamo.testing.cluster.store import Violation
from dynamo.testing.faults.regions import RegionFaults
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.region_swarm import MOVES
from dynamo_client import Database

pytestmark = [pytest.mark.slow, pytest.mark.long]

SEEDS = range(12)
FAULTS_MS = 12_000
STRICT = TableConfig("strict", TableId(2), conflict_rule="lww", sloppy=False, regions=BOTH)


async def write_under_faults(simulation: ShippingSimulation, eu: Database) -> None:
    rng, cluster, writes = simulation.world.rng("writes"), simulation.cluster, []
    until_ms = simulation.world.now + FAULTS_MS
    simulation.hurt()
    for number in count():
        node, table = rng.choice(cluster.topology.members), rng.choice((CART, STRICT))
        writes.append(asyncio.create_task(simulation.send_put(node, table, b"%d" % number, b"v")))
        await simulation.passing(rng.uniform(0, 30))
        if simulation.world.now > until_ms:
            break
    await asyncio.gather(*writes)
    await simulation.healed()
    for node in cluster.topology.members:
        source, now_ms = "us" if node.startswith("eu") else "eu", simulation.clock.wall_ms()
        await simulation.wait_for_watermark(source, node)
        while simulation.get_status(node, source)["watermark_ms"] <= now_ms:
            await simulation.passing(100)


def run_seed(seed: int) -> int:
    """Return the number of checked writes. Raises Violation."""
    rng = Random(f"{seed} watermarks")
    kinds = [kind for kind in (*KINDS, *RegionFaults.KINDS, *MOVES) if rng.random() < 0.5]
    shape = TWO_REGIONS._replace(
        nodes=rng.choice((6, 8, 8)),
        spares=2,
        partitions=64,
        tables=(CART, STRICT),
        timing=replace(TWO_REGIONS.timing, exchange_interval_ms=rng.choice((1000, 10_000))),
        kinds=tuple(kinds),
        tracks=rng.choice((1, 2, 3)),
        gap_ms=rng.choice((500.0, 2000.0, 4000.0)),
        limit_ms=120_000.0,
    )
    simulation = ShippingSimulation(seed, shape)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(outbox, "BACKLOG_BYTES_MAX", rng.choice((3000, 1 << 20)))
        simulation.run(write_under_faults)
    return simulation.counts["watermark checks"]


@pytest.mark.parametrize("seed", SEEDS)
def test_watermarks_are_true_and_recover(seed: int) -> None:
    assert run_seed(seed) > 0


def test_some_seed_fails_if_an_overflow_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Backlog, "invalidate", lambda self: None)
    with pytest.raises(Violation, match="watermark from"):
        sum(map(run_seed, SEEDS))
