"""`strong --cpu`: CPU time per item of each table kind, in three nodes and their client."""

import os
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import batched, product
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, NamedTuple

from rich.table import Table

from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.concurrency import raise_first_error
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.measure import LatencyStats, closed_loop
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_client import connect

KEYS, BATCH_ITEMS = 4000, 100
PLAIN = "lww"
KINDS = (PLAIN, "strong", "transactional")
OPERATIONS = {
    "get": (1, 64),
    "put": (1, 64),
    "batch get": (BATCH_ITEMS, 4),
    "batch put": (BATCH_ITEMS, 2),
}
"""Items per call, and calls in flight."""


class CpuCost(NamedTuple):
    """CPU microseconds per item; `nodes_us` sums all nodes."""

    nodes_us: float
    client_us: float


async def measure_cpu(
    pids: Sequence[int], operate: Callable[[], Awaitable[LatencyStats]], items: int
) -> CpuCost:
    """Run `operate`, whose operations each cover `items` items, and measure its CPU cost."""
    nodes_s, client_s = read_cpu_s(pids), time.process_time()
    done = (await operate()).operations * items
    nodes_s, client_s = read_cpu_s(pids) - nodes_s, time.process_time() - client_s
    return CpuCost(nodes_s * 1e6 / done, client_s * 1e6 / done)


Costs = Mapping[tuple[str, str], Sequence[CpuCost]]
"""One cost per round, by operation and kind."""


async def measure(rounds: int, seconds: float, value_bytes: int, directory: Path | None) -> Costs:
    """Measure each operation on random keys of each kind. Raises CannotMeasure."""
    keys, random = [f"k{number}" for number in range(KEYS)], Random(0)

    def build_value() -> dict[str, bytes]:
        return {"v": os.urandom(value_bytes)}  # An unchanged transactional item is not written.

    async def call(table: Any, operation: str, chosen: Sequence[str]) -> None:
        if operation == "get":
            await table.get(chosen[0])
        elif operation == "put":
            await table.put(chosen[0], build_value())
        elif operation == "batch get":
            raise_first_error(await table.batch_get(chosen))
        else:
            raise_first_error(await table.batch_put([(key, build_value()) for key in chosen]))

    async def run(operation: str, kind: str) -> LatencyStats:
        table, (items, calls) = tables[kind], OPERATIONS[operation]
        workers = [lambda: call(table, operation, random.sample(keys, items))] * calls
        stats = await closed_loop(workers, seconds)
        if stats.errors or not stats.operations:
            raise CannotMeasure(f"a {kind} {operation} failed or never finished: {stats.errors}")
        return stats

    async with Cluster(directory) as cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        await db.transactions.create_table("items")
        handles = db.table("session"), db.strong("ledger"), db.transactions.table("items")
        tables = dict(zip(KINDS, handles, strict=True))
        for table, batch in product(handles, batched(keys, BATCH_ITEMS, strict=False)):
            await call(table, "batch put", batch)
        return await run_rounds(
            rounds,
            product(OPERATIONS, KINDS),
            lambda step: measure_cpu(cluster.pids, partial(run, *step), OPERATIONS[step[0]][0]),
            log=create_step_logger(),
            describe=", ".join,
        )


def summarize(costs: Costs) -> list[dict[str, Any]]:
    """Return the medians of the rounds' costs, and of their ratios to the plain table's."""
    return [
        {
            "operation": operation,
            "kind": kind,
            "nodes_us": median(cost.nodes_us for cost in rounds),
            "client_us": median(cost.client_us for cost in rounds),
            "ratio": median(
                sum(cost) / sum(plain)
                for cost, plain in zip(rounds, costs[operation, PLAIN], strict=True)
            ),
        }
        for (operation, kind), rounds in costs.items()
    ]


def build_table(rows: Sequence[Mapping[str, Any]]) -> Table:
    """Show the result of `summarize`."""
    figures = numeric_columns("nodes, µs", "client, µs", f"× {PLAIN}")
    table = Table("per item", "table", *figures, box=None)
    for row in rows:
        costs = f"{row['nodes_us']:.1f}", f"{row['client_us']:.1f}", f"{row['ratio']:.2f}"
        table.add_row(row["operation"], row["kind"], *costs)
    return table
