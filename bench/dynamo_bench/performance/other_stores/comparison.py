"""Runs the same closed loop on each store in alternating rounds.

Each store is loaded with one call per operation, as most applications use it, and with batches of
several sizes. All stores get the same sequence of operations. A store that cannot be reached or
filled is reported and skipped.
"""

import os
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import count, product
from typing import NamedTuple

import numpy as np

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.measure import LatencyStats, Operate, closed_loop
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.harness.workloads import Workload
from dynamo_bench.harness.workloads.actions import Action, generate_actions
from dynamo_bench.harness.workloads.mixes import build_mix_profile
from dynamo_bench.performance.other_stores import cassandra, dynamo_kv, dynamodb, etcd, redis
from dynamo_bench.performance.other_stores.adapter import (
    AdapterOptions,
    Batching,
    StoreAdapter,
    StoreUnavailable,
)
from dynamo_bench.performance.other_stores.warm_up import WarmUp, warm_up

ADAPTERS: dict[str, Callable[[AsyncExitStack, AdapterOptions], Awaitable[StoreAdapter]]] = {
    "dynamo-kv": dynamo_kv.open_store,
    "strong": partial(dynamo_kv.open_store, is_strong=True),
    "redis": redis.open_store,
    "etcd": etcd.open_store,
    "cassandra": cassandra.open_store,
    "dynamodb": dynamodb.open_store,
}


class LoadShape(NamedTuple):
    batch_size: int
    """Operations per call; 1 uses the store's single-key calls."""
    calls: int
    """Calls in flight."""


BATCH_SHAPES = (LoadShape(32, 4), LoadShape(128, 8))
"""etcd accepts at most 128 operations in a transaction by default."""


class StoreComparisonPlan(NamedTuple):
    rounds: int
    seconds: float
    keys: int
    value_bytes: int
    in_flight: int
    workloads: Sequence[Workload] = ("put", "get")
    settle_s: float = 1.0
    """Pause before each measurement, so that the previous store's background work can finish."""
    warm_up_s_max: float = 600.0
    """For each store that needs a warm-up."""

    def list_shapes(self, store: StoreAdapter) -> list[LoadShape]:
        """Return single calls, then the batches that the store and the number of keys allow."""
        batches = BATCH_SHAPES if store.batching else ()
        fitting = [shape for shape in batches if shape.batch_size <= self.keys]
        return [LoadShape(1, self.in_flight), *fitting]


class StoreSample(NamedTuple):
    stats: LatencyStats
    """Counts are per operation, and latencies per call."""
    client_s: float
    """CPU time of this process, including the client library's threads."""
    server_s: float | None = None
    """CPU time of all servers; None for servers that were not started here."""

    @property
    def client_cores(self) -> float:
        """Client CPU utilization. Near 1, the Python client is the bottleneck."""
        return self.client_s / self.stats.seconds

    @property
    def client_us(self) -> float:
        """Client CPU time per operation, including failed ones."""
        return 1e6 * self.client_s / self._attempted

    @property
    def server_us(self) -> float | None:
        """Server CPU time per operation, including failed ones."""
        return None if self.server_s is None else 1e6 * self.server_s / self._attempted

    @property
    def _attempted(self) -> int:
        return max(self.stats.operations + sum(self.stats.errors.values()), 1)

    def as_json(self) -> dict[str, object]:
        return {
            **self.stats.as_json(),
            "client_cores": round(self.client_cores, 3),
            "client_us": round(self.client_us, 1),
            "server_us": self.server_us and round(self.server_us, 1),
        }


ShapeSamples = Mapping[LoadShape, Sequence[StoreSample]]
"""One sample per round for each shape, single calls first."""
StoreResults = Mapping[str, Mapping[Workload, ShapeSamples]]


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


