"""`dynamo-bench sync --embedded --web-workers N`: several processes on one shared store.

With `--web-workers 4`, four processes open one shared store together. They run gets, puts and
simulated web pages. A page consists of a get, 2 ms of Python and a put. The report has the total
rate, the slowest worker's rate and the highest p99 of any worker. It also has the CPU time per
call, including the node's.
"""

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from rich.table import Table
from rich.text import Text

from dynamo_bench.harness import output
from dynamo_bench.harness.clients import ClientProcesses
from dynamo_bench.harness.cluster import PYTHON
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.releases import THIS, open_release
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.other_stores import shared_worker
from dynamo_bench.performance.other_stores.web_workers import WebPlan


def compare_shared(plan: WebPlan, release: str | None, parent: Path | None, as_json: bool) -> None:
    """Show this code's medians, and a release's if one is named. Raises CannotMeasure."""
    versions: dict[str, Sequence[str]] = {THIS: PYTHON}

    async def measure(version: str) -> dict[str, float]:
        with TemporaryDirectory(prefix="dynamo-bench-", dir=parent) as scratch:
            return await _measure(plan, versions[version], Path(scratch))

    with ExitStack() as stack:
        if release:
            versions[release] = stack.enter_context(open_release(release, parent))
        samples = asyncio.run(run_rounds(plan.rounds, versions, measure, log=create_step_logger()))
    results = {
        version: {figure: median(each[figure] for each in rounds) for figure in rounds[0]}
        for version, rounds in samples.items()
    }
    table = Table("", *output.numeric_columns(*results))
    for figure in results[THIS]:
        table.add_row(figure, *(f"{each[figure]:,.1f}" for each in results.values()))
    note = f"a page: a get, {shared_worker.PAGE_CPU_S * 1000:.0f} ms of Python and a put"
    output.show_result(as_json, {"results": results, "rounds": samples}, table, Text(note))


def read_node_pid(directory: Path) -> int:
    """Return the process that runs the store in this directory."""
    return int((directory / "up.lock").read_text())


async def _measure(plan: WebPlan, python: Sequence[str], scratch: Path) -> dict[str, float]:
    spec, module = {"directory": str(scratch / "data")}, shared_worker.__name__
    async with ClientProcesses(module, spec, plan.processes, scratch, python) as workers:
        opened = await workers.all(case="open")
        figures = {"import and open, ms": max(each["open_ms"] for each in opened)}
        await workers.all(case="load")
        pids = list({*workers.pids, read_node_pid(scratch / "data")})
        for case in "get", "put", "page":
            before_s = read_cpu_s(pids)
            replies = await workers.all(case=case, seconds=plan.seconds)
            cpu_us = (read_cpu_s(pids) - before_s) * 1e6
            figures |= {
                f"{case}s/s": sum(each["per_s"] for each in replies),
                f"{case}s/s, slowest worker": min(each["per_s"] for each in replies),
                f"{case} p99, slowest worker, ms": max(each["p99_ms"] for each in replies),
                f"{case} CPU, µs": cpu_us / sum(each["count"] for each in replies),
            }
        return figures
