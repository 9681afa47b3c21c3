"""Orchestrates a chaos run.

start ─▶ fill ─▶ measure capacity ─▶ load and faults ─▶ heal ─▶ converge ─▶ check
"""

import asyncio
import shutil
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from dynamo_bench.chaos.ballast import Ballast
from dynamo_bench.chaos.checks.audit import Auditor, Held
from dynamo_bench.chaos.checks.health import Look, health, look
from dynamo_bench.chaos.checks.history import Judge, Said
from dynamo_bench.chaos.checks.verdicts import End, verdicts
from dynamo_bench.chaos.faults import Faults, Happened
from dynamo_bench.chaos.load.cold_items import Found, together
from dynamo_bench.chaos.load.journal import Place, load
from dynamo_bench.chaos.load.windows import around, fates, windows
from dynamo_bench.chaos.network.addresses import FRONT, OWN, behind_proxy
from dynamo_bench.chaos.network.conditions import Weather
from dynamo_bench.chaos.network.namespaces import LEFT_OUT, Namespaces
from dynamo_bench.chaos.network.proxy import Proxy
from dynamo_bench.chaos.nodes import GRPC, METRICS, SLOPPY, TABLES, N, Nodes
from dynamo_bench.chaos.plan import Outcome, Plan, Tell
from dynamo_bench.chaos.schedule import NEWCOMERS, Fault, named
from dynamo_bench.harness.clients import Clients
from dynamo_bench.harness.cluster import free_base_port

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


async def run(plan: Plan, tell: Tell) -> Outcome:
    """Run the plan, reporting progress to `log`. Raises CannotMeasure."""
    directory = Path(tempfile.mkdtemp(prefix="dynamo-chaos-", dir=plan.directory))
    try:
        async with AsyncExitStack() as stack:
            return await ChaosRun(plan, tell, directory).execute(stack)
    except BaseExceptionGroup as errors:
        raise _first_error(errors) from None
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


