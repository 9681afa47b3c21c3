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
from dynamo_bench.harness.measure import Figures
from dynamo_bench.paper.clusters import middle
from dynamo_bench.paper.document import Column, Found, Table, Value
from dynamo_bench.paper.plan import Plan
from dynamo_bench.suites.catch_up import CaughtUp, filled, under_load
from dynamo_bench.suites.catch_up import CatchUpPlan

KEYS, VALUE_BYTES, RATE = 20_000, 512, 300.0
VARIANTS = {"with the governor": {}, "without it": {"background_share_min": 1}}


class Return(NamedTuple):
    calm: Figures
    caught_up: CaughtUp
    meanwhile: Figures


async def background(plan: Plan, directory: Path) -> Found:
    """Measure both variants alternately, each time on a fresh cluster."""
    machine = machine_facts()
    results: dict[str, list[Return]] = {variant: [] for variant in VARIANTS}
    catch_up_plan = CatchUpPlan(keys=KEYS, value_bytes=VALUE_BYTES, rate=RATE, calm_s=plan.seconds)
    for number in range(1, plan.rounds + 1):
        for variant, limits in VARIANTS.items():
            plan.tell(f"round {number}/{plan.rounds}, {variant}")
            scratch = Path(tempfile.mkdtemp(dir=directory))
            async with filled(scratch, catch_up_plan, limits) as (nodes, table, load):
                recovery = await under_load(nodes, table, load, catch_up_plan, plan.tell)
            results[variant].append(Return(*recovery))
            await asyncio.to_thread(shutil.rmtree, scratch)
    return Found(
        name="background",
        title="Background work with and without throttling",
        section="Section 6.5",
        paper="Background tasks get resources only while the latency of client requests allows it. "
        "The paper gives no figures.",
        how=f"Three local nodes, N = 3, R = W = 2, fsync, an open loop of {RATE:.0f} operations/s, "
        f"half of them puts. One node is killed, misses {KEYS:,} keys of {VALUE_BYTES} bytes, "
        f"restarts and catches up. Medians of {plan.rounds} recoveries per variant. "
        "Repair barely affects a load this light, so the throttle only prolongs it; "
        "`dynamo-bench behind` tests the throttle with a load spike.",
        tables=[table_of(results)],
        machine=machine,
        measured={
            variant: [
                {
                    "calm": each.calm.as_json(),
                    "meanwhile": each.meanwhile.as_json(),
                    "caught_up": each.caught_up._asdict(),
                }
                for each in recoveries
            ]
            for variant, recoveries in results.items()
        },
    )


def table_of(results: Mapping[str, Sequence[Return]]) -> Table:
    rows: list[list[Value]] = []
    for variant, recoveries in results.items():
        calm, meanwhile = [r.calm for r in recoveries], [r.meanwhile for r in recoveries]
        tails = middle(calm, "p99_ms"), middle(meanwhile, "p99_ms"), middle(meanwhile, "p999_ms")
        seconds = median(each.caught_up.seconds for each in recoveries)
        rows.append([variant, *tails, middle(meanwhile, "failed_share"), seconds])
    columns = [
        Column("background work"),
        Column("99th before, ms", ".1f"),
        Column("99th during, ms", ".1f"),
        Column("99.9th during, ms", ".1f"),
        Column("failed", ".2%"),
        Column("catch-up time, s", ".1f"),
    ]
    return Table("Client latency during repair", columns, rows)
