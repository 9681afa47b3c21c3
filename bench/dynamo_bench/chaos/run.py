"""Orchestrates a chaos run.

start ─▶ fill ─▶ measure capacity ─▶ load and faults ─▶ heal ─▶ converge ─▶ check
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo_bench.chaos.ballast import Ballast
from dynamo_bench.chaos.checks.audit import Auditor, ReplicaRead
from dynamo_bench.chaos.checks.health import RepairCounters, compute_health, sample_counters
from dynamo_bench.chaos.checks.history import HistoryChecker, RebuildRead
from dynamo_bench.chaos.checks.verdicts import FinalState, build_verdicts
from dynamo_bench.chaos.faults import FaultInjector, InjectedFault
from dynamo_bench.chaos.load import neighbour
from dynamo_bench.chaos.load.cold_items import ColdItemsResult, merge_results
from dynamo_bench.chaos.load.journal import KeyRef, load_journals
from dynamo_bench.chaos.load.windows import count_outcomes, measure_fault, measure_windows
from dynamo_bench.chaos.plan import ChaosPlan, ChaosResult
from dynamo_bench.chaos.schedule import JOIN_COUNTS, NEIGHBOUR, Fault
from dynamo_bench.harness.clients import ClientProcesses
from dynamo_bench.harness.cluster import free_base_port
from dynamo_bench.harness.logs import Log, add_timestamps
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import LISTEN_OFFSET, PROXY_OFFSET, assign_addresses
from dynamo_bench.harness.network.conditions import NetworkConditions
from dynamo_bench.harness.network.namespaces import PROXY_ONLY_FAULTS, Namespaces
from dynamo_bench.harness.network.proxy import Proxy
from dynamo_bench.harness.nodes import FORK, GRPC, METRICS, SLOPPY, TABLES, N, NodeGroup
from dynamo_bench.harness.security import ClusterSecrets, client_environment

LOAD = "dynamo_bench.chaos.load.process"
LOAD_SHARE = 0.3
"""Default load as a fraction of the measured capacity."""
RATE_MAX = 3000.0
"""Operations per second; more would only slow down the history check."""
IN_FLIGHT = 32
"""Per client process, while measuring capacity."""
LEAD_S = 0.3
"""Time for the start command to reach all clients."""
HEALTHY_TIMEOUT_S = 30.0
"""How long a fault waits for recovery from the previous one."""
CONVERGED_S = 60.0
"""Time allowed for convergence. Each pair of nodes runs anti-entropy at least every 10 s."""
POLL_S = 0.2
EXTENSION_S = 5.0
"""The load is extended in steps of this length while a membership change overruns."""


class ChaosRun:
    def __init__(self, plan: ChaosPlan, log: Log, directory: Path) -> None:
        self._plan, self._log, self._directory = plan, log, directory
        self._ballast = Ballast(directory)
        joining = [name for fault in plan.schedule.faults for name in fault.joining]
        names = [*node_names(plan.nodes), *joining]
        base = free_base_port((PROXY_OFFSET, LISTEN_OFFSET, GRPC, METRICS), len(names))
        self._conditions = NetworkConditions(names)
        self._secrets = secrets = ClusterSecrets(directory, names) if plan.secure else None
        self._network: Proxy | Namespaces
        if plan.network == "namespaces":
            self._network = Namespaces(self._conditions, names, base)
            addresses = self._network.addresses
        else:
            addresses = assign_addresses(names, base + PROXY_OFFSET, base + LISTEN_OFFSET)
            ports = {name: (site.port, site.listen_port) for name, site in addresses.items()}
            self._network = Proxy(self._conditions, ports, secrets)
        tables: dict[str, Any] = dict(TABLES)
        if any(fault.kind == NEIGHBOUR for fault in plan.schedule.faults):
            tables[neighbour.LWW] = neighbour.TABLES[neighbour.LWW]
        self._nodes = NodeGroup(
            directory,
            addresses,
            self._limits(),
            plan.durability,
            joining,
            tables,
            secrets=secrets,
            program=FORK,
        )
        self._injected: list[tuple[InjectedFault, float | None]] = []
        self._skipped: list[str] = []
        self._watched: list[RebuildRead] = []
        self._samples: list[RepairCounters | None] = []
        """Taken at the start of the load and before the first fault."""
        self._begin, self._seconds = 0.0, plan.schedule.seconds
        """Monotonic start and actual duration of the load."""
        self._late_s, self._is_injecting = 0.0, False
        """Total overrun of membership changes, and whether one is in progress."""
        keys = [(table, f"k{n}".encode()) for table in TABLES for n in range(plan.keys)]
        self._auditor = Auditor(addresses, keys, secrets.client if secrets else None)
        self._faults = FaultInjector(self._nodes, self._conditions, self._ballast, self._auditor)
        self._unsupported = {fault: self._faults.prepare(fault) for fault in plan.schedule.faults}

    async def execute(self, stack: AsyncExitStack) -> ChaosResult:
        variables = self._secrets.client.files.environment() if self._secrets else {}
        stack.enter_context(client_environment(variables))
        if self._full_disk_nodes:
            ballast_task = asyncio.create_task(self._ballast.keep())
            stack.push_async_callback(cancel_and_wait, ballast_task)
        await stack.enter_async_context(self._network)
        await stack.enter_async_context(self._nodes)
        await stack.enter_async_context(self._auditor)
        clients = await stack.enter_async_context(self._create_clients())
        await self._auditor.refresh_ring()
        self._log("filling")
        await clients.all(do="fill")
        if self._plan.items:
            self._log(f"writing {self._plan.items:,} cold items")
            await clients.all(do="write_cold")
        maximum, rate = await self._choose_rate(clients)
        self._log(f"{rate:,.0f} operations/s, open loop")
        await self._run_load_and_faults(clients, rate)
        end, final = await self._finish(clients)
        saved = await clients.all(do="save", directory=str(self._directory))
        journal = load_journals(Path(answer["file"]) for answer in saved)
        self._log(f"checking {len(journal.steps):,} journal entries")
        checker = HistoryChecker([SLOPPY], self._faults.disruptions)
        check_result = await asyncio.to_thread(checker.check, journal.steps, self._watched, final)
        schedule = self._plan.schedule._replace(seconds=self._seconds)
        faults = [
            measure_fault(injected, journal.operations, self._begin, schedule, caught_up)
            for injected, caught_up in self._injected
        ]
        totals = count_outcomes(journal.operations, [each.injected for each in faults])
        initial_health = compute_health(self._samples, journal.operations)
        return ChaosResult(
            maximum=maximum,
            rate=rate,
            windows=measure_windows(journal.operations, self._begin, 0.0, schedule.seconds),
            faults=faults,
            skipped=self._skipped,
            check_result=check_result,
            verdicts=build_verdicts(check_result, faults, totals, end, initial_health),
            totals=totals,
            end=end,
            health=initial_health,
        )

    async def _choose_rate(self, clients: ClientProcesses) -> tuple[float | None, float]:
        """Return the measured capacity, if any, and the rate to run at."""
        if self._plan.rate is not None:
            return None, self._plan.rate
        self._log("measuring capacity")
        answers = await clients.all(do="maximum", seconds=self._plan.maximum_s, in_flight=IN_FLIGHT)
        maximum = sum(float(answer["ops_per_s"]) for answer in answers)
        return maximum, min(LOAD_SHARE * maximum, RATE_MAX)

    async def _run_load_and_faults(self, clients: ClientProcesses, rate: float) -> None:
        # A node loads its HTTP server at the first request, which may therefore time out.
        await _poll(lambda: sample_counters(self._nodes), bool, HEALTHY_TIMEOUT_S)
        self._begin = time.monotonic() + LEAD_S
        async with asyncio.TaskGroup() as group:
            group.create_task(self._load(clients, rate))
            group.create_task(self._inject_all())

    async def _load(self, clients: ClientProcesses, rate: float) -> None:
        share, at = rate / self._plan.clients, self._begin
        ends = self._ends()
        while at < ends:
            await clients.all(do="load", rate=share, begin=at, seconds=ends - at)
            self._seconds, at = ends - self._begin, time.monotonic() + LEAD_S
            ends = max(at + EXTENSION_S if self._is_injecting else ends, self._ends())

    async def _inject_all(self) -> None:
        """Inject the faults in order. A slow recovery or membership change postpones the rest."""
        self._is_injecting = True
        await _sleep_until(self._begin)
        self._samples = [await sample_counters(self._nodes)]
        for fault in self._plan.schedule.faults:
            await _sleep_until(self._begin + self._late_s + fault.at_s)
            if len(self._samples) == 1:
                self._samples.append(await sample_counters(self._nodes))
            await self._inject(fault)
            if fault.kind in JOIN_COUNTS:
                self._postpone(fault.at_s + fault.duration_s)
        self._is_injecting = False

    def _postpone(self, due_s: float) -> None:
        """Shift the schedule so that what it has at `due_s` is not in the past."""
        self._late_s = max(self._late_s, time.monotonic() - self._begin - due_s)

    async def _inject(self, fault: Fault) -> None:
        if self._plan.network == "namespaces" and fault.kind in PROXY_ONLY_FAULTS:
            self._skipped.append(f"{fault.name}: needs --network proxy")
            return
        if reason := self._unsupported[fault]:
            self._skipped.append(f"{fault.name}: {reason}")
            return
        if fault.kind == "full" and not self._ballast.is_possible:
            self._skipped.append(f"{fault.name}: not enough free disk space")
            return
        if not await self._wait_healthy():
            self._skipped.append(f"{fault.name}: the cluster had not recovered")
            return
        self._postpone(fault.at_s)
        add_timestamps(self._log, self._begin)(f"{fault.name}{fault.detail}")
        done = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            watch = group.create_task(self._watch(fault, done))
            injected = await self._faults.inject(fault)
            until = self._begin + self._late_s + self._next_after(fault)
            caught_up = await self._time_catch_up(self._faults.victims(fault), until)
            done.set()
        self._watched += watch.result()
        self._injected.append((injected, caught_up))

    async def _time_catch_up(self, nodes: Sequence[str], until: float) -> float | None:
        """Return the longest catch-up time in seconds, or None on timeout."""
        took_s = [await self._auditor.time_catch_up(node, until) for node in nodes]
        return None if None in took_s else max(filter(None, took_s), default=0.0)

    async def _watch(self, fault: Fault, done: asyncio.Event) -> list[RebuildRead]:
        """Record a wiped node's responses from the moment it restarts."""
        if fault.kind != "wipe":
            return []
        while fault.node not in self._faults.wiped and not done.is_set():
            await asyncio.sleep(POLL_S)
        since = self._faults.wiped.pop(fault.node)
        reads = await self._auditor.watch(fault.node, done)
        return [RebuildRead(fault.node, p, read.record, since, read.answered) for p, read in reads]

    async def _finish(
        self, clients: ClientProcesses
    ) -> tuple[FinalState, dict[KeyRef, dict[str, bytes | None]]]:
        """Heal, wait for convergence, read all replicas and stop the nodes."""
        began = time.monotonic()
        self._faults.heal()
        await self._nodes.start()
        await self._wait_healthy()
        unknown = sum(int(answer["unknown"]) for answer in await clients.all(do="resolve"))
        self._log("waiting for replicas to converge")
        differing = await _poll(self._auditor.count_divergent, lambda keys: keys == 0, CONVERGED_S)
        seconds = None if differing else time.monotonic() - began
        hints = await _poll(self._nodes.hints, lambda hints: hints == 0, CONVERGED_S)
        items = await self._verify_cold_items(clients)
        replicas = await self._auditor.read_all()
        statuses = await self._nodes.stop()
        silent = N * len(replicas) - sum(map(len, replicas.values()))
        unreadable = sum(not read for read in replicas.values())
        end = FinalState(unknown, differing, silent, unreadable, seconds, statuses, hints, items)
        return end, {ref: _records(read) for ref, read in replicas.items()}

    async def _verify_cold_items(self, clients: ClientProcesses) -> ColdItemsResult | None:
        if not self._plan.items:
            return None
        self._log(f"reading {self._plan.items:,} items")
        return merge_results(
            [ColdItemsResult(**answer) for answer in await clients.all(do="verify_cold")]
        )

    async def _wait_healthy(self) -> bool:
        return await _poll(self._nodes.are_healthy, bool, HEALTHY_TIMEOUT_S)

    def _ends(self) -> float:
        return self._begin + self._late_s + self._plan.schedule.seconds

    def _next_after(self, fault: Fault) -> float:
        """Return when the next fault starts or the load ends."""
        later = [other.at_s for other in self._plan.schedule.faults if other.at_s > fault.at_s]
        return min(later, default=self._plan.schedule.seconds)

    def _limits(self) -> dict[str, dict[str, int]]:
        """Give disk-full targets a reserve that the ballast can reach."""
        return {
            node: {"disk_reserve_bytes": self._ballast.reserve_bytes}
            for node in self._full_disk_nodes
        }

    @property
    def _full_disk_nodes(self) -> list[str]:
        faults = self._plan.schedule.faults if self._ballast.is_possible else ()
        return [fault.node for fault in faults if fault.kind == "full"]

    def _create_clients(self) -> ClientProcesses:
        spec: dict[str, Any] = {
            "seeds": self._nodes.seeds,
            "seed": self._plan.schedule.seed,
            "tables": list(TABLES),
            "keys": self._plan.keys,
            "value_bytes": self._plan.value_bytes,
            "items": self._plan.items,
        }
        return ClientProcesses(LOAD, spec, self._plan.clients, self._directory)


async def _poll[T](
    read: Callable[[], Awaitable[T]], is_done: Callable[[T], bool], timeout_s: float
) -> T:
    """Return the first value that `is_done` accepts, or the last one after `timeout_s`."""
    until = time.monotonic() + timeout_s
    while not is_done(value := await read()) and time.monotonic() < until:
        await asyncio.sleep(POLL_S)
    return value


async def _sleep_until(moment: float) -> None:
    await asyncio.sleep(max(0.0, moment - time.monotonic()))


def _records(read: dict[str, ReplicaRead]) -> dict[str, bytes | None]:
    return {node: one.record for node, one in read.items()}
