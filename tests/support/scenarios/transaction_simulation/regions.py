"""What a run on a cluster with regions adds: a move under load, and then a destroyed region."""

from collections import Counter
from contextlib import suppress
from typing import Any, NamedTuple

from simulator.simulated_loop import Simulation
from simulator.simulated_regions import MAJORITY

from dynamo.testing.faults.regions import RegionFaults
from dynamo_bench.chaos.transactions.history import TABLES
from dynamo_client import Database, Unavailable

GLOBAL = dict(MAJORITY)
AFTERMATH_MS = 6000
"""How long the load continues after the last event."""


class Geography(NamedTuple):
    created: tuple[dict[str, int], ...] = (GLOBAL, GLOBAL)
    """The regions of each of the workload's tables."""
    moved: tuple[dict[str, int], ...] = (GLOBAL, GLOBAL)
    destroyed: str = ""
    """A region that all moved tables survive."""


def list_connect_options(simulation: Simulation, machine: str) -> dict[str, Any]:
    """Return the arguments of `connect` for a client on this machine."""
    regions = simulation.cluster.config.regions
    if not regions:
        return {"timeout_ms": 400}
    own = simulation.cluster.network.regions[machine]
    return {"timeout_ms": 1000, "regions": sorted(regions, key=lambda region: region != own)}


async def run_events(
    simulation: Simulation, db: Database, geography: Geography, counts: Counter[str]
) -> None:
    rng = simulation.world.rng("region events")
    for wait in (False, True):
        for table, before, after in zip(TABLES, geography.created, geography.moved, strict=True):
            await simulation.passing(rng.uniform(0, 1000))
            while before != after:
                with suppress(Unavailable):
                    await db.transactions.move_table(table, after, wait=wait)
                    counts["tables moved under load"] += wait
                    break
    if geography.destroyed:
        simulation.faults.stop()
        await simulation.passing(rng.uniform(0, 2000))
        RegionFaults(simulation.cluster).destroy(geography.destroyed)
        counts["regions destroyed under load"] += 1
    await simulation.passing(AFTERMATH_MS)
