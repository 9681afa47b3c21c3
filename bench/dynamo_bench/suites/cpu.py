"""Processor time per operation: what three nodes and their client spend on it.

    python -P -m dynamo_bench.suites.cpu

A rate says as much of whatever else a machine does as of the store. Processor time says less of it,
so that two versions can be told apart on a busy machine, run in turn.
"""

import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from statistics import median
from typing import NamedTuple

import uvloop

from dynamo_bench.baseline.load import Load
from dynamo_bench.baseline.targets import WORKLOADS
from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.measure import Figures
from dynamo_bench.suites.batches import BATCH_ITEMS, SINGLES_IN_FLIGHT, BatchLoad
from dynamo_client import RAW, connect

KEYS, VALUE_BYTES = 20_000, 1024
ROUNDS, SECONDS = 5, 2.0


class Spent(NamedTuple):
    """Processor microseconds per operation."""

    nodes_us: float
    """Of all nodes together."""
    client_us: float


async def spent(
    pids: Sequence[int], operate: Callable[[], Awaitable[Figures]], items: int
) -> Spent:
    """What the processes `pids` and this one spend on each item of operations of so many."""
    nodes_s, client_s = _processor_s(pids), time.process_time()
    done = (await operate()).operations * items
    nodes_s, client_s = _processor_s(pids) - nodes_s, time.process_time() - client_s
    return Spent(nodes_s * 1e6 / done, client_s * 1e6 / done)


async def measure(rounds: int = ROUNDS, seconds: float = SECONDS) -> dict[str, list[Spent]]:
    """One figure a round, by what was done."""
    found: dict[str, list[Spent]] = {}
    async with Cluster() as cluster, connect(cluster.seeds) as database:
        table = database.table("cart", codec=RAW)
        alone, together = Load(table, KEYS, VALUE_BYTES), BatchLoad(table, KEYS, VALUE_BYTES)
        await alone.fill()
        await together.fill()
        for _ in range(rounds):
            for what in WORKLOADS:
                one = partial(alone.measure, what, concurrency=SINGLES_IN_FLIGHT, seconds=seconds)
                many = partial(together.measure, what, seconds)
                singly = await spent(cluster.pids, one, 1)
                found.setdefault(what, []).append(singly)
                batched = await spent(cluster.pids, many, BATCH_ITEMS)
                found.setdefault(f"{what} in batches of {BATCH_ITEMS}", []).append(batched)
    return found


def _processor_s(pids: Sequence[int]) -> float:
    """By the clocks of other processes, named as clock_getcpuclockid(3) does."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


if __name__ == "__main__":
    for what, of in uvloop.run(measure()).items():
        nodes_us, client_us = (median(figures) for figures in zip(*of, strict=True))
        print(f"{what}: {nodes_us:.1f} us in all nodes, {client_us:.1f} us in the client")
