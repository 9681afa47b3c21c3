"""The CPU time of a shop without visitors."""

import asyncio
import time
from pathlib import Path

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.cpu import list_process_tree, read_cpu_s
from dynamo_bench.shop.process import ShopProcess

GOAL_PERCENT = 10
SETTLE_S = 30.0
"""Lets the work of the start end: indexing, backfills and the sample products' events."""


async def measure_idle_percent(seconds: float, directory: Path | None) -> float:
    """Return what all processes of `dynamo-shop up` use of one core. Raises CannotMeasure."""
    async with ShopProcess(directory=directory) as shop:
        await asyncio.sleep(SETTLE_S)
        pids = list_process_tree(shop.facts["pid"])
        if len(pids) < len(shop.names):
            raise CannotMeasure(f"found only {len(pids)} of the shop's processes")
        used_s, started_s = read_cpu_s(pids), time.monotonic()
        await asyncio.sleep(seconds)
        return 100 * (read_cpu_s(pids) - used_s) / (time.monotonic() - started_s)


def check_idle(percent: float) -> Verdict:
    claim = f"an idle shop uses under {GOAL_PERCENT}% of a core"
    because = f"{percent:.1f}% (all processes, including the store)"
    return Verdict(claim, percent < GOAL_PERCENT, because)
