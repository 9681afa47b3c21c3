"""The `dynamo-bench sync` command: the blocking client against the asyncio client.

Both use one cluster, in alternating rounds. The asyncio client runs on uvloop, with as many tasks
as the blocking client has threads. Each ratio is the median of the per-round ratios.
"""

import asyncio
import os
import time
from array import array
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Annotated, Any, NamedTuple

import typer
import uvloop
from rich.table import Table

from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import LatencyStats, closed_loop, compute_stats
from dynamo_bench.harness.options import Directory, Json, Release, Rounds, Seconds
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.other_stores.django_site.comparison import compare_django_sites
from dynamo_bench.performance.other_stores.embedded import compare_embedded
from dynamo_bench.performance.other_stores.shared import compare_shared
from dynamo_bench.performance.other_stores.web_workers import WebPlan, compare_web_workers
from dynamo_client import RAW, connect, sync

KEYS, VALUE_BYTES, TIMEOUT_MS = 4096, 1024, 10_000
REQUIRED_BY_THREADS = {1: 0.9, 16: 0.7}

Embedded = Annotated[
    bool,
    typer.Option(
        "--embedded",
        help="Compare the embedded store with sqlite3 and diskcache instead. "
        "With --web-workers, measure that many processes on a shared store.",
    ),
]
WebWorkers = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=256,
        help="Compare this many processes, each with one blocking call, with Redis instead.",
    ),
]
Secure = Annotated[
    bool, typer.Option("--secure", help="With --web-workers, use TLS and authorization.")
]
Django = Annotated[
    bool,
    typer.Option(
        "--django", help="With --web-workers, measure a Django site on gunicorn, and kill a node."
    ),
]
Compiled = Annotated[
    Path | None,
    typer.Option(
        metavar="DIR",
        resolve_path=True,
        help="With --web-workers, also measure this build of `make compiled`, such as .compiled/3.",
    ),
]


class Sample(NamedTuple):
    gets_per_s: float
    client_cpu_us: float
    """Per get, in all threads."""


class Row(NamedTuple):
    threads: int
    asyncio: Sample
    blocking: Sample
    ratio: float
    required: float


def sync_client(
    rounds: Rounds = 5,
    seconds: Seconds = 2,
    directory: Directory = None,
    as_json: Json = False,
    embedded: Embedded = False,
    web_workers: WebWorkers = None,
    secure: Secure = False,
    django: Django = False,
    release: Release = None,
    compiled: Compiled = None,
) -> None:
    """Compare the blocking client's gets with the asyncio client's, at 1 and 16 threads."""
    if embedded and (secure or django):
        raise typer.BadParameter("--embedded takes neither --secure nor --django")
    if release and not (embedded and web_workers):
        raise typer.BadParameter("--release needs --embedded and --web-workers")
    if secure and not web_workers:
        raise typer.BadParameter("--secure needs --web-workers")
    if django and not web_workers:
        raise typer.BadParameter("--django needs --web-workers")
    if compiled and (embedded or secure or django or not web_workers):
        raise typer.BadParameter("--compiled needs --web-workers without another mode")
    if compiled and not any(compiled.glob("dynamo/wire/frames.*.so")):
        raise typer.BadParameter(f"{compiled} holds no compiled build; run `make compiled`")
    if embedded and web_workers:
        compare_shared(WebPlan(web_workers, rounds, seconds, secure), release, directory, as_json)
        return
    if web_workers:
        plan = WebPlan(web_workers, rounds, seconds, secure)
        if django:
            compare_django_sites(plan, directory, as_json)
        else:
            compare_web_workers(plan, directory, as_json, compiled)
        return
    if embedded:
        compare_embedded(rounds, seconds, directory, as_json)
        return
    rows = uvloop.run(_compare(rounds, seconds, directory))
    cases = [
        row._asdict() | {"asyncio": row.asyncio._asdict(), "blocking": row.blocking._asdict()}
        for row in rows
    ]
    output.show_result(as_json, {"cases": cases}, _build_table(rows))


async def _compare(rounds: int, seconds: float, directory: Path | None) -> list[Row]:
    value = os.urandom(VALUE_BYTES)
    keys = [b"k%d" % number for number in range(KEYS)]
    rows = []
    async with Cluster(directory) as cluster, connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        table = db.table("cart", codec=RAW)
        await for_each(keys, lambda key: table.put(key, value, w=3), in_flight=64)
        with sync.connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as blocking_db:
            blocking_table = blocking_db.table("cart", codec=RAW)
            for threads, required in REQUIRED_BY_THREADS.items():
                shares = [keys[first::threads] for first in range(threads)]
                tasks = [_cycle_gets(table.get, share) for share in shares]
                workers = [_cycle_gets(blocking_table.get, share) for share in shares]
                pairs = await _measure_pairs(tasks, workers, rounds, seconds)
                rows.append(_summarize(threads, pairs, required))
    return rows


async def _measure_pairs(
    tasks: list[Callable[[], Any]], workers: list[Callable[[], Any]], rounds: int, seconds: float
) -> list[tuple[Sample, Sample]]:
    def measure(client: str) -> Awaitable[Sample]:
        if client == "asyncio":
            return _sample(closed_loop(tasks, seconds))
        return _sample(asyncio.to_thread(_run_threads, workers, seconds))

    samples = await run_rounds(
        rounds,
        ("asyncio", "blocking"),
        measure,
        log=create_step_logger(),
        describe=lambda client: f"{client}, {len(tasks)} in flight",
    )
    return list(zip(samples["asyncio"], samples["blocking"], strict=True))


def _cycle_gets(get: Callable[[bytes], Any], keys: list[bytes]) -> Callable[[], Any]:
    next_key = cycle(keys).__next__
    return lambda: get(next_key())


async def _sample(measurement: Awaitable[LatencyStats]) -> Sample:
    started_s = time.process_time()
    stats = await measurement
    if stats.errors or not stats.operations:
        raise CannotMeasure(f"{stats.operations} gets succeeded; failures: {stats.errors}")
    return Sample(stats.ops_per_s, (time.process_time() - started_s) * 1e6 / stats.operations)


def _run_threads(workers: list[Callable[[], Any]], seconds: float) -> LatencyStats:
    """The counterpart of `closed_loop`, with the same work per operation."""
    latencies, began = array("d"), time.perf_counter()
    with ThreadPoolExecutor(len(workers)) as pool:
        list(pool.map(partial(_work, began + seconds, latencies), workers))
    return compute_stats(latencies, time.perf_counter() - began, Counter())


def _work(until: float, latencies: array[float], operate: Callable[[], Any]) -> None:
    clock, record = time.perf_counter, latencies.append
    before = clock()
    while before < until:
        operate()
        now = clock()
        record(now - before)
        before = now


def _summarize(threads: int, pairs: list[tuple[Sample, Sample]], required: float) -> Row:
    reference, blocking = (
        Sample(*map(median, zip(*samples, strict=True))) for samples in zip(*pairs, strict=True)
    )
    ratio = median(second.gets_per_s / first.gets_per_s for first, second in pairs)
    return Row(threads, reference, blocking, ratio, required)


def _build_table(rows: list[Row]) -> Table:
    headers = ("threads", "asyncio/s", "CPU µs", "blocking/s", "CPU µs", "ratio")
    table = Table(*output.numeric_columns(*headers), "required", box=None)
    for row in rows:
        table.add_row(
            str(row.threads),
            *(f"{figure:,.0f}" for figure in (*row.asyncio, *row.blocking)),
            f"{row.ratio:.2f}",
            f"{row.required:g}: {'met' if row.ratio >= row.required else 'missed'}",
        )
    return table
