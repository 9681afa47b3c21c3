"""`dynamo-bench recovery`: the cost and the precision of point-in-time recovery.

One cluster takes puts with and without an archiver in turn. The archiver encrypts, and shares the
machine. It costs most at its start, while the nodes allocate memory and log segments.
"""

import asyncio
import os
import shutil
import time
from collections.abc import Awaitable, Sequence
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime, timedelta
from itertools import batched
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, NoReturn

import typer
import uvloop

from dynamo.encryption.key_file import create_key_file
from dynamo.toolkit.process.child import ChildProcess
from dynamo_bench.harness import output
from dynamo_bench.harness.archiver import find_latest, run_archiver
from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.load import Load
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.options import (
    Directory,
    Json,
    Rounds,
    Seconds,
    ValueBytes,
    parse_choices,
    refuse_options,
)
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.suites.bulk_reads import measure_bulk_reads
from dynamo_bench.performance.suites.incremental_backups import KINDS, measure_incremental
from dynamo_client import RAW, Database, backups, connect

LOAD_KEYS, IN_FLIGHT, BATCH_ITEMS = 20_000, 64, 100
TIMEOUT_MS, PATIENCE_S = 30_000, 120.0
TICK_S = 0.1
POINT_INTERVAL_S = 2.0
"""The archiver's."""
WATCH_S = 35.0
"""How long the lag is sampled under load: more than two commits of the archiver."""
RESTORES = 4
WITHOUT, WITH = "without the archiver", "with it"
BULK, CLOCK = "bulk", "clock"


def recovery(
    context: typer.Context,
    keys: Annotated[int, typer.Option(min=1, help="Items to load and restore.")] = 50_000,
    rounds: Rounds = 3,
    seconds: Seconds = 6.0,
    value_bytes: ValueBytes = 1024,
    directory: Directory = None,
    incremental: Annotated[
        bool,
        typer.Option(
            "--incremental",
            help="Instead, compare incremental backups with a full one, for each table kind.",
        ),
    ] = False,
    as_json: Json = False,
    bulk_reads: Annotated[
        str | None,
        typer.Option(
            metavar="KIND[,…]",
            help="Instead, compare the rates of `dynamo export` and a full backup with a scan's, "
            f"for these table kinds: {', '.join(KINDS)}.",
        ),
    ] = None,
) -> None:
    """Measure continuous backup: its lag and precision, puts with it, and the speed of restores.

    The restored items come from the log, not from a backup. Exits with 1 if a figure misses its
    limit, so run it on an idle machine.
    """
    if bulk_reads is not None:
        refuse_options(context, ("incremental", "seconds"), "does not apply to --bulk-reads")
        kinds = parse_choices(bulk_reads, KINDS, "--bulk-reads")
        measuring = measure_bulk_reads(directory, kinds, keys, value_bytes, rounds)
        _finish(*uvloop.run(measuring), as_json)
    if incremental:
        for name in ("rounds", "seconds"):
            if (source := context.get_parameter_source(name)) and source.name != "DEFAULT":
                raise typer.BadParameter(f"--{name} does not apply to --incremental; omit it")
        _finish(*uvloop.run(measure_incremental(directory, keys, value_bytes)), as_json)
    with TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as path:
        figures = uvloop.run(_Run(Path(path), value_bytes).measure(keys, rounds, seconds))
    checks = [
        _at_most("latest restorable time trails by", figures["lag_s"], 60),
        _at_most("restored state is early by", figures["early_s"], 10),
        _at_most("restored state is late by", figures["late_s"], 0),
        _at_least("puts with the archiver", figures["put_ratio"], 0.85),
        _at_least("cluster restore to bulk load", figures["cluster_restore_ratio"], 0.5),
        _at_least("table restore to bulk load", figures["table_restore_ratio"], 0.5),
    ]
    _finish(figures, checks, as_json)


def _finish(figures: dict[str, float], checks: list[Check], as_json: bool) -> NoReturn:
    holds = all(check.holds for check in checks)
    if as_json:
        output.show_result(as_json, {**figures, "holds": holds})
    else:
        out = output.create_console()
        output.show_checks(out, checks)
        output.show_facts(out, {name: round(value, 2) for name, value in figures.items()})
    raise typer.Exit(0 if holds else 1)


