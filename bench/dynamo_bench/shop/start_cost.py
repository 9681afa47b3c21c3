"""Compare the CPU time and memory of an empty `dynamo-shop up` with those of a release."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from dynamo.limits import MIB
from dynamo_bench.harness.cluster import PYTHON
from dynamo_bench.harness.cpu import list_process_tree, read_cpu_s
from dynamo_bench.harness.memory import read_proportional_bytes, read_resident_bytes
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.releases import RELEASE, THIS, open_release
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.shop.process import ShopProcess

ROUNDS = 3
SETTLE_S = 3.0
"""Background work that follows the ready file, such as indexing, is part of the start."""


class StartCost(NamedTuple):
    """Sums over all processes."""

    cpu_s: float
    pss_mib: float
    """Each page is divided among the processes that share it, so this is the memory in use."""
    rss_mib: float
    """Counts a shared page once for each process."""


async def compare_starts(revision: str, directory: Path | None) -> dict[str, StartCost]:
    """Return the medians of alternating starts, by THIS and RELEASE. Raises CannotMeasure."""
    with open_release(revision, directory) as released:
        versions = {THIS: PYTHON, RELEASE: released}

        async def measure(version: str) -> StartCost:
            python = ("/usr/bin/env", "-u", "PYTHONDONTWRITEBYTECODE", *versions[version])
            async with ShopProcess(directory=directory, python=python) as shop:
                await asyncio.sleep(SETTLE_S)
                return read_cost(list_process_tree(shop.facts["pid"]))

        for version in versions:  # the first start compiles the bytecode
            await measure(version)
        costs = await run_rounds(ROUNDS, versions, measure, log=create_step_logger(), describe=str)
    return {name: StartCost(*map(median, zip(*costs[name], strict=True))) for name in versions}


def read_cost(pids: Sequence[int]) -> StartCost:
    """Raises CannotMeasure."""
    pss_bytes = sum(map(read_proportional_bytes, pids))
    rss_bytes = sum(map(read_resident_bytes, pids))
    return StartCost(read_cpu_s(pids), pss_bytes / MIB, rss_bytes / MIB)
