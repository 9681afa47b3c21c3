"""Loads a gateway with three durable nodes, and dynalite or a release, in alternating rounds.

Each server counts with its best number of connections, except in the mix, which has a fixed one.
A ratio is the median of the rounds' ratios.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.dynamodb import Connection
from dynamo_bench.harness.measure import closed_loop
from dynamo_bench.harness.memory import read_peak_bytes
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import compute_median_ratios, run_rounds
from dynamo_bench.performance.other_stores.adapter import HOST
from dynamo_bench.performance.other_stores.servers.group import ServerGroup
from dynamo_bench.performance.suites.dynamodb import mix
from dynamo_bench.performance.suites.dynamodb.workloads import (
    CREATE_TABLE,
    KEYS_PER_WORKER,
    Workloads,
)

CONNECTIONS = 16, 64
ITEMS_MIN = max(CONNECTIONS) * KEYS_PER_WORKER
GATEWAY, DYNALITE, RELEASE = "dynamo-kv", "dynalite", "release"
UPDATE, TRANSACTION = "UpdateItem", "TransactWriteItems"
SETTLE_S = 0.1
"""Lets the work that follows a response finish, and counts its CPU time."""
GRACE_S = 120

Case = Callable[[Workloads, Connection, int], Awaitable[object]]
COMPARED: dict[str, tuple[Case, float]] = {
    "GetItem": (Workloads.get, 0.7),
    "PutItem": (Workloads.replace, 0.4),
    "PutItem, new keys": (Workloads.insert, 0.4),
}
"""Each case, and its lowest acceptable share of dynalite's throughput."""
TARGETS = {name: target for name, (_, target) in COMPARED.items()} | mix.TARGETS
_CASES = {name: case for name, (case, _) in COMPARED.items()} | {
    UPDATE: Workloads.update,
    TRANSACTION: Workloads.transact,
}


class Plan(NamedTuple):
    reference: str
    """DYNALITE or RELEASE."""
    command: Sequence[str]
    """Runs dynalite, or the release's Python."""
    rounds: int
    seconds: float
    items: int
    value_bytes: int
    directory: Path | None
    only_mix: bool = False


class Sample(NamedTuple):
    ops_per_s: float
    server_cpu_us: float
    client_cpu_us: float


class Result(NamedTuple):
    samples: dict[str, dict[str, list[Sample]]]
    """By case and server: one for each round, with the server's best number of connections."""
    gateway_peak_bytes: int

    def compute_median(self, case: str, server: str) -> Sample:
        return Sample(*map(median, zip(*self.samples[case][server], strict=True)))

    def compute_ratio(self, case: str) -> float:
        """Return the gateway's share of dynalite's throughput."""
        pairs = zip(self.samples[case][GATEWAY], self.samples[case][DYNALITE], strict=True)
        return median(ours.ops_per_s / theirs.ops_per_s for ours, theirs in pairs)

    def compute_release_ratios(self) -> dict[str, dict[str, float]]:
        """Return each case's throughput and server CPU time, over those of the release."""

        def list_figures(samples: list[Sample]) -> list[dict[str, float]]:
            return [{"throughput": each.ops_per_s, "cpu": each.server_cpu_us} for each in samples]

        return {
            case: compute_median_ratios(list_figures(each[GATEWAY]), list_figures(each[RELEASE]))
            for case, each in self.samples.items()
        }

    def compute_transaction_cost(self) -> dict[str, float]:
        """Return the cost of a two-item transaction in single updates, if that was measured."""
        if TRANSACTION not in self.samples:
            return {}
        updates, transactions = (self.samples[case][GATEWAY] for case in (UPDATE, TRANSACTION))
        pairs = list(zip(updates, transactions, strict=True))
        return {
            "throughput": median(one.ops_per_s / two.ops_per_s for one, two in pairs),
            "CPU time": median(two.server_cpu_us / one.server_cpu_us for one, two in pairs),
        }


