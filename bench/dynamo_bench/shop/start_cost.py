"""Compare the CPU time and memory of an empty `dynamo-shop up` with those of a release."""

import asyncio
import re
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from dynamo_bench.harness.cluster import PYTHON, CannotMeasure
from dynamo_bench.harness.cpu import list_process_tree, read_cpu_s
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
    try:
        text = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
    except OSError as error:
        raise CannotMeasure(f"cannot read {error.filename}; this needs Linux") from None
    pss, rss = (sum(map(int, re.findall(rf"\n{name}: +(\d+)", text))) for name in ("Pss", "Rss"))
    return StartCost(read_cpu_s(pids), pss / 1024, rss / 1024)
