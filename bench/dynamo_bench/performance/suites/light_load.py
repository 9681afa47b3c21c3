"""`compare --release --light`: the nodes' CPU time at a fixed low rate, and without requests.

At saturation, one wake-up serves many requests, and timers hardly count. Here neither holds.

Each version has a cluster and a client process of its own. That process runs this module on the
version's libraries, so it may use only what the release has.
"""

import asyncio
import json
import os
import random
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from statistics import median
from typing import Any

import uvloop
from rich.table import Table

from dynamo_bench.harness.arrivals import open_loop
from dynamo_bench.harness.clients import Reply, serve
from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.harness.rounds import compute_median_ratios
from dynamo_client import RAW, connect

MODULE = "dynamo_bench.performance.suites.light_load"
KEYS, STRONG_KEYS = 2000, 400
RATES = {"500 requests a second": 500, "idle": 0}

create_cluster = partial(Cluster, nodes=4, preset="lan")


def summarize(ours: Sequence[Reply], theirs: Sequence[Reply]) -> dict[str, float]:
    """Return the median cores of this code and of the release, and the median ratio."""
    return {
        "cores": median(each["cores"] for each in ours),
        "release_cores": median(each["cores"] for each in theirs),
        "ratio": compute_median_ratios(ours, theirs)["cores"],
    }


def build_table(revision: str, rows: Mapping[str, Mapping[str, float]]) -> Table:
    """Show each case's result of `summarize`."""
    table = Table("cores of all nodes", *numeric_columns("this code", revision, "ratio"), box=None)
    for case, row in rows.items():
        cores = f"{row['cores']:.3f}", f"{row['release_cores']:.3f}"
        table.add_row(case, *cores, f"{row['ratio']:.2f}")
    return table


async def run(spec: dict[str, Any]) -> None:
    async with connect(spec["seeds"], codec=RAW, timeout_ms=5000) as db:
        plain, strong, value = (
            db.table("session"),
            db.strong("ledger"),
            os.urandom(spec["value_bytes"]),
        )

        async def call(number: int, *, is_put: bool = True) -> None:
            table, key = strong if number < STRONG_KEYS else plain, b"k%d" % number
            await (table.put(key, value) if is_put else table.get(key))

        async def call_at_random(_: float) -> None:
            await call(random.randrange(KEYS), is_put=random.random() < 0.5)

        async def measure(case: str, seconds: float) -> Reply:
            starts_s = (number / RATES[case] for number in range(int(RATES[case] * seconds)))
            began_s, before_s = time.monotonic(), read_cpu_s(spec["pids"])
            load = open_loop(call_at_random, starts_s, began_s, time.monotonic)
            await asyncio.gather(load, asyncio.sleep(seconds))
            return {"cores": (read_cpu_s(spec["pids"]) - before_s) / (time.monotonic() - began_s)}

        await for_each(range(KEYS), call, in_flight=16)
        await serve(measure)


if __name__ == "__main__":
    uvloop.run(run(json.loads(sys.argv[1])))
