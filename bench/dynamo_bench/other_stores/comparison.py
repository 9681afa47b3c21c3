"""Runs the same closed loop on each store in alternating rounds.

All stores get the same sequence of operations. A store that cannot be reached or filled is reported
and skipped.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from statistics import median
from typing import Any, NamedTuple

import numpy as np

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import LatencyStats, Operate, closed_loop
from dynamo_bench.other_stores import cassandra, dynamo_kv, dynamodb, etcd, redis
from dynamo_bench.other_stores.adapter import AdapterOptions, StoreAdapter, StoreUnavailable
from dynamo_bench.paper.clusters import median_of
from dynamo_bench.paper.document import Column, Table, Value
from dynamo_bench.workloads import Workload
from dynamo_bench.workloads.actions import generate_actions
from dynamo_bench.workloads.mixes import build_profile

ADAPTERS = {
    "dynamo-kv": dynamo_kv.open_store,
    "redis": redis.open_store,
    "etcd": etcd.open_store,
    "cassandra": cassandra.open_store,
    "dynamodb": dynamodb.open_store,
}


class StoreComparisonPlan(NamedTuple):
    rounds: int
    seconds: float
    keys: int
    value_bytes: int
    in_flight: int
    workloads: Sequence[Workload] = ("put", "get")
    settle_s: float = 1.0
    """Pause before each measurement, so that the previous store's background work can finish."""


class StoreSample(NamedTuple):
    stats: LatencyStats
    client_s: float
    """CPU time of this process, including the client library's threads."""

    @property
    def client_cores(self) -> float:
        """Client CPU utilization. Near 1, the Python client is the bottleneck."""
        return self.client_s / self.stats.seconds

    @property
    def client_us(self) -> float:
        """Client CPU time per operation, including failed ones."""
        done = self.stats.operations + sum(self.stats.errors.values())
        return 1e6 * self.client_s / max(done, 1)

    def as_json(self) -> dict[str, object]:
        cpu = {"client_cores": round(self.client_cores, 3), "client_us": round(self.client_us, 1)}
        return {**self.stats.as_json(), **cpu}


StoreResults = Mapping[str, Mapping[Workload, Sequence[StoreSample]]]
"""By store and workload, one per round."""


async def open_all(
    stack: AsyncExitStack,
    names: Sequence[str],
    options: AdapterOptions,
    plan: StoreComparisonPlan,
    log: Callable[[str], None],
) -> tuple[list[StoreAdapter], dict[str, str]]:
    """Open and fill the stores; return those that work and why the others do not."""
    peers, absent = [], {}
    for name in names:
        log(f"starting {name}")
        try:
            async with AsyncExitStack() as store_stack:
                peer = await ADAPTERS[name](store_stack, options)
                log(f"filling {peer.name}")
                await _fill(peer, plan)
                stack.push_async_exit(store_stack.pop_all())
                peers.append(peer)
        except (StoreUnavailable, CannotMeasure) as error:
            absent[name] = str(error)
        except Exception as error:  # each client library has its own error types
            absent[name] = f"failed to start: {type(error).__name__}: {error}"
    return peers, absent


async def compare(
    peers: Sequence[StoreAdapter], plan: StoreComparisonPlan, log: Callable[[str], None]
) -> StoreResults:
    results = {
        peer.name: {workload: list[StoreSample]() for workload in plan.workloads} for peer in peers
    }
    for number in range(1, plan.rounds + 1):
        for workload in plan.workloads:
            for peer in peers:
                log(f"round {number}/{plan.rounds}, {workload}, {peer.name}")
                workers = [_worker(peer, workload, plan, seed=number)] * plan.in_flight
                await asyncio.sleep(plan.settle_s)
                results[peer.name][workload].append(await _measure_round(workers, plan.seconds))
    return results


def results_table(results: StoreResults, plan: StoreComparisonPlan) -> Table:
    rows = [
        [workload, name, *_row(by_workload[workload])]
        for workload in plan.workloads
        for name, by_workload in results.items()
    ]
    columns = [
        Column("workload"),
        Column("store"),
        Column("ops/s", ",.0f"),
        Column("p50", ",.1f"),
        Column("p99, ms", ",.1f"),
        Column("failed", ",.0f"),
        Column("client CPU", ".0%"),
        Column("client µs/op", ",.0f"),
    ]
    return Table("Medians of all rounds", columns, rows)


def settings_table(peers: Sequence[StoreAdapter]) -> Table:
    rows = [[peer.name, peer.writes, peer.reads, peer.chosen] for peer in peers]
    headers = "store", "a put is acknowledged when", "a get reads from", "non-default settings"
    return Table("Settings", [Column(header) for header in headers], rows)


def render_page(
    results: StoreResults,
    peers: Sequence[StoreAdapter],
    absent: Mapping[str, str],
    plan: StoreComparisonPlan,
    machine: Mapping[str, Any],
) -> str:
    """Render the comparison as Markdown."""
    method = (
        f"`dynamo-bench peers` on {machine['date'][:10]}, {machine['cores']} cores "
        f"({machine['processor']}) for three servers of each store and one client process in "
        f"Python: {plan.keys:,} items of {plan.value_bytes:,} bytes, {plan.in_flight} operations "
        f"in flight, {plan.rounds} alternating rounds of {plan.seconds:g} s. The figures include "
        "the Python client, which is the bottleneck where its CPU use approaches 100 %. Load "
        f"average before the run: {machine['load_average'][0]}."
    )
    missing = [f"- Not compared: {name}: {reason}" for name, reason in absent.items()]
    tables = [
        table.as_markdown() for table in (results_table(results, plan), settings_table(peers))
    ]
    return (
        "\n\n".join(
            ["# Comparison with other stores", method, *tables, "\n".join(missing)]
        ).rstrip()
        + "\n"
    )


async def _fill(peer: StoreAdapter, plan: StoreComparisonPlan) -> None:
    profile, value = build_profile("put", plan.keys), os.urandom(plan.value_bytes)
    keys = (profile.action("update", number).key for number in range(plan.keys))
    await for_each(keys, lambda key: peer.put(key, value), in_flight=plan.in_flight)


def _worker(
    peer: StoreAdapter, workload: Workload, plan: StoreComparisonPlan, seed: int
) -> Operate:
    actions = generate_actions(
        build_profile(workload, plan.keys), 1, 1, np.random.default_rng(seed)
    )
    value = os.urandom(plan.value_bytes)

    def operate() -> Awaitable[object]:
        kind, key, _, _ = next(actions)
        return peer.get(key) if kind == "read" else peer.put(key, value)

    return operate


async def _measure_round(workers: Sequence[Operate], seconds: float) -> StoreSample:
    began_s, spent_s = time.perf_counter(), time.process_time()
    stats = await closed_loop(workers, seconds)
    counting_s = time.perf_counter() - began_s - stats.seconds  # exclude histogram building
    return StoreSample(stats, max(0.0, time.process_time() - spent_s - counting_s))


def _row(rounds: Sequence[StoreSample]) -> list[Value]:
    stats = [sample.stats for sample in rounds]
    return [
        *(median_of(stats, name) for name in ("ops_per_s", "p50_ms", "p99_ms")),
        sum(sum(each.errors.values()) for each in stats),
        median(sample.client_cores for sample in rounds),
        median(sample.client_us for sample in rounds),
    ]
