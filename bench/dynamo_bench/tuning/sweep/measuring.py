"""One cell: a fresh cluster, shaped, under load, and watched for stale reads meanwhile."""

import asyncio
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import numpy as np

from dynamo.config import Durability
from dynamo.model.types import TableId
from dynamo_bench.chaos.network.shaped import Shaped, shaped_cluster
from dynamo_bench.chaos.schedule import named
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import both
from dynamo_bench.harness.result import Cell, Setup
from dynamo_bench.tuning.pbs.measured import store_at
from dynamo_bench.tuning.pbs.observer import Observer, Schedule, Seen
from dynamo_bench.tuning.pbs.store import Store, store_trials
from dynamo_bench.tuning.pbs.verify import curves
from dynamo_bench.tuning.sweep.grid import RUNG_S, RUNG_WARM_UP_S, VERSIONS, WARM_UP_S, Point
from dynamo_bench.tuning.sweep.network_faults import hurt_by, matrix_called, shapings, strike
from dynamo_bench.workloads.driver import Driver, Plan
from dynamo_bench.workloads.ladder import climbed
from dynamo_client import connect

TABLE = "load"
AGES_MS = (0, 2, 5, 10, 20, 50, 100, 200, 400)
WATCHED_PER_S = 25.0
"""Items written for the observer, and asked for at each age through each owner."""
SELDOM = 8
"""Where R + W > N no read should miss a write: so many times fewer are asked."""
FILL_IN_FLIGHT = 500
"""Many, for the zones are apart already when the items are written."""
TICK_S = 0.002
TRIALS = 100_000
FAR_MS = 5.0
"""Zones this far apart have the timing of `wan`."""


class Wanted(NamedTuple):
    """What is the same in all cells."""

    nodes: int
    load: Plan
    """Its workload is the point's."""
    sloppy: bool
    durability: Durability
    directory: Path | None
    """Where the nodes keep their data for as long as a cell takes."""


async def measured(point: Point, wanted: Wanted) -> Cell:
    """Raises CannotMeasure, BadDelays, DynamoError, OSError."""
    matrix = matrix_called(point.delays)
    is_far = max(map(max, matrix)) > FAR_MS
    timing = "wan" if is_far else "local"
    load = wanted.load._replace(workload=point.workload, table=TABLE, warm_up_s=WARM_UP_S)
    table = {"id": 1, "n": point.n, "r": point.r, "w": point.w, "sloppy": wanted.sloppy}
    nodes, cut = shapings(named(wanted.nodes), point.fault, matrix), point.fault == "zone-cut"
    with TemporaryDirectory(prefix="dynamo-bench-", dir=wanted.directory) as place:
        directory = Path(place)
        async with (
            shaped_cluster(
                directory, nodes, {TABLE: table}, wanted.durability, timing, can_be_cut=cut
            ) as shaped,
            Driver(shaped.seeds, load, directory) as driver,
        ):
            await driver.fill(FILL_IN_FLIGHT)
            async with connect(shaped.seeds) as database:
                ring = database.ring()
            schedule = _schedule(point, load.seconds)
            observer = Observer(TableId(1), point.n, ring, schedule, Random(load.seed))
            await strike(shaped, point.fault)
            setup = Setup(
                *(wanted.nodes, point.n, point.r, point.w, wanted.sloppy, wanted.durability),
                *(point.fault, Path(point.delays).stem),
            )
            cell, (seen, noted) = await both(
                driver.measure(setup), _watched(shaped, observer, point, schedule)
            )
            # Not meanwhile: to draw them takes a core for as long as a hundredth of the operations.
            model = noted and store_trials(noted, TRIALS, np.random.default_rng(1))
            curve = next(iter(curves(seen, model)), None)
            ladder = await climbed(partial(driver.rung, RUNG_WARM_UP_S, RUNG_S), is_far=is_far)
            most = max(rung.ops_per_s for rung in ladder)
            return cell._replace(curve=curve, capacity_per_s=most, ladder=ladder)


def _schedule(point: Point, seconds: float) -> Schedule:
    """One R and W."""
    one_in = 1 if point.r + point.w <= point.n else SELDOM
    quorums = {point.w: (point.r,)}
    return Schedule(WATCHED_PER_S, seconds, AGES_MS, quorums, one_in, VERSIONS, TICK_S)


async def _watched(
    shaped: Shaped, observer: Observer, point: Point, schedule: Schedule
) -> tuple[Seen, Store | None]:
    """How stale reads are, and what the nodes have noted meanwhile for a model of that."""
    hurt = hurt_by(point.fault, shaped.nodes.names)
    places = {name: place for name, place in shaped.places.items() if name not in hurt}
    await asyncio.sleep(WARM_UP_S)
    return await both(observer.observe(places), _noted(shaped, point, schedule.seconds, bool(hurt)))


async def _noted(shaped: Shaped, point: Point, seconds: float, is_hurt: bool) -> Store | None:
    """None: the model knows no dead nodes, or the nodes have noted too little."""
    if is_hurt:
        return None
    try:
        return await store_at(shaped.seeds, point.n, seconds)
    except CannotMeasure:
        return None