class _Run:
    def __init__(self, directory: Path, value_bytes: int) -> None:
        self._directory, self._value_bytes = directory, value_bytes
        self._location, self._key_file = directory / "backups", directory / "keys"
        self._log = create_step_logger()
        self._lags_s: list[float] = []

    async def measure(self, keys: int, rounds: int, seconds: float) -> dict[str, float]:
        create_key_file(self._key_file)
        async with Cluster(self._directory) as cluster, _connect(cluster) as db:
            figures = await self._compare_puts(cluster, db, rounds, seconds)
            self._log(f"loading {keys:,} items without the archiver")
            load_s = await self._load(db, keys)
        async with Cluster(self._directory) as cluster, _connect(cluster) as db:
            await db.create_table(CLOCK, conflict_rule="lww")
            async with self._run_archiver(cluster, db, self._location):
                self._log("loading them with the archiver")
                await self._load(db, keys)
                loaded = datetime.now(UTC) + timedelta(seconds=2 * POINT_INTERVAL_S)
                await db.table(CLOCK).put("now", str(time.time()).encode())
                await asyncio.sleep(2 * POINT_INTERVAL_S)
                watcher = asyncio.create_task(self._watch(db))
                try:
                    await _measure_puts(await self._fill(db), WATCH_S)
                finally:
                    watcher.cancel()
                ended = datetime.now(UTC)
            self._log("restoring")
            errors_s = await self._measure_errors(db, loaded + timedelta(seconds=1), ended)
            table_s = await _time(self._restore_table(db, BULK, "copy", loaded))
        async with Cluster(self._directory) as new, _connect(new) as db:
            restoring = backups.restore(db, self._location, at=loaded, key_file=self._key_file)
            cluster_s = await _time(restoring)
            if (found := len([each async for each in db.table(BULK).scan()])) != keys:
                raise CannotMeasure(f"{found:,} of {keys:,} items were restored")
        return {
            "lag_s": max(self._lags_s),
            "early_s": max(errors_s),
            "late_s": max(0.0, -min(errors_s)),
            **figures,
            "bulk_load_items_per_s": keys / load_s,
            "cluster_restore_ratio": load_s / cluster_s,
            "table_restore_ratio": load_s / table_s,
        }

    async def _load(self, db: Database, keys: int) -> float:
        await db.create_table(BULK)

        async def put_batch(numbers: Sequence[int]) -> None:
            writes = [(f"k{number}", os.urandom(self._value_bytes)) for number in numbers]
            raise_first_error(await db.table(BULK).batch_put(writes))

        batches = batched(range(keys), BATCH_ITEMS, strict=False)
        return await _time(for_each(batches, put_batch, in_flight=4))

    async def _watch(self, db: Database) -> None:
        """Keep writing the time, and sample the latest restorable time about once a second."""
        while True:
            latest = await find_latest(db, self._location)
            self._lags_s.append(time.time() - (latest.timestamp() if latest else 0))
            for _ in range(round(1 / TICK_S)):
                await db.table(CLOCK).put("now", str(time.time()).encode())
                await asyncio.sleep(TICK_S)

    def _run_archiver(
        self, cluster: Cluster, db: Database, location: Path
    ) -> AbstractAsyncContextManager[ChildProcess]:
        options = ("--key-file", str(self._key_file))
        return run_archiver(db, cluster.seeds, location, options, PATIENCE_S)

    async def _fill(self, db: Database) -> Load:
        load = Load(db.table("cart"), LOAD_KEYS, self._value_bytes)
        await load.fill()
        return load

    async def _compare_puts(
        self, cluster: Cluster, db: Database, rounds: int, seconds: float
    ) -> dict[str, float]:
        load, location = await self._fill(db), self._directory / "round"

        async def measure_rates(pids: list[int]) -> tuple[float, float]:
            # The archiver works a point behind, so it needs that long to become busy.
            await _measure_puts(load, 2 * POINT_INTERVAL_S)
            cpu_s = read_cpu_s(pids) + time.process_time()
            stats = await _measure_puts(load, seconds)
            cpu_s = read_cpu_s(pids) + time.process_time() - cpu_s
            return stats.ops_per_s, stats.operations / cpu_s

        async def measure(name: str) -> tuple[float, float]:
            if name == WITHOUT:
                return await measure_rates(cluster.pids)
            async with self._run_archiver(cluster, db, location) as archiver:
                rates = await measure_rates([*cluster.pids, archiver.pid])
            await backups.stop_continuous(db, location)
            await asyncio.to_thread(shutil.rmtree, location)
            return rates

        samples = await run_rounds(rounds, (WITHOUT, WITH), measure, log=self._log, settle_s=1.0)
        pairs = list(zip(*samples.values(), strict=True))
        return {
            "puts_per_s": median(plain[0] for plain, _ in pairs),
            "put_ratio": median(archived[0] / plain[0] for plain, archived in pairs),
            "put_cpu_ratio": median(archived[1] / plain[1] for plain, archived in pairs),
        }

    async def _measure_errors(self, db: Database, start: datetime, end: datetime) -> list[float]:
        """Return by how much the last write of some restores precedes the requested time."""
        rng, errors_s = Random(0), []
        for number in range(RESTORES):
            at = start + (end - start) * rng.random()
            await self._restore_table(db, CLOCK, f"clock{number}", at)
            (written,) = (await db.table(f"clock{number}").get("now")).values
            errors_s.append(at.timestamp() - float(written))
        return errors_s

    async def _restore_table(self, db: Database, table: str, name: str, at: datetime) -> None:
        await backups.restore_table(
            db, self._location, table, as_table=name, at=at, key_file=self._key_file
        )


def _connect(cluster: Cluster) -> Database:
    return connect(cluster.seeds, codec=RAW, timeout_ms=TIMEOUT_MS)


async def _measure_puts(load: Load, seconds: float) -> LatencyStats:
    stats = await load.measure("put", concurrency=IN_FLIGHT, seconds=seconds)
    if stats.errors or not stats.operations:
        raise CannotMeasure(f"puts failed: {dict(stats.errors)}; use an idle machine")
    return stats


async def _time(work: Awaitable[object]) -> float:
    started_s = time.perf_counter()
    await work
    return time.perf_counter() - started_s


def _at_most(name: str, seconds: float, limit: float) -> Check:
    return Check(name, seconds, "s", f"≤ {limit:g} s", seconds <= limit)


def _at_least(name: str, ratio: float, limit: float) -> Check:
    return Check(name, ratio, "×", f"≥ {limit:g} ×", ratio >= limit)
