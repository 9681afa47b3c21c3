"""Measures whether removal keeps pace with short-lived keys (`large --churn`).

The new keys share a table with the permanent ones, and are scattered among them.
"""

import asyncio
import os
import time
from array import array
from collections import Counter, deque
from collections.abc import AsyncIterator
from enum import StrEnum
from itertools import batched, count
from pathlib import Path
from random import Random
from statistics import mean
from typing import Any, NamedTuple

from dynamo.due.index import EXPIRING_RECORD, EXPIRING_REGISTER
from dynamo.model.keys import is_register_key
from dynamo.repair.gc.due_times import find_record_due
from dynamo.storage.offline import read_store
from dynamo.storage.port import EngineOptions
from dynamo.strong.gc.due_times import find_acceptor_due
from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.measure import closed_loop, compute_stats
from dynamo_bench.harness.memory import read_anonymous_bytes
from dynamo_bench.harness.output import Check
from dynamo_bench.performance.suites.large.cluster import LargeCluster
from dynamo_client import RAW, DynamoError, OutcomeUnknown, StrongTable, Table, connect

LIFETIME_S = 5
TIMING = {"preset": "local", "tombstone_age_ms": 20_000}
PEAK_WRITERS = 64
PEAK_S = 20.0
SAMPLES = 90
PERIODS = 5
GROWTH_MAX = 1.05
"""The permanent keys take most of the disk, so a higher bound would admit steady growth."""
LAG_S_MAX = 60.0


class Churn(StrEnum):
    TTL = "ttl"
    DELETE = "delete"


class _Sample(NamedTuple):
    """Each figure is that of the worst node."""

    items: float
    table_mb: float
    memory_mb: float
    log_mb: float
    lag_s: float


_FIGURES = ("short-lived items and their tombstones", ""), ("table on disk", "MB"), ("memory", "MB")


class _Load:
    """Puts new keys. With `Churn.DELETE`, about every other request deletes an earlier one."""

    def __init__(self, cluster: LargeCluster, table: Table | StrongTable, churn: Churn) -> None:
        self._table, self._churn, dataset = table, churn, cluster.dataset
        self._keys = map(dataset.key, count(dataset.keys))
        self._value = os.urandom(dataset.value_bytes)
        self._live: deque[tuple[float, bytes, dict[str, Any]]] = deque()
        self.created = 0
        self.latencies_s = array("d")
        self.errors: Counter[str] = Counter()

    async def put_permanent(self) -> None:
        await self._table.put(next(self._keys), self._value)

    async def operate(self, start_s: float) -> None:
        is_delete = bool(self._live) and self._live[0][0] <= start_s
        try:
            if is_delete:
                _, key, options = self._live.popleft()
                await self._table.delete(key, **options)
            else:
                await self._create(next(self._keys), start_s)
        except DynamoError as error:
            self.errors[type(error).__name__] += 1
            if not (is_delete or isinstance(error, OutcomeUnknown)):
                self.created -= 1
        self.latencies_s.append(time.monotonic() - start_s)

    async def _create(self, key: bytes, start_s: float) -> None:
        self.created += 1
        if self._churn is Churn.TTL:
            await self._table.put(key, self._value, ttl=f"{LIFETIME_S}s")
            return
        written = await self._table.put(key, self._value)
        options = {"context": written} if isinstance(self._table, Table) else {}
        self._live.append((start_s + LIFETIME_S, key, options))