class ChaosRun:
    def __init__(self, plan: Plan, tell: Tell, directory: Path) -> None:
        self._plan, self._tell, self._directory = plan, tell, directory
        self._ballast = Ballast(directory)
        joining = [name for fault in plan.schedule.faults for name in fault.joining]
        names = [*named(plan.nodes), *joining]
        base = free_base_port((FRONT, OWN, GRPC, METRICS), len(names))
        self._weather = Weather(names)
        self._network: Proxy | Namespaces
        if plan.network == "namespaces":
            self._network = Namespaces(self._weather, names, base)
            sites = self._network.sites
        else:
            sites = behind_proxy(names, base + FRONT, base + OWN)
            ports = {name: (site.port, site.listen_port) for name, site in sites.items()}
            self._network = Proxy(self._weather, ports)
        self._nodes = Nodes(directory, sites, self._limits(), plan.durability, joining)
        self._happened: list[tuple[Happened, float | None]] = []
        self._skipped: list[str] = []
        self._watched: list[Said] = []
        self._samples: list[Look | None] = []
        """Taken at the start of the load and before the first fault."""
        self._begin, self._seconds = 0.0, plan.schedule.seconds
        """Monotonic start and actual duration of the load."""
        self._late_s, self._changing = 0.0, False
        """Total overrun of membership changes, and whether one is in progress."""
        keys = [(table, f"k{n}".encode()) for table in TABLES for n in range(plan.keys)]
        self._auditor = Auditor(sites, keys)
        self._faults = Faults(self._nodes, self._weather, self._ballast, self._auditor)

    async def execute(self, stack: AsyncExitStack) -> Outcome:
        if self._full_disk_nodes:
            ballast_task = asyncio.create_task(self._ballast.keep())
            stack.push_async_callback(_cancel, ballast_task)
        await stack.enter_async_context(self._network)
        await stack.enter_async_context(self._nodes)
        await stack.enter_async_context(self._auditor)
        clients = await stack.enter_async_context(self._create_clients())
        await self._auditor.refresh_ring()
        self._tell("filling")
        await clients.all(do="fill")
        if self._plan.items:
            self._tell(f"writing {self._plan.items:,} cold items")
            await clients.all(do="write_cold")
        maximum, rate = await self._choose_rate(clients)
        self._tell(f"{rate:,.0f} operations/s, open loop")
        await self._run_load_and_faults(clients, rate)
        end, final = await self._finish(clients)
        saved = await clients.all(do="save", directory=str(self._directory))
        journal = load(Path(answer["file"]) for answer in saved)
        self._tell(f"checking {len(journal.steps):,} journal entries")
        checker = Judge([SLOPPY], self._faults.moments)
        judgement = await asyncio.to_thread(checker.check, journal.steps, self._watched, final)
        schedule = self._plan.schedule._replace(seconds=self._seconds)
        faults = [
            around(happened, journal.operations, self._begin, schedule, caught_up)
            for happened, caught_up in self._happened
        ]
        totals = fates(journal.operations, [each.happened for each in faults])
        initial_health = health(self._samples, journal.operations)
        return Outcome(
            maximum=maximum,
            rate=rate,
            windows=windows(journal.operations, self._begin, 0.0, schedule.seconds),
            faults=faults,
            skipped=self._skipped,
            judgement=judgement,
            verdicts=verdicts(judgement, faults, totals, end, initial_health),
            totals=totals,
            end=end,
            health=initial_health,
        )

    async def _choose_rate(self, clients: Clients) -> tuple[float | None, float]:
        """Return the measured capacity, if any, and the rate to run at."""
        if self._plan.rate is not None:
            return None, self._plan.rate
        self._tell("measuring capacity")
        answers = await clients.all(do="maximum", seconds=self._plan.maximum_s, in_flight=IN_FLIGHT)
        maximum = sum(float(answer["ops_per_s"]) for answer in answers)
        return maximum, min(LOAD_SHARE * maximum, RATE_MAX)

    async def _run_load_and_faults(self, clients: Clients, rate: float) -> None:
        self._begin = time.monotonic() + LEAD_S
        async with asyncio.TaskGroup() as group:
            group.create_task(self._load(clients, rate))
            group.create_task(self._inject_all())

    async def _load(self, clients: Clients, rate: float) -> None:
        share, at = rate / self._plan.clients, self._begin
        ends = self._ends()
        while at < ends:
            await clients.all(do="load", rate=share, begin=at, seconds=ends - at)
            self._seconds, at = ends - self._begin, time.monotonic() + LEAD_S
            ends = at + EXTENSION_S if self._changing else max(ends, self._ends())

    async def _inject_all(self) -> None:
        """Inject the faults in order. A slow membership change postpones the later ones."""
        await _sleep_until(self._begin)
        self._samples = [await look(self._nodes)]
        for fault in self._plan.schedule.faults:
            await _sleep_until(self._begin + self._late_s + fault.at_s)
            if len(self._samples) == 1:
                self._samples.append(await look(self._nodes))
            began, self._changing = time.monotonic(), fault.kind in NEWCOMERS
            await self._inject(fault)
            if self._changing:
                self._late_s += max(0.0, time.monotonic() - began - fault.lasts_s)
                self._changing = False

    async def _inject(self, fault: Fault) -> None:
        if self._plan.network == "namespaces" and fault.kind in LEFT_OUT:
            self._skipped.append(f"{fault.name}: needs --network proxy")
            return
        if fault.kind == "full" and not self._ballast.is_possible:
            self._skipped.append(f"{fault.name}: not enough free disk space")
            return
        if not await self._wait_healthy(HEALTHY_TIMEOUT_S):
            self._skipped.append(f"{fault.name}: the cluster had not recovered")
            return
        if not self._changing and time.monotonic() + fault.lasts_s > self._ends():
            self._skipped.append(f"{fault.name}: no time was left")
            return
        self._tell(f"{time.monotonic() - self._begin:6.1f} s  {fault.name}{fault.detail}")
        done = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            watch = group.create_task(self._watch(fault, done))
            happened = await self._faults.inflict(fault)
            until = self._begin + self._late_s + self._next_after(fault)
            caught_up = await self._time_catch_up(self._faults.victims(fault), until)
            done.set()
        self._watched += watch.result()
        self._happened.append((happened, caught_up))

    async def _time_catch_up(self, nodes: Sequence[str], until: float) -> float | None:
        """Return the longest catch-up time in seconds, or None on timeout."""
        took_s = [await self._auditor.time_catch_up(node, until) for node in nodes]
        return None if None in took_s else max(filter(None, took_s), default=0.0)

    async def _watch(self, fault: Fault, done: asyncio.Event) -> list[Said]:
        """Record a wiped node's responses from the moment it restarts."""
        if fault.kind != "wipe":
            return []
        while fault.node not in self._faults.wiped and not done.is_set():
            await asyncio.sleep(POLL_S)
        since = self._faults.wiped.pop(fault.node)
        reads = await self._auditor.watch(fault.node, done)
        return [Said(fault.node, p, read.record, since, read.answered) for p, read in reads]

    async def _finish(self, clients: Clients) -> tuple[End, dict[Place, dict[str, bytes | None]]]:
        """Heal, wait for convergence, read all replicas and stop the nodes."""
        began = time.monotonic()
        self._faults.heal()
        await self._nodes.start()
        await self._wait_healthy(HEALTHY_TIMEOUT_S)
        unknown = sum(int(answer["unknown"]) for answer in await clients.all(do="resolve"))
        self._tell("waiting for replicas to converge")
        differing = await self._wait_converged(CONVERGED_S)
        seconds = None if differing else time.monotonic() - began
        hints = await self._wait_hints_delivered(CONVERGED_S)
        items = await self._verify_cold_items(clients)
        replicas = await self._auditor.read_all()
        statuses = await self._nodes.stop()
        silent = N * len(replicas) - sum(map(len, replicas.values()))
        unheard = sum(not read for read in replicas.values())
        end = End(unknown, differing, silent, unheard, seconds, statuses, hints, items)
        return end, {ref: _records(read) for ref, read in replicas.items()}

    async def _wait_converged(self, timeout_s: float) -> int:
        """Return the number of keys that still differ."""
        until = time.monotonic() + timeout_s
        while (differing := await self._auditor.count_divergent()) and time.monotonic() < until:
            await asyncio.sleep(POLL_S)
        return differing

    async def _wait_hints_delivered(self, timeout_s: float) -> int | None:
        """Return the number of hints that remain."""
        until = time.monotonic() + timeout_s
        while (remaining := await self._nodes.hints()) != 0 and time.monotonic() < until:
            await asyncio.sleep(POLL_S)
        return remaining

    async def _verify_cold_items(self, clients: Clients) -> Found | None:
        if not self._plan.items:
            return None
        self._tell(f"reading {self._plan.items:,} items")
        return together([Found(**answer) for answer in await clients.all(do="verify_cold")])

    async def _wait_healthy(self, timeout_s: float) -> bool:
        until = time.monotonic() + timeout_s
        while not (healthy := await self._nodes.are_whole()) and time.monotonic() < until:
            await asyncio.sleep(POLL_S)
        return healthy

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

    def _create_clients(self) -> Clients:
        spec: dict[str, Any] = {
            "seeds": self._nodes.seeds,
            "seed": self._plan.schedule.seed,
            "tables": list(TABLES),
            "keys": self._plan.keys,
            "value_bytes": self._plan.value_bytes,
            "items": self._plan.items,
        }
        return Clients(LOAD, spec, self._plan.clients, self._directory)


async def _sleep_until(moment: float) -> None:
    await asyncio.sleep(max(0.0, moment - time.monotonic()))


async def _cancel(task: "asyncio.Task[None]") -> None:
    task.cancel()
    await asyncio.wait([task])


def _first_error(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _records(read: dict[str, Held]) -> dict[str, bytes | None]:
    return {node: one.record for node, one in read.items()}
