"""What clients feel of repairs, with and without the governor (section 6.5).

    n3 dies · many keys are written · n3 is back, and copies them while clients go on by the clock

The governor lets background work take less of a node as soon as clients wait for longer. Without
it (`background_share_min: 1`) repairs take all that they can, whatever clients feel.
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
from dynamo_bench.suites.catch_up import Plan as Behind

KEYS, VALUE_BYTES, RATE = 20_000, 512, 300.0
WAYS = {"with the governor": {}, "without it": {"background_share_min": 1}}


class Return(NamedTuple):
    """One node that came back."""

    calm: Figures
    caught_up: CaughtUp
    meanwhile: Figures


async def background(plan: Plan, directory: Path) -> Found:
    """Both ways in turn, each time on a cluster of its own."""
    machine = machine_facts()
    found: dict[str, list[Return]] = {way: [] for way in WAYS}
    behind = Behind(keys=KEYS, value_bytes=VALUE_BYTES, rate=RATE, calm_s=plan.seconds)
    for number in range(1, plan.rounds + 1):
        for way, limits in WAYS.items():
            plan.tell(f"round {number}/{plan.rounds}, {way}")
            own = Path(tempfile.mkdtemp(dir=directory))
            async with filled(own, behind, limits) as (nodes, table, load):
                returned = await under_load(nodes, table, load, behind, plan.tell)
            found[way].append(Return(*returned))
            await asyncio.to_thread(shutil.rmtree, own)
    return Found(
        name="background",
        title="Background work with and without the governor",
        section="Section 6.5",
        paper="Background tasks get slices of a node only as far as the latencies of clients' "
        "requests allow. The paper has no figures for it.",
        how=f"Three nodes on this machine, N = 3, R = W = 2, fsync, {RATE:.0f} operations a second "
        f"by the clock, half of them puts. One node dies, {KEYS:,} keys of {VALUE_BYTES} bytes are "
        f"written, it returns and copies them. Medians of {plan.rounds} returns each way. "
        "So light a load hardly feels repairs, and the governor only makes them longer; "
        "`dynamo-bench behind` raises the load meanwhile, which is what it is for.",
        tables=[table_of(found)],
        machine=machine,
        measured={
            way: [
                {
                    "calm": each.calm.as_json(),
                    "meanwhile": each.meanwhile.as_json(),
                    "caught_up": each.caught_up._asdict(),
                }
                for each in returns
            ]
            for way, returns in found.items()
        },
    )


def table_of(found: Mapping[str, Sequence[Return]]) -> Table:
    """A line for each way."""
    rows: list[list[Value]] = []
    for way, returns in found.items():
        calm, meanwhile = [r.calm for r in returns], [r.meanwhile for r in returns]
        tails = middle(calm, "p99_ms"), middle(meanwhile, "p99_ms"), middle(meanwhile, "p999_ms")
        seconds = median(each.caught_up.seconds for each in returns)
        rows.append([way, *tails, middle(meanwhile, "failed_share"), seconds])
    columns = [
        Column("background work"),
        Column("99th before, ms", ".1f"),
        Column("99th meanwhile, ms", ".1f"),
        Column("99.9th meanwhile, ms", ".1f"),
        Column("failed", ".2%"),
        Column("equal again after, s", ".1f"),
    ]
    return Table("What clients feel of repairs", columns, rows)