class _Server:
    def __init__(
        self, name: str, port: int, pids: list[int], plan: Plan, requests: mix.Mix
    ) -> None:
        self.name, self._port, self._pids, self._plan = name, port, pids, plan
        self._workloads = Workloads(plan.items, plan.value_bytes)
        self._mix, self._sender = requests, mix.MixSender(requests)

    async def load(self) -> None:
        keys = iter(range(self._plan.items))

        async def write(connection: Connection) -> None:
            for key in keys:
                await self._workloads.put_key(connection, key)

        async with self._connect(1) as (connection,):
            for table in mix.TABLES:
                await _create_table(connection, table, mix.build_create_table(table))
                for body in self._mix.build_batches(table):
                    await connection.call(b"BatchWriteItem", body)
        if not self._plan.only_mix:
            async with self._connect(max(CONNECTIONS)) as connections:
                await _create_table(connections[0], "bench", CREATE_TABLE)
                await asyncio.gather(*map(write, connections))

    async def measure(self, case: str, connection_count: int, seconds: float) -> Sample:
        async with self._connect(connection_count) as connections:
            workers = [
                partial(_CASES[case], self._workloads, connection, number)
                if case in _CASES
                else partial(self._sender.send, case, connection)
                for number, connection in enumerate(connections)
            ]
            server_s, client_s = read_cpu_s(self._pids), time.process_time()
            stats = await asyncio.wait_for(closed_loop(workers, seconds), seconds + GRACE_S)
            client_s = time.process_time() - client_s
        if stats.errors:
            raise CannotMeasure(f"requests to {self.name} failed: {stats.errors}")
        if not stats.operations:  # this process was not scheduled before the time was over
            return await self.measure(case, connection_count, 2 * seconds)
        await asyncio.sleep(SETTLE_S)
        server_s, scale = read_cpu_s(self._pids) - server_s, 1e6 / stats.operations
        return Sample(stats.ops_per_s, server_s * scale, client_s * scale)

    @asynccontextmanager
    async def _connect(self, count: int) -> AsyncIterator[list[Connection]]:
        """Connections are not reused, because Node.js closes idle ones."""
        loop, connections = asyncio.get_running_loop(), []
        try:
            for _ in range(count):
                connections.append((await loop.create_connection(Connection, HOST, self._port))[1])
            yield connections
        finally:
            for connection in connections:
                connection.transport.close()


async def _create_table(connection: Connection, name: str, request: bytes) -> None:
    await connection.call(b"CreateTable", request)
    describe = b'{"TableName":"%b"}' % name.encode()
    async with asyncio.timeout(GRACE_S):
        while b'"CREATING"' in await connection.call(b"DescribeTable", describe):
            await asyncio.sleep(SETTLE_S)


class _Step(NamedTuple):
    name: str
    server: _Server
    connections: int

    def __str__(self) -> str:
        return f"{self.name}, {self.server.name}, {self.connections} connections"


async def compare(plan: Plan) -> Result:
    """Start both servers and measure them. Raises CannotMeasure."""
    async with AsyncExitStack() as stack:
        our_port, their_port = reserve_port(), reserve_port()
        cluster = await stack.enter_async_context(Cluster(plan.directory, dynamodb_port=our_port))
        requests = mix.Mix()
        gateway = _Server(GATEWAY, our_port, [*cluster.pids, cluster.gateway_pid], plan, requests)
        if plan.reference == RELEASE:
            old = Cluster(plan.directory, dynamodb_port=their_port, python=plan.command)
            await stack.enter_async_context(old)
            pids = [*old.pids, old.gateway_pid]
        else:
            group = ServerGroup(stack, DYNALITE)
            options = "--host", HOST, "--port", str(their_port), "--createTableMs", "0"
            group.start(f"{HOST}:{their_port}", cluster.data.parent, [*plan.command, *options])
            await group.wait_ready(group.probe_ports)
            pids = group.pids
        servers = gateway, _Server(plan.reference, their_port, pids, plan, requests)
        samples = await _run_rounds(servers, plan)
        return Result(samples, read_peak_bytes(cluster.gateway_pid))


async def _run_rounds(servers: Sequence[_Server], plan: Plan) -> dict[str, dict[str, list[Sample]]]:
    log, cases = create_step_logger(), () if plan.only_mix else _CASES
    # Both versions get the same number of connections, or their CPU times would not compare.
    counts = CONNECTIONS[-1:] if plan.reference == RELEASE else CONNECTIONS
    steps = [
        _Step(name, server, connections)
        for name, connections, server in product(cases, counts, servers)
        if name in COMPARED or server.name != DYNALITE
    ]
    log("loading")
    for server in servers:
        await server.load()
    runs: dict[_Step, list[Sample]] = {}
    # The mix's cases follow one another, so that all rounds of a read find the same data.
    groups = [[_Step(name, server, mix.CONNECTIONS) for server in servers] for name in mix.TARGETS]
    for group in (steps, *groups):
        for step in group:
            if group is not steps or step.connections == max(CONNECTIONS):  # warm up
                await step.server.measure(step.name, step.connections, plan.seconds / 2)
        runs |= await run_rounds(
            plan.rounds,
            group,
            lambda step: step.server.measure(step.name, step.connections, plan.seconds),
            log=log,
        )
    samples: dict[str, dict[str, list[Sample]]] = {step.name: {} for step in runs}
    for step, run in runs.items():
        best = samples[step.name].get(step.server.name, run)
        samples[step.name][step.server.name] = max(
            best, run, key=lambda rounds: median(each.ops_per_s for each in rounds)
        )
    return samples
