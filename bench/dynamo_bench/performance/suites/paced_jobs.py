"""Times background jobs on idle nodes, and beside a tenth of the peak load (`behind --job`).

The load has a table of its own. Its p99 during a job is compared with its p99 just before.
A job's time includes its fixed waits, so give it work for several seconds.
"""

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from itertools import batched, count
from pathlib import Path
from subprocess import DEVNULL, PIPE
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from dynamo.toolkit.process.child import python_command
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.load import Load, Workload
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import STRICT, NodeGroup
from dynamo_bench.harness.output import Check
from dynamo_bench.performance.suites import catch_up
from dynamo_bench.performance.suites.catch_up import LAGGING_NODE, NAMES, CatchUpPlan
from dynamo_bench.performance.suites.strong_catch_up import (
    BATCH_KEYS,
    BATCH_TIMEOUT_MS,
    BATCHES_IN_FLIGHT,
    REPAIRED,
)
from dynamo_client import Database, Index, backups, connect

PEAK_SHARE, PEAK_IN_FLIGHT = 0.1, 64
PEAK_S, REFERENCE_S = 3.0, 5.0
TIME_RATIO_MAX = P99_RATIO_MAX = 3.0
SCRAPE_S_MIN, SCRAPE_S_MAX = 0.1, 1.25
TABLE = "background"


class Job(StrEnum):
    NEW_INDEX = "new-index"
    REBUILT_INDEX = "rebuilt-index"
    REBUILT_NODE = "rebuilt-node"
    CATCH_UP = "catch-up"
    STRONG_CATCH_UP = "strong-catch-up"
    BACKUP = "backup"
    EXPORT = "export"
    ALL = "all"

    def expand(self) -> list[Job]:
        """Return the jobs that this option selects."""
        return [*KEYS] if self is Job.ALL else [self]


KEYS = {
    Job.NEW_INDEX: 5_000,
    Job.REBUILT_INDEX: 5_000,
    Job.REBUILT_NODE: 100_000,
    Job.CATCH_UP: 50_000,
    Job.STRONG_CATCH_UP: 20_000,
    Job.BACKUP: 100_000,
    Job.EXPORT: 100_000,
}
"""The default sizes, which give each job work for several seconds."""


class JobResult(NamedTuple):
    idle_s: float
    loaded_s: float
    before: LatencyStats
    during: LatencyStats

    def as_json(self) -> dict[str, object]:
        return {
            "idle_s": round(self.idle_s, 2),
            "loaded_s": round(self.loaded_s, 2),
            "before": self.before.as_json(),
            "meanwhile": self.during.as_json(),
        }


def build_checks(result: JobResult) -> list[Check]:
    ceilings = (
        ("time under load to idle", result.loaded_s / result.idle_s, "×", TIME_RATIO_MAX),
        (
            "p99 meanwhile to before",
            result.during.p99_ms / result.before.p99_ms,
            "×",
            P99_RATIO_MAX,
        ),
        ("operations that failed meanwhile", sum(result.during.errors.values()), "", 0),
    )
    return [Check(name, n, unit, f"≤ {most:g}", n <= most) for name, n, unit, most in ceilings]


def summarize(
    results: Mapping[Job, JobResult],
) -> tuple[list[Check], dict[str, object], dict[str, LatencyStats]]:
    """Return the checks, the JSON document and the latencies. Several jobs are listed by name."""
    checks: list[Check] = []
    stats: dict[str, LatencyStats] = {}
    for job, result in results.items():
        prefix = f"{job}: " if len(results) > 1 else ""
        checks += [each._replace(name=prefix + each.name) for each in build_checks(result)]
        stats |= {f"{prefix}before": result.before, f"{prefix}meanwhile": result.during}
    jobs = {str(job): result.as_json() for job, result in results.items()}
    document = {"jobs": jobs} if len(jobs) > 1 else next(iter(jobs.values()))
    return checks, {**document, "checks": [check._asdict() for check in checks]}, stats


async def measure_each(
    directory: Path, keys: Mapping[Job, int], workload: Workload, plan: CatchUpPlan, log: Log
) -> dict[Job, JobResult]:
    """Measure each job on a new cluster. Raises CannotMeasure."""
    results = {}
    for job, items in keys.items():
        with TemporaryDirectory(dir=directory) as own:
            results[job] = await measure(Path(own), job, workload, plan._replace(keys=items), log)
    return results


async def measure(
    directory: Path, job: Job, workload: Workload, plan: CatchUpPlan, log: Log
) -> JobResult:
    """Run a job twice, on `plan.keys` items. Raises CannotMeasure."""
    port = free_base_port()
    async with (
        NodeGroup(directory, assign_addresses(NAMES, port, port), {}) as nodes,
        connect(*nodes.seeds, timeout_ms=10_000) as db,
    ):
        load, work = (
            Load(db.table(STRICT), plan.base_keys, plan.value_bytes),
            _Work(nodes, db, plan, directory),
        )
        await load.fill()
        peak = await load.measure(workload, concurrency=PEAK_IN_FLIGHT, seconds=PEAK_S)
        plan, operate = plan._replace(rate=PEAK_SHARE * peak.ops_per_s), load.worker(workload)
        log(f"{job} of {plan.keys:,} items, without load")
        await work.create_table(job)
        idle_s = await _time(await work.prepare(job))
        log(f"the same beside {plan.rate:,.0f} operations per second")
        gc.freeze()  # A full collection here would stall the load for longer than any job does.
        before = await catch_up.run_open_loop(operate, plan, REFERENCE_S)
        if not before.operations:
            raise CannotMeasure(f"no operation of the load succeeded: {before.errors}")
        run = await work.prepare(job)
        loaded_s, during = await catch_up.wait_under_load(_time(run), operate, plan)
    return JobResult(idle_s, loaded_s, before, during)


