"""Measures the costs in a cluster of real processes, through their metrics."""

import asyncio
import time
from collections.abc import Callable
from itertools import cycle, starmap
from pathlib import Path

from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.http import fetch_page, parse_samples
from dynamo_bench.harness.load import Load
from dynamo_bench.harness.measure import Operate, closed_loop
from dynamo_bench.performance.suites.growth.callers import CALLS, Callers
from dynamo_bench.performance.suites.growth.costs import (
    VALUE_BYTES,
    Costs,
    CpuTimes,
    Usage,
    compute_busiest_us,
    compute_per_operation,
)
from dynamo_client import RAW, StrongTable, connect

KEYS = 4096
IN_FLIGHT_PER_NODE = 21
"""The load grows with the cluster. A fixed load would mostly measure smaller batches per sync."""
IDLE_S = 10.0
"""One anti-entropy interval."""
IDLE_SAMPLES = 10
SCRAPE_ATTEMPTS = 15
"""A node loads its HTTP server at the first scrape, which is slow if many share few cores."""


async def measure_real(nodes: int, seconds: float, directory: Path | None) -> Costs:
    """Idle, and then run each load for `seconds`. Raises CannotMeasure."""
    async with (
        Cluster(directory, nodes=nodes) as cluster,
        connect(cluster.seeds, codec=RAW) as database,
        Callers(cluster.seeds) as callers,
    ):
        load, ledger = (
            Load(database.table("cart"), KEYS, VALUE_BYTES),
            database.strong("ledger"),
        )
        await read_traffic(cluster.addresses("metrics_port"))
        await callers.warm_up()
        await load.fill()
        await asyncio.sleep(min(seconds, IDLE_S))  # until the first comparisons are over
        in_flight = IN_FLIGHT_PER_NODE * nodes
        idle_s = min(3 * seconds, IDLE_S)
        (used, _), idle_cpu = await asyncio.gather(
            _measure(cluster, [], idle_s), _sample_cpu(cluster, idle_s)
        )
        idle, operations = used.times(1 / (nodes * idle_s)), {}
        # Before the saturating loads, whose background work would outweigh these light ones.
        busiest_cpu_us = {}
        for name, call in CALLS.items():
            read_cpu = _start_cpu_timer(cluster)
            count = await callers.send(call, seconds)
            busiest_cpu_us[name] = compute_busiest_us(read_cpu(), idle_cpu, count)
        for name, workers in (
            ("put", [load.worker("put", at, in_flight) for at in range(in_flight)]),
            ("get", [load.worker("get", at, in_flight) for at in range(in_flight)]),
            ("strong put", [_put_strong(ledger, at) for at in range(in_flight)]),
        ):
            used, count = await _measure(cluster, workers, seconds)
            if not count:
                raise CannotMeasure(f"no {name} succeeded on {nodes} nodes")
            operations[name] = compute_per_operation(used, idle, nodes * seconds, count)
        return Costs(nodes, False, idle, operations, busiest_cpu_us)


def _put_strong(table: StrongTable, worker: int) -> Operate:
    keys, value = cycle([b"%d-%d" % (worker, number) for number in range(4)]), bytes(VALUE_BYTES)
    return lambda: table.put(next(keys), value)


async def _measure(cluster: Cluster, workers: list[Operate], seconds: float) -> tuple[Usage, int]:
    """Return the usage of a load and its operations. The CPU time excludes the scrapes."""
    addresses = cluster.addresses("metrics_port")
    before = await read_traffic(addresses)
    cpu_s, until_s = read_cpu_s(cluster.pids), time.perf_counter() + seconds
    stats = await closed_loop(workers, seconds)
    await asyncio.sleep(max(0.0, until_s - time.perf_counter()))
    cpu_us = (read_cpu_s(cluster.pids) - cpu_s) * 1e6
    return (await read_traffic(addresses)).minus(before)._replace(cpu_us=cpu_us), stats.operations


async def _sample_cpu(cluster: Cluster, seconds: float) -> list[CpuTimes]:
    samples = []
    for _ in range(IDLE_SAMPLES):
        read_cpu = _start_cpu_timer(cluster)
        await asyncio.sleep(seconds / IDLE_SAMPLES)
        samples.append(read_cpu())
    return samples


def _start_cpu_timer(cluster: Cluster) -> Callable[[], CpuTimes]:
    """Return a function that reads what the nodes have used since this call."""
    before_s, began_s = {pid: read_cpu_s([pid]) for pid in cluster.pids}, time.perf_counter()
    return lambda: CpuTimes(
        [read_cpu_s([pid]) - before_s[pid] for pid in before_s], time.perf_counter() - began_s
    )


async def read_traffic(addresses: list[tuple[str, int]]) -> Usage:
    """Sum what the nodes with these metrics addresses have sent to each other."""
    totals = {"dynamo_link_messages_total": 0.0, "dynamo_link_bytes_total": 0.0}
    for page in await asyncio.gather(*starmap(_scrape, addresses)):
        for sample in parse_samples(page, lambda line: line.startswith(tuple(totals))):
            totals[sample.name] += sample.value * (sample.labels["direction"] == "out")
    return Usage(*totals.values())


async def _scrape(host: str, port: int) -> str:
    for _ in range(SCRAPE_ATTEMPTS):
        if (page := await fetch_page(host, port, "/metrics")) is not None:
            return page
    raise CannotMeasure(f"{host}:{port} did not serve its metrics in time; use fewer nodes")
