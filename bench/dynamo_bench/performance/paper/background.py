"""Client latency during repair, with and without the background throttle (section 6.5).

The throttle slows repair when client latency rises; `background_share_min: 1` disables it.
"""

import asyncio
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.paper.clusters import median_of
from dynamo_bench.performance.paper.document import Column, Experiment, Table, Value
from dynamo_bench.performance.paper.plan import ExperimentPlan
from dynamo_bench.performance.suites.catch_up import (
    CatchUpCost,
    CatchUpPlan,
    measure_under_load,
    open_filled_cluster,
)

KEYS, VALUE_BYTES, RATE = 20_000, 512, 300.0
VARIANTS = {"with the governor": {}, "without it": {"background_share_min": 1}}


class Recovery(NamedTuple):
    before: LatencyStats
    caught_up: CatchUpCost
    during: LatencyStats


async def background(plan: ExperimentPlan, directory: Path) -> Experiment:
    """Measure both variants alternately, each time on a fresh cluster."""
    machine = machine_facts()
    catch_up_plan = CatchUpPlan(keys=KEYS, value_bytes=VALUE_BYTES, rate=RATE, quiet_s=plan.seconds)

    async def measure(variant: str) -> Recovery:
        scratch, limits = Path(tempfile.mkdtemp(dir=directory)), VARIANTS[variant]
        async with open_filled_cluster(scratch, catch_up_plan, limits) as (nodes, table, load):
            recovery = await measure_under_load(nodes, table, load, catch_up_plan, plan.log)
        await asyncio.to_thread(shutil.rmtree, scratch)
        return Recovery(*recovery)

    results = await run_rounds(plan.rounds, VARIANTS, measure, log=plan.log)
    return Experiment(
        name="background",
        title="Background work with and without throttling",
        section="Section 6.5",
        paper=(
            "In the paper, a node throttles its background tasks: they get resources only while "
            "the latency of client requests stays acceptable. The paper gives no figures for this "
            "mechanism."
        ),
        how=(
            "Our figures, in the table below, come from three nodes on a single machine, with N = "
            "3 and R = W = 2. The nodes sync each write to disk before they acknowledge it. A "
            f"client starts {RATE:.0f} operations a second on a fixed schedule, and half of them "
            f"are put requests. We kill one node, write {KEYS:,} keys with values of {VALUE_BYTES} "
            "bytes while it is down, and restart it. We then measure the client's latency while "
            "background repair brings that node up to date. Each figure is the median of "
            f"{plan.rounds} such recoveries.\n\n"
            "dynamo-kv's throttle for background work is called the *governor*, and the table "
            "compares recoveries with and without it. `dynamo-bench behind` tests the governor "
            "under a spike of client load."
        ),
        tables=[build_table(results)],
        machine=machine,
        measured={
            variant: [
                {
                    "calm": each.before.as_json(),
                    "meanwhile": each.during.as_json(),
                    "caught_up": each.caught_up._asdict(),
                }
                for each in recoveries
            ]
            for variant, recoveries in results.items()
        },
    )


def build_table(results: Mapping[str, Sequence[Recovery]]) -> Table:
    rows: list[list[Value]] = []
    for variant, recoveries in results.items():
        before, during = [r.before for r in recoveries], [r.during for r in recoveries]
        tails = (
            median_of(before, "p99_ms"),
            median_of(during, "p99_ms"),
            median_of(during, "p999_ms"),
        )
        seconds = median(each.caught_up.seconds for each in recoveries)
        rows.append([variant, *tails, median_of(during, "failed_share"), seconds])
    columns = [
        Column("background work"),
        Column("99th before, ms", ".1f"),
        Column("99th during, ms", ".1f"),
        Column("99.9th during, ms", ".1f"),
        Column("failed", ".2%"),
        Column("catch-up time, s", ".1f"),
    ]
    return Table("Client latency during repair", columns, rows)
