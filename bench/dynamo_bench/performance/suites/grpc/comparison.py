"""The cases, their targets and their measurement.

Both stores run at once and take turns. Each has three durable members, which share the load
equally. The table is `lww` with N/R/W 3/2/2; etcd's reads are linearizable.
"""

import tempfile
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from dynamo_bench.harness.cluster import PORT_GROUPS, Cluster
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.other_stores.servers.etcd import start_etcd
from dynamo_bench.performance.suites.grpc.load_program import build_program, run_load

IN_FLIGHT = 64
DEEP_IN_FLIGHT = 768


class Case(NamedTuple):
    store: str
    operation: str
    in_flight: int = IN_FLIGHT
    depth: int = 0
    """Requests in flight on each node's stream; 0 for unary calls."""
    required: float | None = None
    """The lowest acceptable ratio to `reference`."""

    @property
    def name(self) -> str:
        return f"{self.store} {'pipelined' if self.depth else 'unary'} {self.operation}"

    @property
    def reference(self) -> Case:
        """etcd with as many operations in flight."""
        return Case("etcd", self.operation.removeprefix("keyed "), self.in_flight)


CASES = (
    Case("etcd", "put"),
    Case("dynamo", "put", required=0.5),
    Case("dynamo", "put", depth=1, required=1.5),
    Case("etcd", "get"),
    Case("dynamo", "get", required=0.35),
    Case("dynamo", "get", depth=1, required=1.5),
    Case("etcd", "put", DEEP_IN_FLIGHT),
    Case("dynamo", "put", DEEP_IN_FLIGHT, depth=2),
    Case("etcd", "get", DEEP_IN_FLIGHT),
    Case("dynamo", "get", DEEP_IN_FLIGHT, depth=2),
    Case("dynamo", "keyed put", depth=1),
)


class Plan(NamedTuple):
    rounds: int
    seconds: float
    value_bytes: int


class Sample(NamedTuple):
    ops_per_s: float
    p50_ms: float
    p99_ms: float
    server_cpu_us: float
    """Per operation, for all three members."""


class Row(NamedTuple):
    """A case's medians over the rounds."""

    case: Case
    sample: Sample
    ratio: float

    def as_json(self) -> dict[str, object]:
        figures = {name: round(value, 2) for name, value in self.sample._asdict().items()}
        return {**self.case._asdict(), **figures, "ratio": round(self.ratio, 3)}


class _Store(NamedTuple):
    addresses: Sequence[str]
    pids: Sequence[int]


async def compare(plan: Plan, directory: Path | None, log: Callable[[str], None]) -> list[Row]:
    """Start both stores below `directory` and measure every case. Raises CannotMeasure."""
    log("prepare the load generator")
    program = build_program()
    async with AsyncExitStack() as stack:
        stores = await _start_stores(stack, directory)
        for name, store in stores.items():
            log(f"fill {name}")
            await _measure(program, store, Case(name, "put"), plan._replace(seconds=0))
        samples = await run_rounds(
            plan.rounds,
            CASES,
            lambda case: _measure(program, stores[case.store], case, plan),
            log=log,
            describe=lambda case: f"{case.name}, {case.in_flight} in flight",
        )
    return [_summarize(case, samples[case], samples[case.reference]) for case in CASES]


def list_grpc_addresses(cluster: Cluster) -> list[str]:
    """Return HOST:PORT of each node's gRPC server."""
    seeds = [seed.rpartition(":") for seed in cluster.seeds.split(",")]
    return [f"{host}:{int(port) + PORT_GROUPS[1]}" for host, _, port in seeds]


async def _start_stores(stack: AsyncExitStack, directory: Path | None) -> dict[str, _Store]:
    data = stack.enter_context(tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory))
    etcd = await start_etcd(stack, Path(data))
    cluster = await stack.enter_async_context(Cluster(directory))
    addresses = list_grpc_addresses(cluster)
    return {"etcd": _Store(etcd.addresses, etcd.pids), "dynamo": _Store(addresses, cluster.pids)}


async def _measure(program: Path, store: _Store, case: Case, plan: Plan) -> Sample:
    cpu_before_s = read_cpu_s(store.pids)
    result = await run_load(
        program,
        store.addresses,
        f"{case.store} {case.operation}",
        in_flight=case.in_flight,
        seconds=plan.seconds,
        depth=case.depth,
        value_bytes=plan.value_bytes,
    )
    cpu_us = (read_cpu_s(store.pids) - cpu_before_s) * 1e6 / result.operations
    return Sample(result.operations / result.seconds, result.p50_ms, result.p99_ms, cpu_us)


def _summarize(case: Case, samples: list[Sample], references: list[Sample]) -> Row:
    pairs = zip(samples, references, strict=True)
    ratio = median(sample.ops_per_s / reference.ops_per_s for sample, reference in pairs)
    return Row(case, Sample(*map(median, zip(*samples, strict=True))), ratio)
