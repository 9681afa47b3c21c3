"""`peers --rate`: latency and costs at a fixed rate of gets and puts, at two sizes. Linux only.

Each store and size runs alone on new servers, so that no background work overlaps another case.

With `--rate`, each store receives a steady load of half get requests and half put requests, on
random keys.

- p50, p99, p99.9: from each operation's scheduled start, so a stall counts in full
- server µs: CPU time of all servers per operation
- written per byte: the kernel's `write_bytes` per server, divided by the bytes of the values put
- disk reads: bytes per operation; above 0, the latencies include cold reads
- anon. MB: the most anonymous memory of any server
- failed: errors, and operations that took over a second
- cold gets: dynamo-kv only: up to 10 s of gets at a tenth of the rate, after a restart with its
  files out of the page cache
"""

import gc
import os
import time
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from itertools import batched
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import numpy as np
import psutil
from rich.table import Table

from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.memory import read_anonymous_bytes
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.performance.other_stores.adapter import (
    AdapterOptions,
    StoreAdapter,
    StoreUnavailable,
)
from dynamo_bench.performance.other_stores.comparison import ADAPTERS

SMALL_KEYS = 5000
PUT_SHARE = 0.5
LATE_S = 1.0
"""An operation that takes longer counts as failed, whatever the timeout of the store's client."""
FILL_KEYS, FILLS_IN_FLIGHT = 100, 8
COLD_RATE_SHARE, COLD_S_MAX = 0.1, 10.0
"""Cold gets are few, so that most of them find their pages on the disk."""


class SteadyPlan(NamedTuple):
    rate: float
    """Operations per second."""
    seconds: float
    keys: int
    value_bytes: int

    def list_sizes(self) -> list[int]:
        return sorted({min(SMALL_KEYS, self.keys), self.keys})


class SteadyResult(NamedTuple):
    """One store at one size. Latencies count from the scheduled start, and include failures."""

    store: str
    keys: int
    workload: str
    """`mixed`, or `cold gets` after a restart with an empty page cache."""
    operations: int
    failures: dict[str, int]
    p50_ms: float
    p99_ms: float
    p999_ms: float
    server_us: float | None = None
    """This and the next figures are None for servers that were not started here."""
    written_per_byte: float | None = None
    """Bytes written to disk per byte of value put, per server."""
    disk_read_bytes: float | None = None
    """Per operation, by all servers. Above 0, the latencies include cold reads."""
    anonymous_mb: float | None = None
    """The most in any server, sampled every second."""


async def measure_stores(
    stores: Mapping[str, tuple[str, AdapterOptions]], plan: SteadyPlan, log: Callable[[str], None]
) -> tuple[list[SteadyResult], dict[str, str]]:
    """Return the results, and why any store failed. `stores` has adapters by label."""
    results: list[SteadyResult] = []
    absent: dict[str, str] = {}
    for keys in plan.list_sizes():
        for label, (name, options) in stores.items():
            if label in absent:
                continue
            log(f"{label} with {keys:,} keys")
            try:
                async for result in _measure_case(name, options, plan._replace(keys=keys)):
                    results.append(result._replace(store=label))
            except (StoreUnavailable, CannotMeasure) as error:
                absent[label] = str(error)
            except Exception as error:  # each client library has its own error types
                absent[label] = f"failed: {type(error).__name__}: {error}"
    return results, absent


def build_table(results: Sequence[SteadyResult], plan: SteadyPlan) -> Table:
    """Show each result, and after a store's largest size its ratios to the smallest."""
    columns = "keys", "p50 ms", "p99 ms", "p99.9 ms", "server µs", "written per byte"
    table = Table(
        "store",
        *numeric_columns(*columns, "disk reads B/op", "anon. MB", "failed"),
        title=f"{plan.rate:,g} operations/s, half puts, {plan.value_bytes:,} bytes",
        box=None,
    )
    for store in dict.fromkeys(result.store for result in results):
        own = [result for result in results if result.store == store]
        mixed = [result for result in own if result.workload == "mixed"]
        for result in own:
            label = store if result in mixed else f"{store}, {result.workload}"
            usage = result.written_per_byte, result.disk_read_bytes, result.anonymous_mb
            figures = map(_format, (*_list_costs(result), *usage))
            table.add_row(label, f"{result.keys:,}", *figures, str(sum(result.failures.values())))
        if len(mixed) == 2:
            pairs = zip(*map(_list_costs, mixed), strict=True)
            ratios = (f"{large / small:.2f} ×" if small and large else "" for small, large in pairs)
            table.add_row(f"{store}, large to small", "", *ratios)
    return table


