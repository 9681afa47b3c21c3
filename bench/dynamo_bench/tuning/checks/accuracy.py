"""Compares the medians that `tune --trial` predicts with those after its advice is applied.

An application uses the real table throughout, and times its own requests. The two commands run as
a user would run them.
"""

import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from math import inf
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, NamedTuple

import numpy as np
import typer
from rich.table import Table

from dynamo_bench.harness import output
from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.shaped import shaped_cluster
from dynamo_bench.harness.options import Json, Seconds, parse_choices
from dynamo_bench.harness.scratch import run_interruptibly
from dynamo_bench.harness.workloads.actions import generate_actions
from dynamo_bench.harness.workloads.mixes import Mix, build_mix_profile
from dynamo_bench.tuning.sweep.network_faults import Matrix, build_shapings
from dynamo_bench.tuning.workloads.items import open_items
from dynamo_bench.tuning.workloads.load_client import LatencyRecorder, LoadClient
from dynamo_client import Database, DynamoError, connect

ERROR_MAX = 0.15
TABLE, KEYS, RATE = "cart", 100, 100.0
APPLICATION = Mix({"read": 0.6, "update": 0.4}, "zipfian", 400)
SETTLE_S = 1.0
LEAD_SHARE = 0.5
"""How long the application runs first, as a part of the trial, for the nodes to learn its keys."""


class Topology(NamedTuple):
    nodes: int
    delays_ms: Matrix
    """One way, between three zones. The client is in the first."""


TOPOLOGIES = {
    "loopback": Topology(3, [[0, 0, 0]] * 3),
    "zones": Topology(5, [[1, 2, 3], [2, 1, 2], [3, 2, 1]]),
    "far-zone": Topology(3, [[1, 3, 15], [3, 1, 15], [15, 15, 1]]),
    "far-zones": Topology(4, [[1, 6, 9], [6, 1, 12], [9, 12, 1]]),
}


class Median(NamedTuple):
    topology: str
    settings: str
    operation: str
    modelled_ms: float
    predicted_ms: float
    measured_ms: float

    @property
    def error(self) -> float:
        return self.predicted_ms / self.measured_ms - 1


def main(
    topologies: Annotated[str, typer.Option(help="Which to run.")] = ",".join(TOPOLOGIES),
    seconds: Seconds = 60,
    as_json: Json = False,
) -> None:
    """Exit with 1 if a predicted median is over 15 % off."""
    medians = [
        each
        for name in parse_choices(topologies, TOPOLOGIES, "--topologies")
        for each in run_interruptibly(_compare(name, seconds))
    ]
    figures = output.numeric_columns("model ms", "trial ms", "applied ms", "trial's error")
    table = Table("topology", "advice", "median", *figures)
    for each in medians:
        table.add_row(*each[:3], *(f"{ms:.2f}" for ms in each[3:]), f"{each.error:+.0%}")
    output.show_result(as_json, {"medians": [each._asdict() for each in medians]}, table)
    raise typer.Exit(0 if all(abs(each.error) <= ERROR_MAX for each in medians) else 1)


async def _compare(name: str, seconds: float) -> list[Median]:
    nodes, delays_ms = TOPOLOGIES[name]
    shapings = build_shapings(node_names(nodes), "none", delays_ms)
    tables = {TABLE: {"id": 1, "n": 3, "r": 3, "w": 1}}  # needs a change, whatever the latencies
    with TemporaryDirectory(prefix="dynamo-bench-") as directory:
        async with (
            shaped_cluster(Path(directory), shapings, tables, "fsync", "local") as cluster,
            connect(cluster.seeds, timeout_ms=10_000) as db,
            _run_application(db) as taken_ms,
        ):
            await asyncio.sleep(LEAD_SHARE * seconds)
            seeds = "--seeds", cluster.seeds
            options = "--table", TABLE, "--trial", "--seconds", str(seconds), "--json"
            advice: dict[str, Any] = json.loads(
                await _run("dynamo-bench", "tune", *seeds, *options)
            )
            program, *words = advice["command"].split()
            await _run(program, *seeds, *words)
            await asyncio.sleep(SETTLE_S)
            for samples in taken_ms.values():
                samples.clear()
            await asyncio.sleep(seconds / 2)
            proposed, settings = advice["proposed"], " ".join(words[3:6])
            return [
                Median(
                    name,
                    settings,
                    operation,
                    proposed["modelled"][f"{operation}_p50_ms"],
                    proposed[f"{operation}_p50_ms"],
                    median(samples),
                )
                for operation, samples in taken_ms.items()
            ]


@asynccontextmanager
async def _run_application(db: Database) -> AsyncIterator[Mapping[str, list[float]]]:
    """Yield the latencies of the reads and of the writes, which keep growing."""
    client = LoadClient(await open_items(db, TABLE, "siblings"), LatencyRecorder(inf, 0))
    profile = build_mix_profile(APPLICATION, KEYS)._replace(
        names=[(b"customer-%d" % at, b"") for at in range(KEYS)]
    )
    actions = generate_actions(profile, 1, 1, np.random.default_rng(2))
    taken_ms: dict[str, list[float]] = {"read": [], "write": []}

    async def operate(_: float) -> None:
        action, began_s = next(actions), time.monotonic()
        with suppress(DynamoError):
            await client.execute(action, began_s)
            samples = taken_ms["read" if action.kind == "read" else "write"]
            samples.append((time.monotonic() - began_s) * 1000)

    for at in range(KEYS):
        await client.fill(profile.action("update", at))
    offsets = arrivals(Random(2), RATE, inf)
    load = asyncio.create_task(open_loop(operate, offsets, time.monotonic(), time.monotonic))
    try:
        yield taken_ms
    finally:
        load.cancel()
        await asyncio.wait([load])


async def _run(program: str, *arguments: str) -> bytes:
    typer.echo(f"{time.strftime('%X')} {program} {' '.join(arguments)}", err=True)
    path = Path(sys.executable).with_name(program)
    process = await asyncio.create_subprocess_exec(path, *arguments, stdout=asyncio.subprocess.PIPE)
    printed, _ = await process.communicate()
    if process.returncode:
        raise CannotMeasure(f"{program} exited with {process.returncode}: {printed.decode()}")
    return printed


if __name__ == "__main__":
    typer.run(main)
