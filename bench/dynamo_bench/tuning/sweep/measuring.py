"""Measures the latency, staleness and capacity of one sweep point on a fresh cluster.

To find the peak throughput, the sweep makes runs of 1 s, each with a fixed number of operations in
flight. From run to run, it raises that number from 64 towards 4,096, until the throughput stops
doubling.

To probe staleness, the sweep writes 25 items per second, three times each, and reads them through
every owner 0 to 400 ms later.
"""

import asyncio
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import numpy as np

from dynamo.config import Durability
from dynamo.model.types import TableId
from dynamo.toolkit.staleness.store import ClusterModel, simulate_cluster
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import run_both
from dynamo_bench.harness.ladder import search_capacity
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.shaped import ShapedCluster, shaped_cluster
from dynamo_bench.harness.result import BenchResult, ClusterSetup
from dynamo_bench.tuning.pbs.measured import observe_cluster
from dynamo_bench.tuning.pbs.observer import Observations, ProbeSchedule, StalenessObserver
from dynamo_bench.tuning.pbs.verify import build_curves
from dynamo_bench.tuning.sweep.grid import RUNG_S, RUNG_WARM_UP_S, VERSIONS, WARM_UP_S, SweepPoint
from dynamo_bench.tuning.sweep.network_faults import (
    build_shapings,
    inject_fault,
    load_matrix,
    unreachable_nodes,
)
from dynamo_bench.tuning.workloads.driver import LoadDriver, LoadPlan
from dynamo_client import connect

TABLE = "load"
AGES_MS = (0, 2, 5, 10, 20, 50, 100, 200, 400)
PROBES_PER_S = 25.0
"""Items written per second to probe staleness."""
OVERLAP_SAMPLE_EVERY = 8
"""With R + W > N and no write to fallback nodes, only one in this many probes is sent."""
FILL_IN_FLIGHT = 500
"""High, because inter-zone delays already apply during the fill."""
TICK_S = 0.002
TRIALS = 100_000
FAR_MS = 5.0
"""Larger delays select the `wan` timing preset."""


class SweepOptions(NamedTuple):
    """Settings shared by all points."""

    nodes: int
    load: LoadPlan
    """Each point overrides the workload."""
    sloppy: bool
    durability: Durability
    directory: Path | None


async def measure_point(point: SweepPoint, options: SweepOptions) -> BenchResult:
    """Raises CannotMeasure, BadDelays, DynamoError, OSError."""
    matrix = load_matrix(point.delays)
    is_wan = max(map(max, matrix)) > FAR_MS
    timing = "wan" if is_wan else "local"
    load = options.load._replace(workload=point.workload, table=TABLE, warm_up_s=WARM_UP_S)
    table = {"id": 1, "n": point.n, "r": point.r, "w": point.w, "sloppy": options.sloppy}
    nodes, cut = (
        build_shapings(node_names(options.nodes), point.fault, matrix),
        point.fault == "zone-cut",
    )
    with TemporaryDirectory(prefix="dynamo-bench-", dir=options.directory) as scratch:
        directory = Path(scratch)
        async with (
            shaped_cluster(
                directory, nodes, {TABLE: table}, options.durability, timing, use_proxy=cut
            ) as shaped,
            LoadDriver(shaped.seeds, load, directory) as driver,
        ):
            await driver.fill(FILL_IN_FLIGHT)
            async with connect(shaped.seeds) as database:
                ring = database.ring()
            schedule = _schedule(point, load.seconds, sloppy=options.sloppy)
            observer = StalenessObserver(TableId(1), point.n, ring, schedule, Random(load.seed))
            await inject_fault(shaped, point.fault)
            setup = ClusterSetup(
                nodes=options.nodes,
                n=point.n,
                r=point.r,
                w=point.w,
                sloppy=options.sloppy,
                durability=options.durability,
                fault=point.fault,
                delays=Path(point.delays).stem,
            )
            result, (observations, cluster_model) = await run_both(
                driver.measure(setup), _observe(shaped, observer, point, schedule)
            )
            # Simulate afterwards: the CPU time would distort the measured p99.
            model = cluster_model and simulate_cluster(
                cluster_model, TRIALS, np.random.default_rng(1)
            )
            curve = next(iter(build_curves(observations, model)), None)
            ladder = await search_capacity(
                partial(driver.load_step, RUNG_WARM_UP_S, RUNG_S), is_wan=is_wan
            )
            peak = max(load_step.ops_per_s for load_step in ladder)
            return result._replace(curve=curve, capacity_per_s=peak, ladder=ladder)


def _schedule(point: SweepPoint, seconds: float, *, sloppy: bool) -> ProbeSchedule:
    can_miss = point.r + point.w <= point.n or (sloppy and point.fault != "none")
    one_in = 1 if can_miss else OVERLAP_SAMPLE_EVERY
    quorums = {point.w: (point.r,)}
    return ProbeSchedule(PROBES_PER_S, seconds, AGES_MS, quorums, one_in, VERSIONS, TICK_S)


async def _observe(
    shaped: ShapedCluster, observer: StalenessObserver, point: SweepPoint, schedule: ProbeSchedule
) -> tuple[Observations, ClusterModel | None]:
    unreachable = unreachable_nodes(point.fault, shaped.nodes.names)
    listeners = {
        name: address for name, address in shaped.listeners.items() if name not in unreachable
    }
    await asyncio.sleep(WARM_UP_S)
    return await run_both(
        observer.observe(listeners),
        _model_cluster(shaped, point, schedule.seconds, bool(unreachable)),
    )


async def _model_cluster(
    shaped: ShapedCluster, point: SweepPoint, seconds: float, has_outage: bool
) -> ClusterModel | None:
    """Return None if nodes are unreachable (not modelled) or have too few samples."""
    if has_outage:
        return None
    try:
        return await observe_cluster(shaped.seeds, point.n, seconds)
    except CannotMeasure:
        return None
