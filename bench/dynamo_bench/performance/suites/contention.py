"""`dynamo-bench strong --contenders N`: one blocking process against N, all on one item.

The clients use the default timeouts. Each measurement has a new item, so it includes the first
collisions, and ends by comparing a counter with the calls that succeeded.
"""

import asyncio
import json
import sys
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count, product
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from rich.table import Table

from dynamo_bench.harness import output
from dynamo_bench.harness.clients import ClientProcesses, Reply, serve
from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_client import Database, DynamoError, connect, sync

CASES = ("strong update", "lock", "transact", "transactional update", "sibling update")
STOCK = "stock"


class Row(NamedTuple):
    """Rates and their ratio are medians of the rounds; the rest covers all rounds."""

    case: str
    alone_per_s: float
    contended_per_s: float
    ratio: float
    slowest_ms: float
    failures: dict[str, int]


class _Sample(NamedTuple):
    calls_per_s: float
    slowest_ms: float
    failures: Counter[str]


async def measure(processes: int, rounds: int, seconds: float, directory: Path | None) -> list[Row]:
    """Raises CannotMeasure, also if an increment was lost or repeated."""
    keys = map(str, count())

    async def measure_step(step: tuple[str, int]) -> _Sample:
        (case, active), key, began_s = step, next(keys), time.monotonic()
        replies = await clients.all(case=case, key=key, active=active, seconds=seconds)
        took_s, calls = time.monotonic() - began_s, sum(reply["calls"] for reply in replies)
        failures = sum((Counter(reply["failures"]) for reply in replies), Counter[str]())
        stored = await _read_counter(db, case, key)
        if stored is not None and not calls <= stored <= calls + failures["OutcomeUnknown"]:
            raise CannotMeasure(f"{calls} calls of {case} succeeded, but the counter is {stored}")
        return _Sample(calls / took_s, max(reply["slowest_ms"] for reply in replies), failures)

    async with Cluster(directory) as cluster, connect(cluster.seeds, timeout_ms=10_000) as db:
        await db.transactions.create_table(STOCK)
        spec, steps = {"seeds": cluster.seeds}, product(CASES, (1, processes))
        async with ClientProcesses(__name__, spec, processes, cluster.data.parent) as clients:
            samples = await run_rounds(
                rounds,
                steps,
                measure_step,
                log=create_step_logger(),
                describe=lambda step: f"{step[0]}, {step[1]} at once",
            )
    return [_summarize(case, samples[case, 1], samples[case, processes]) for case in CASES]


def build_table(rows: list[Row], processes: int) -> Table:
    headers = "1 process/s", f"{processes} processes/s", "ratio", "slowest ms", "failed"
    table = Table("one item", *output.numeric_columns(*headers), box=None)
    for case, alone, contended, ratio, slowest_ms, failures in rows:
        figures = f"{alone:,.0f}", f"{contended:,.0f}", f"{ratio:.2f}", f"{slowest_ms:,.0f}"
        table.add_row(case, *figures, str(sum(failures.values())))
    return table


async def _read_counter(db: Database, case: str, key: str) -> int | None:
    """Return None for a case that has no exact counter."""
    if case == "strong update":
        return int((await db.strong("ledger").get(key)).get(0))
    if case in ("transact", "transactional update"):
        return int(await db.transactions.table(STOCK).get(key) or 0)
    return None


def _summarize(case: str, alone: list[_Sample], contended: list[_Sample]) -> Row:
    pairs = zip(alone, contended, strict=True)
    return Row(
        case,
        median(sample.calls_per_s for sample in alone),
        median(sample.calls_per_s for sample in contended),
        median(many.calls_per_s / max(one.calls_per_s, 1e-9) for one, many in pairs),
        max(sample.slowest_ms for sample in contended),
        dict(sum((sample.failures for sample in alone + contended), Counter[str]())),
    )


def _build_calls(db: sync.Client) -> dict[str, Callable[[str], object]]:
    ledger, stock = db.strong("ledger"), db.transactions.table(STOCK)
    cart = db.table("cart", merge=max)

    def add_one(number: Any) -> Any:
        return (number or 0) + 1

    def hold_lock(key: str) -> None:
        with ledger.lock(key):
            pass

    def transact(key: str) -> None:
        db.transact(lambda tx: tx.put(stock, key, add_one(tx.get(stock, key))))

    return {
        "strong update": lambda key: ledger.update(key, add_one),
        "lock": hold_lock,
        "transact": transact,
        "transactional update": lambda key: stock.update(key, add_one),
        "sibling update": lambda key: cart.update(key, add_one),
    }


def _repeat(call: Callable[[], object], seconds: float) -> Reply:
    calls, slowest_s, failures, end_s = 0, 0.0, Counter[str](), time.monotonic() + seconds
    while (began_s := time.monotonic()) < end_s:
        try:
            call()
            calls += 1
        except DynamoError as error:
            failures[type(error).__name__] += 1
        slowest_s = max(slowest_s, time.monotonic() - began_s)
    return {"calls": calls, "slowest_ms": 1000 * slowest_s, "failures": failures}


def _run_client(spec: dict[str, Any]) -> None:
    async def run(case: str, key: str, active: int, seconds: float) -> Reply:
        return _repeat(partial(calls[case], key), seconds if spec["process"] <= active else 0)

    with sync.Client(spec["seeds"]) as db:
        calls = _build_calls(db)
        for case, call in calls.items():  # connects, and imports what the calls need
            _repeat(partial(call, f"{case} {spec['process']}"), 0.001)
        asyncio.run(serve(run))


if __name__ == "__main__":
    _run_client(json.loads(sys.argv[1]))