async def measure_churn(
    cluster: LargeCluster, churn: Churn, run_s: float, share: float
) -> AsyncIterator[Check]:
    await cluster.load(0, cluster.dataset.keys)
    samples: list[_Sample] = []
    async with connect(*cluster.nodes.seeds, codec=RAW) as database:
        load = _Load(cluster, cluster.open_table(database), churn)
        peak = await closed_loop([load.put_permanent] * PEAK_WRITERS, min(PEAK_S, run_s / 4))
        yield Check("peak rate of puts of new keys", peak.ops_per_s, "/s", "", True)
        began_s, offsets = time.monotonic(), arrivals(Random(1), peak.ops_per_s * share, run_s)
        async with asyncio.TaskGroup() as group:
            group.create_task(open_loop(load.operate, offsets, began_s, time.monotonic))
            for number in range(1, SAMPLES + 1):
                await asyncio.sleep(began_s + run_s * number / SAMPLES - time.monotonic())
                samples.append(await _sample(cluster, load))
        stats = compute_stats(load.latencies_s, time.monotonic() - began_s, load.errors)
    yield Check(f"requests, at {share:.0%} of that", stats.ops_per_s, "/s", "", True)
    yield Check("their p99", stats.p99_ms, "ms", "", True)
    yield Check(
        f"failed {dict(load.errors) or ''}".strip(), load.errors.total(), "", "0", not load.errors
    )
    yield Check("short-lived keys written", load.created, "", "", True)
    for check in _check_growth(samples):
        yield check
    yield _check_log(max(each.log_mb for each in samples))
    yield _check_lag("longest expiry lag reported", max(each.lag_s for each in samples))
    await asyncio.gather(*(node.kill() for node in cluster.members))
    ended_ms = time.time() * 1000
    found = [_inspect_store(node.directory, ended_ms) for node in cluster.members]
    yield Check("at the end: short-lived items in a store", max(n for n, _ in found), "", "", True)
    yield _check_lag("at the end: oldest expired value in a store", max(s for _, s in found))


async def _sample(cluster: LargeCluster, load: _Load) -> _Sample:
    metrics = await cluster.scrape()
    disks = [_measure_disk_bytes(node.directory) for node in cluster.members]
    return _Sample(
        items=load.created - min(each["dynamo_tombstones_removed_total"] for each in metrics),
        table_mb=max(table for table, _ in disks) / 1e6,
        log_mb=max(log for _, log in disks) / 1e6,
        memory_mb=max(read_anonymous_bytes(node.pid) for node in cluster.members) / 1e6,
        lag_s=max(each["dynamo_expiry_lag_seconds"] for each in metrics),
    )


def _measure_disk_bytes(directory: Path) -> tuple[int, int]:
    """Return the size of the table, and that of the log with all other files."""
    sizes: Counter[bool] = Counter()
    for path in directory.rglob("*"):
        try:
            sizes[path.suffix == ".mdb"] += path.stat().st_blocks * 512
        except FileNotFoundError:
            continue  # The node has just recycled a log segment.
    return sizes[True], sizes[False]


def _check_log(log_mb: float) -> Check:
    """The log grows by whole segments, up to its limit, the segment in use and a spare."""
    options = EngineOptions()
    bound_mb = (options.log_bytes_max + 2 * options.segment_bytes) / 1e6
    return Check("log on disk, at its peak", log_mb, "MB", f"≤ {bound_mb:.0f}", log_mb <= bound_mb)


def _check_growth(samples: list[_Sample]) -> list[Check]:
    """Return each figure's mean in each fifth of the run, and compare the last with the third."""
    checks, size = [], len(samples) // PERIODS
    for column, (name, unit) in enumerate(_FIGURES):
        values = [sample[column] for sample in samples]
        means = [mean(period) for period in batched(values, size, strict=False)]
        for number, value in enumerate(means, 1):
            checks.append(Check(f"{name}, fifth {number}", value, unit, "", True))
        ratio, bound = means[-1] / max(means[PERIODS // 2], 1), f"≤ {GROWTH_MAX}"
        checks.append(Check(f"{name}, last fifth to third", ratio, "×", bound, ratio <= GROWTH_MAX))
    return checks


def _check_lag(name: str, lag_s: float) -> Check:
    return Check(name, lag_s, "s", f"< {LAG_S_MAX:g}", lag_s < LAG_S_MAX)


def _inspect_store(directory: Path, now_ms: float) -> tuple[int, float]:
    """Count a stopped node's expiring and deleted items; also return the oldest expiry's age."""
    items, oldest_ms = 0, now_ms
    with read_store(str(directory)) as store:
        for key, data in store.records():
            if due := (find_acceptor_due if is_register_key(key) else find_record_due)(data):
                items += 1
                if due[0] in (EXPIRING_RECORD, EXPIRING_REGISTER):
                    oldest_ms = min(oldest_ms, due[1])
    return items, (now_ms - oldest_ms) / 1000