async def _measure_case(
    name: str, options: AdapterOptions, plan: SteadyPlan
) -> AsyncIterator[SteadyResult]:
    async with AsyncExitStack() as stack:
        scratch = stack.enter_context(TemporaryDirectory(dir=options.directory))
        store = await ADAPTERS[name](stack, options._replace(directory=Path(scratch)))
        await _fill(store, plan)
        yield await _run_load(store, plan, PUT_SHARE)
        if store.restart_cold is not None and plan.keys > SMALL_KEYS:
            store = store._replace(pids=await store.restart_cold())
            seconds = min(plan.seconds, COLD_S_MAX)
            cold = plan._replace(rate=plan.rate * COLD_RATE_SHARE, seconds=seconds)
            yield (await _run_load(store, cold, 0.0))._replace(workload="cold gets")


async def _fill(store: StoreAdapter, plan: SteadyPlan) -> None:
    value = os.urandom(plan.value_bytes)

    async def write(numbers: Sequence[int]) -> None:
        keys = [b"u%d" % number for number in numbers]
        if store.batching is None:
            await for_each(keys, lambda key: store.put(key, value), in_flight=FILLS_IN_FLIGHT)
        else:
            await store.batching.put(keys, value)

    await for_each(
        batched(range(plan.keys), FILL_KEYS, strict=False), write, in_flight=FILLS_IN_FLIGHT
    )


async def _run_load(store: StoreAdapter, plan: SteadyPlan, put_share: float) -> SteadyResult:
    rng, value, latencies = Random(0), os.urandom(plan.value_bytes), array("d")
    failures: Counter[str] = Counter()
    puts, peak_bytes, sampled_s = 0, 0, 0.0

    async def operate(start_s: float) -> None:
        nonlocal puts, peak_bytes, sampled_s
        key, is_put = b"u%d" % rng.randrange(plan.keys), rng.random() < put_share
        puts += is_put
        try:
            await (store.put(key, value) if is_put else store.get(key))
        except Exception as error:  # each client library has its own error types
            failures[type(error).__name__] += 1
        else:
            if time.monotonic() - start_s > LATE_S:
                failures["late"] += 1
        latencies.append(max(0.0, time.monotonic() - start_s))
        if start_s > sampled_s + 1:
            sampled_s = start_s
            peak_bytes = max([peak_bytes, *map(read_anonymous_bytes, store.pids)])

    before = _read_usage(store.pids)
    gc.freeze()  # the client's full collections would count as the store's latency
    try:
        schedule = arrivals(Random(1), plan.rate, plan.seconds)
        await open_loop(operate, schedule, time.monotonic(), time.monotonic)
    finally:
        gc.unfreeze()
    if not (count := len(latencies)):
        raise CannotMeasure("no operation was due; raise --rate or --seconds")
    p50_ms, p99_ms, p999_ms = (np.quantile(latencies, (0.5, 0.99, 0.999)) * 1e3).round(2).tolist()
    result = SteadyResult("", plan.keys, "mixed", count, dict(failures), p50_ms, p99_ms, p999_ms)
    if not store.pids:
        return result
    cpu_s, written, read = np.subtract(_read_usage(store.pids), before).tolist()
    stored = puts * plan.value_bytes * len(store.pids)
    return result._replace(
        server_us=round(cpu_s / count * 1e6, 1),
        written_per_byte=round(written / stored, 2) if stored else None,
        disk_read_bytes=round(read / count, 1),
        anonymous_mb=round(peak_bytes / 1e6, 1),
    )


def _read_usage(pids: Sequence[int]) -> tuple[float, int, int]:
    """Return the processes' CPU seconds, and the bytes that they wrote to and read from disks."""
    cpu_s = read_cpu_s(pids)
    counts = [psutil.Process(pid).io_counters() for pid in pids]
    return cpu_s, sum(each.write_bytes for each in counts), sum(each.read_bytes for each in counts)


def _list_costs(result: SteadyResult) -> tuple[float | None, ...]:
    return result.p50_ms, result.p99_ms, result.p999_ms, result.server_us


def _format(figure: float | None) -> str:
    return "" if figure is None else f"{figure:,.{1 if figure < 100 else 0}f}"