async def warm_up_all(
    peers: Sequence[StoreAdapter], plan: StoreComparisonPlan, log: Callable[[str], None]
) -> dict[str, WarmUp]:
    """Warm up the stores that need it, and return how that went for each, by name."""

    async def warm(peer: StoreAdapter) -> WarmUp:
        loads = [
            partial(_run_load, _build_workers(peer, workload, shape, plan, seed=0), shape)
            for workload, shape in product(plan.workloads, plan.list_shapes(peer))
        ]
        return await warm_up(
            loads, plan.warm_up_s_max, lambda line: log(f"warming up {peer.name}, {line}")
        )

    return {peer.name: await warm(peer) for peer in peers if peer.needs_warm_up}


async def compare(
    peers: Sequence[StoreAdapter], plan: StoreComparisonPlan, log: Callable[[str], None]
) -> StoreResults:
    """Measure the stores in turn. Raises CannotMeasure."""
    steps = [
        (workload, peer.name, shape)
        for workload, peer in product(plan.workloads, peers)
        for shape in plan.list_shapes(peer)
    ]
    by_name = {peer.name: peer for peer in peers}
    seeds = {step: count(1) for step in steps}  # In a round, every store gets the same keys.

    async def measure(step: tuple[Workload, str, LoadShape]) -> StoreSample:
        workload, name, shape = step
        peer = by_name[name]
        workers = _build_workers(peer, workload, shape, plan, next(seeds[step]))
        return await _measure_round(peer, workers, shape, plan.seconds)

    samples = await run_rounds(
        plan.rounds,
        steps,
        measure,
        log=log,
        describe=lambda step: f"{step[0]}, {step[1]}",
        settle_s=plan.settle_s,
    )
    return {
        peer.name: {
            workload: {
                shape: samples[workload, peer.name, shape] for shape in plan.list_shapes(peer)
            }
            for workload in plan.workloads
        }
        for peer in peers
    }


async def _fill(peer: StoreAdapter, plan: StoreComparisonPlan) -> None:
    profile, value = build_mix_profile("put", plan.keys), os.urandom(plan.value_bytes)
    keys = (profile.action("update", number).key for number in range(plan.keys))
    await for_each(keys, lambda key: peer.put(key, value), in_flight=plan.in_flight)


def _build_workers(
    peer: StoreAdapter, workload: Workload, shape: LoadShape, plan: StoreComparisonPlan, seed: int
) -> list[Operate]:
    actions = generate_actions(
        build_mix_profile(workload, plan.keys), 1, 1, np.random.default_rng(seed)
    )
    value = os.urandom(plan.value_bytes)

    def operate() -> Awaitable[object]:
        if shape.batch_size > 1 and peer.batching:
            return _run_batch(peer.batching, actions, shape.batch_size, value)
        kind, key, _, _ = next(actions)
        return peer.get(key) if kind == "read" else peer.put(key, value)

    return [operate] * shape.calls


async def _run_batch(
    batching: Batching, actions: Iterator[Action], size: int, value: bytes
) -> None:
    """Run the next `size` actions on distinct keys, because stores refuse or merge repeats."""
    reads: list[bytes] = []
    writes: list[bytes] = []
    seen: set[bytes] = set()
    while len(seen) < size:
        kind, key, _, _ = next(actions)
        if key not in seen:
            seen.add(key)
            (reads if kind == "read" else writes).append(key)
    if reads:
        await batching.get(reads)
    if writes:
        await batching.put(writes, value)


async def _run_load(workers: Sequence[Operate], shape: LoadShape, seconds: float) -> LatencyStats:
    """Count operations rather than calls."""
    calls = await closed_loop(workers, seconds)
    return calls._replace(
        operations=calls.operations * shape.batch_size,
        errors={kind: count * shape.batch_size for kind, count in calls.errors.items()},
    )


async def _measure_round(
    peer: StoreAdapter, workers: Sequence[Operate], shape: LoadShape, seconds: float
) -> StoreSample:
    began_s, client_s, server_s = time.perf_counter(), time.process_time(), read_cpu_s(peer.pids)
    stats = await _run_load(workers, shape, seconds)
    counting_s = time.perf_counter() - began_s - stats.seconds  # exclude histogram building
    return StoreSample(
        stats,
        client_s=max(0.0, time.process_time() - client_s - counting_s),
        server_s=read_cpu_s(peer.pids) - server_s if peer.pids else None,
    )