async def _time(run: Callable[[], Awaitable[object]]) -> float:
    began_s, limit_s = time.monotonic(), catch_up.SYNC_TIMEOUT_S
    try:
        await asyncio.wait_for(run(), limit_s)
    except TimeoutError:
        raise CannotMeasure(f"the job did not end within {limit_s:.0f} s; lower --keys") from None
    return time.monotonic() - began_s


async def _poll(is_done: Callable[[], Awaitable[bool]]) -> None:
    began_s = time.monotonic()
    while not await is_done():
        backoff_s = (time.monotonic() - began_s) * catch_up.POLL_BACKOFF
        await asyncio.sleep(max(catch_up.POLL_S, backoff_s))


class _Work:
    """Gives the nodes a job."""

    def __init__(self, nodes: NodeGroup, db: Database, plan: CatchUpPlan, directory: Path) -> None:
        self._seeds, self._directory = ",".join(nodes.seeds), directory
        self._db, self._plan, self._numbers = db, plan, count()
        self._lagging = nodes.by_name[LAGGING_NODE]

    async def create_table(self, job: Job) -> None:
        db = self._db
        if job in (Job.NEW_INDEX, Job.REBUILT_INDEX):
            indexes = [Index("by-id", "id")] if job is Job.REBUILT_INDEX else []
            await db.transactions.create_table(TABLE, indexes=indexes)
            await self._write(db.transactions.table(TABLE).batch_put)
        elif job is Job.STRONG_CATCH_UP:
            await db.create_table(TABLE, conflict_rule="strong")
        else:
            await db.create_table(TABLE, conflict_rule="lww")
            if job is not Job.CATCH_UP:
                await self._write(db.table(TABLE).batch_put)

    async def prepare(self, job: Job) -> Callable[[], Awaitable[object]]:
        """Return the part that is timed, which ends with the job."""
        db, node = self._db, self._lagging
        if job is Job.NEW_INDEX:
            index = Index(f"by-id-{next(self._numbers)}", "id")
            return partial(db.transactions.create_index, TABLE, index)
        if job is Job.REBUILT_INDEX:
            return partial(backups.mark_restored, db)
        target = self._directory / f"{job}-{next(self._numbers)}"
        if job is Job.BACKUP:
            return partial(self._run_command, "backup", "create", str(target))
        if job is Job.EXPORT:
            return partial(self._run_command, "export", TABLE, f"{target}.jsonl")
        await node.stop()
        if job is Job.REBUILT_NODE:
            node.wipe()
            await node.start()
            return partial(_poll, node.is_healthy)
        table = db.strong(TABLE) if job is Job.STRONG_CATCH_UP else db.table(TABLE)
        await self._write(table.batch_put)
        await node.start()
        return self._wait_until_repaired

    async def _run_command(self, *arguments: str) -> None:
        """Run `dynamo` at the lowest CPU priority, as if it were on another machine."""
        command = (
            "nice",
            "-n19",
            *python_command("dynamo_client.cli"),
            "--seeds",
            self._seeds,
            *arguments,
        )
        process = await asyncio.create_subprocess_exec(*command, stdout=DEVNULL, stderr=PIPE)
        try:
            _, errors = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        if process.returncode:
            raise CannotMeasure(f"dynamo {arguments[0]} failed: {errors.decode().strip()}")

    async def _wait_until_repaired(self) -> None:
        """A scrape holds the node's event loop for longer than a job's step, so scrape rarely:
        after half of the time that the remaining items would take at the latest rate."""
        left, pause_s = float(self._plan.keys), SCRAPE_S_MAX
        while left > 0:
            await asyncio.sleep(pause_s)
            repaired = (await self._lagging.metrics()).get(REPAIRED, 0)
            before, left = left, self._plan.keys - repaired
            half_s = pause_s * left / (before - left) / 2 if left < before else catch_up.POLL_S
            pause_s = min(max(half_s, SCRAPE_S_MIN), SCRAPE_S_MAX)

    async def _write(self, batch_put: Callable[..., Awaitable[Sequence[Any]]]) -> None:
        value = b"v" * self._plan.value_bytes

        async def write_batch(batch: Sequence[int]) -> None:
            ids = [str(next(self._numbers)) for _ in batch]
            writes = [(id, {"id": id, "value": value}) for id in ids]
            raise_first_error(await batch_put(writes, timeout_ms=BATCH_TIMEOUT_MS))

        batches = batched(range(self._plan.keys), BATCH_KEYS, strict=False)
        await for_each(batches, write_batch, in_flight=BATCHES_IN_FLIGHT)
