"""Measures the site on each store in alternating rounds, and then while a node is killed.

The site runs once on dynamo-kv's session and cache backends, and once on Django's own backends for
Redis, which do not wait for a replica.

Two simulated visitors per worker request pages without a pause. Every page reads the session and a
cached value of 1 KiB. Of the pages, 9 % also change the cart and a counter, and 1 % replace the
session. The first round creates the tables and fills the cache, and is reported separately.

In the last phase of the Django benchmark, one node gets SIGKILL, and the load continues for four
times `--seconds`. The run on Redis has no such phase, because Redis runs without Sentinel here, and
so cannot fail over. A page fails if it has an error status, the wrong product or the wrong cart
size. Visitors never retry, and any failed page makes the exit code 1.
"""

import asyncio
import sys
from contextlib import AsyncExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median

import typer
import uvloop
from rich.table import Table
from rich.text import Text

from dynamo.toolkit.process.child import ChildProcess, python_command, tie_to_parent
from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.measure import LatencyStats, closed_loop
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.other_stores.adapter import (
    HOST,
    INSTALL_HINT,
    TIMEOUT_S,
    wait_ready,
)
from dynamo_bench.performance.other_stores.django_site.visitor import Visitor
from dynamo_bench.performance.other_stores.web_worker import REDIS
from dynamo_bench.performance.other_stores.web_workers import WebPlan, start_stores

DYNAMO, KILLED = "dynamo-kv", "dynamo-kv, a node killed"
VISITORS_PER_WORKER = 2
ROUNDS_AFTER_KILL = 4


def compare_django_sites(plan: WebPlan, directory: Path | None, as_json: bool) -> None:
    """Show each case's medians and its failed pages. Exit with 1 if any page failed."""
    for module in ("django", "gunicorn"):
        if find_spec(module) is None:
            raise CannotMeasure(f"--django needs {module}: {INSTALL_HINT}")
    absent: dict[str, str] = {}
    samples, cases = uvloop.run(_measure(plan, directory, absent)), {}
    headers = "pages/s", "p50 ms", "p99 ms", "pages", "failed"
    table = Table("case", *output.numeric_columns(*headers), box=None)
    notes, ratio = list(absent.values()), None
    for case, rounds in samples.items():
        cases[case] = {
            "pages_per_s": round(median(each.ops_per_s for each in rounds)),
            "p50_ms": round(median(each.p50_ms for each in rounds), 1),
            "p99_ms": round(median(each.p99_ms for each in rounds), 1),
            "pages": sum(each.operations for each in rounds),
            "failed": sum(sum(each.errors.values()) for each in rounds),
        }
        table.add_row(case, *(f"{figure:,}" for figure in cases[case].values()))
    errors = [f"{case}: {at.errors}" for case in samples for at in samples[case] if at.errors]
    if not absent and not errors:
        pairs = zip(samples[DYNAMO], samples[REDIS], strict=True)
        ratio = median(ours.ops_per_s / theirs.ops_per_s for ours, theirs in pairs)
        notes.append(f"ratio to {REDIS}: {ratio:.2f}")
    document = plan._asdict() | {"cases": cases, "ratio": ratio, "errors": errors, "absent": absent}
    output.show_result(as_json, document, table, *map(Text, notes + errors))
    if errors:
        raise typer.Exit(1)


async def _measure(
    plan: WebPlan, directory: Path | None, absent: dict[str, str]
) -> dict[str, list[LatencyStats]]:
    async with AsyncExitStack() as stack:
        scratch, cluster, redis = await start_stores(stack, plan, directory, absent)
        urls = {DYNAMO: f"dynamo://{cluster.seeds}"}
        if redis:
            urls[REDIS] = f"redis://{redis.addresses[0]}"
        sites = {name: await _start_site(stack, url, plan, scratch) for name, url in urls.items()}

        async def measure(name: str, rounds: int = 1) -> LatencyStats:
            visits = [visitor.request_page for visitor in sites[name]]
            return await closed_loop(visits, rounds * plan.seconds)

        samples = {f"{name}, starting": [await measure(name)] for name in sites}
        samples |= await run_rounds(plan.rounds, sites, measure, log=create_step_logger())
        async with asyncio.TaskGroup() as group:
            load = group.create_task(measure(DYNAMO, 1 + ROUNDS_AFTER_KILL))
            await asyncio.sleep(plan.seconds)
            cluster.kill_first_node()
        return samples | {KILLED: [load.result()]}


async def _start_site(stack: AsyncExitStack, url: str, plan: WebPlan, cwd: Path) -> list[Visitor]:
    port = reserve_port()
    options = ["--workers", str(plan.processes), "--bind", f"{HOST}:{port}", "--preload"]
    options += ["--no-control-socket", "--log-level", "warning"]
    command = python_command("gunicorn", *options, f"{__package__}.application:create({url!r})")
    site = ChildProcess(tie_to_parent(command), cwd=cwd, on_stderr=partial(print, file=sys.stderr))
    stack.push_async_callback(site.stop, TIMEOUT_S)
    visitors = [Visitor(port, seed) for seed in range(VISITORS_PER_WORKER * plan.processes)]
    await wait_ready(partial(visitors[0].fetch, "/ready"), "gunicorn")
    return visitors
