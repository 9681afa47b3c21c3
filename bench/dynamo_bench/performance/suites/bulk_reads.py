"""`dynamo-bench recovery --bulk-reads`: the rates of an export and a full backup, against a scan's.

Four idle nodes hold one table, whose values are random hexadecimal text. The export and the backup
are the real commands, so their times include the start of a process.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterable, Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.suites.incremental_backups import (
    TABLE,
    TIMEOUT_MS,
    create_table,
    write_items,
)
from dynamo_client import Database, connect

NODES = 4
SCAN, EXPORT, BACKUP = "scan", "export", "backup"
RATIO_MIN = 0.5
SETTLE_S, COMMAND_TIMEOUT_S = 0.5, 3600.0
SETTLE_S_PER_KEY = 0.0002
"""After the loading, for the checkpoints."""


async def measure_bulk_reads(
    directory: Path | None, kinds: Sequence[str], keys: int, value_bytes: int, rounds: int
) -> tuple[dict[str, float], list[Check]]:
    """Return the medians over the rounds, and their checks. Each kind gets a cluster of its own."""
    figures, checks = dict[str, float](), []
    for kind in kinds:
        rates = await _measure_kind(directory, kind, keys, value_bytes, rounds)
        figures |= {f"{kind}_{job}_items_per_s": median(each) for job, each in rates.items()}
        for job in (EXPORT, BACKUP):
            ratio = median(own / scan for own, scan in zip(rates[job], rates[SCAN], strict=True))
            figures[f"{kind}_{job}_ratio"], label = ratio, f"{kind}, {job} to scan"
            checks.append(Check(label, ratio, "×", f"≥ {RATIO_MIN:g} ×", ratio >= RATIO_MIN))
    return figures, checks


async def _measure_kind(
    directory: Path | None, kind: str, keys: int, value_bytes: int, rounds: int
) -> dict[str, list[float]]:
    log = create_step_logger()
    async with (
        Cluster(directory, nodes=NODES) as cluster,
        connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db,
    ):
        operator = Operator(lambda: [cluster.seeds], COMMAND_TIMEOUT_S)

        async def measure_rate(job: str) -> float:
            with TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as path:
                started_s = time.perf_counter()
                items = await (_scan(db, kind) if job == SCAN else _copy(operator, job, path))
                seconds = time.perf_counter() - started_s
            if items < keys:
                raise CannotMeasure(f"the {job} found {items:,} of {keys:,} items")
            return keys / seconds

        log(f"{kind}: loading {keys:,} items")
        await create_table(db, kind)
        await write_items(db, kind, range(keys), lambda: os.urandom(value_bytes).hex()[::2])
        await asyncio.sleep(SETTLE_S_PER_KEY * keys)
        jobs = SCAN, EXPORT, BACKUP
        return await run_rounds(rounds, jobs, measure_rate, log=log, settle_s=SETTLE_S)


async def _scan(db: Database, kind: str) -> int:
    entries: AsyncIterable[object]
    if kind == "transactional":
        entries = db.transactions.table(TABLE).scan()
    else:
        entries = (db.strong if kind == "strong" else db.table)(TABLE).scan()
    items = 0
    async for _ in entries:
        items += 1
    return items


async def _copy(operator: Operator, job: str, path: str) -> int:
    """Export or back up to a new directory, and return the number of items."""
    arguments = ("export", TABLE) if job == EXPORT else ("backup", "create")
    try:
        return int((await operator.run(*arguments, f"{path}/{job}"))["items"])
    except CommandFailed as error:
        raise CannotMeasure(str(error)) from None
