"""Orchestrates a drill.

start ─▶ load and faults ─▶ destroy and evict a region ─▶ converge ─▶ read ─▶ stop ─▶ check
"""

import asyncio
import pickle
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from typing import Any, NamedTuple

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.regions import checks
from dynamo_bench.chaos.regions.checks import DrillChecker, Evidence
from dynamo_bench.chaos.regions.cluster import (
    REGIONS,
    RegionalCluster,
    list_hosts,
    list_nodes,
    list_others,
    place_globally,
)
from dynamo_bench.chaos.regions.history import CANARY, TALLY, ClientHistory, Service, define_tables
from dynamo_bench.chaos.regions.recovery import RTO_S_MAX, Destruction, Outage, Rpo, list_required
from dynamo_bench.chaos.regions.schedule import ISOLATED_S, DrillSchedule, RegionFault
from dynamo_bench.chaos.transactions.checks import judge
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.logs import Log, add_timestamps

CLIENT_MODULE = "dynamo_bench.chaos.regions.client"
FIRST_WATERMARKS_S, CONVERGENCE_S = 60.0, 60.0
"""How long to wait for them."""
PARTITIONS = 64
"""Few, because the final scans of global tables take a round trip for each."""
AFTERWARDS_S = 3.0
"""The load after the last fault or the eviction."""
POLL_S = 0.5


class DrillResult(NamedTuple):
    verdicts: list[Verdict]
    rto_s: dict[str, dict[Service, float]]
    """By fault and service."""
    rpo: Rpo | None


class Drill:
    def __init__(self, schedule: DrillSchedule, directory: Path, log: Log) -> None:
        """Raises CannotMeasure without network namespaces."""
        self._schedule, self._directory = schedule, directory
        self._log = add_timestamps(log)
        self.cluster = RegionalCluster(directory, define_tables(schedule), partitions=PARTITIONS)
        self._survivors = list(REGIONS)
        self._outages: list[Outage] = []
        self._destruction: Destruction | None = None

    async def execute(self, stack: AsyncExitStack) -> DrillResult:
        """Raises CannotMeasure."""
        await self._start(stack)
        for fault in self._schedule.faults:
            await asyncio.sleep(fault.quiet_s)
            await self._inject(fault)
        await asyncio.sleep(AFTERWARDS_S)
        self._log("stopping the load")
        histories = await asyncio.gather(*(self._fetch(region, "stop") for region in REGIONS))
        clients: dict[str, ClientHistory] = dict(zip(REGIONS, histories, strict=True))
        keys: dict[str, list[str]] = defaultdict(list)
        for kind, key in sorted({each[:2] for client in histories for each in client.attempts}):
            keys[kind].append(key)
        refs = {step.ref for client in histories for step in client.steps}
        self.cluster.auditor.refs = [*refs, *((TALLY, key.encode()) for key in keys["increment"])]
        converged = await self._wait_for_convergence()
        self._log("reading the tables")
        replicas = await self.cluster.auditor.read_all()
        final = await self._fetch(self._survivors[0], "read_final", keys=keys)
        healthy = await self._stop_nodes(clients)
        self._log("checking")
        checker = DrillChecker(
            Evidence(clients, self._outages, self._destruction, replicas, *final)
        )
        verdicts = await asyncio.to_thread(checker.list_verdicts)
        resident = judge(checks.RESIDENT, self._search_disks(), f"in {self._schedule.residence}")
        rto_s = {str(outage.fault): seconds for outage, seconds in checker.list_rtos()}
        return DrillResult([converged, *verdicts, resident, healthy], rto_s, checker.measure_rpo())

    async def _start(self, stack: AsyncExitStack) -> None:
        schedule, cluster = self._schedule, self.cluster
        await cluster.start(stack)
        await cluster.start_clients(
            stack,
            CLIENT_MODULE,
            seed=schedule.seed,
            places=place_globally(schedule.order),
            residence=schedule.residence,
            served=REGIONS[schedule.seed % len(REGIONS)],
        )
        self._log("creating the transactional tables")
        await cluster.ask(schedule.order[0], "prepare")
        await cluster.wait_for_replication(FIRST_WATERMARKS_S)
        self._log("starting the load")
        await cluster.ask_all("start")

    async def _inject(self, fault: RegionFault) -> None:
        self._log(str(fault))
        cluster, began = self.cluster, time.monotonic()
        nodes = [cluster.nodes.by_name[name] for name in list_nodes(fault.region)]
        inside, outside = list_hosts(fault.region), list_hosts(*list_others(fault.region))
        if fault.kind == "partition":
            cluster.isolate(fault.region)
        elif fault.kind == "one-way":
            cluster.block(*((inside, outside) if fault.variant else (outside, inside)))
        elif fault.kind == "freeze":
            for node in nodes:
                node.signal(SIGSTOP)
        else:
            destroyed_at = await self._destroy(fault)
        await self._wait_for_service(fault, began)
        if fault.kind == "destroy":
            await self._evict(fault.region, destroyed_at)
            await self._wait_for_service(fault._replace(duration_s=0), time.monotonic())
        self._outages.append(Outage(fault, began, time.monotonic()))
        if fault.kind != "destroy":
            cluster.heal()
            for node in nodes:
                node.signal(SIGCONT)

    async def _destroy(self, fault: RegionFault) -> float:
        """Kill a region's nodes, unannounced by resets, and return when. Its client fails over."""
        cluster, names = self.cluster, list_nodes(fault.region)
        if fault.variant:
            cluster.isolate(fault.region)
            await asyncio.sleep(ISOLATED_S)
        for name in names:
            cluster.nodes.by_name[name].signal(SIGSTOP)
        destroyed_at = time.monotonic()
        cluster.heal()
        cluster.block(names, [*list_hosts(*list_others(fault.region)), fault.region])
        for name in names:
            await cluster.nodes.by_name[name].kill()
            cluster.nodes.names.remove(name)
        self._survivors.remove(fault.region)
        return destroyed_at

    async def _wait_for_service(self, fault: RegionFault, began: float) -> None:
        since = time.monotonic()
        await asyncio.sleep(began + fault.duration_s - since)
        while time.monotonic() < began + RTO_S_MAX + 2 * POLL_S:
            replies = await self.cluster.ask_all("list_services", since=since)
            if all({*list_required(fault, r)} <= {*replies[r]["kinds"]} for r in REGIONS):
                return
            await asyncio.sleep(POLL_S)

    async def _evict(self, region: str, destroyed_at: float) -> None:
        """First note the most recent watermark that any survivor reports."""
        lags = await asyncio.gather(*map(self.cluster.read_lags, list_nodes(*self._survivors)))
        watermark_ms = max((each[region]["watermark_ms"] for each in lags if each), default=0)
        if not watermark_ms:
            raise CannotMeasure(f"no surviving node reports its lag behind {region}")
        watermark = watermark_ms / 1000 - time.time() + time.monotonic()
        self._destruction = Destruction(region, destroyed_at, watermark)
        self._log(f"evict {region}")
        await self.cluster.ask(self._survivors[0], "evict", region=region)

    async def _wait_for_convergence(self) -> Verdict:
        auditor, began = self.cluster.auditor, time.monotonic()
        auditor.restrict(list_nodes(*self._survivors))
        while True:
            await auditor.refresh_ring()
            divergent, seconds = await auditor.count_divergent(), time.monotonic() - began
            if not divergent or seconds > CONVERGENCE_S:
                evidence = f"{divergent} of {len(auditor.refs)} keys differ after {seconds:.1f} s"
                return Verdict(checks.CONVERGED, not divergent, evidence)
            await asyncio.sleep(POLL_S)

    async def _stop_nodes(self, clients: Mapping[str, ClientHistory]) -> Verdict:
        problems = [error for client in clients.values() for error in client.errors]
        problems += await self.cluster.nodes.stop_and_list_problems()
        return judge(checks.HEALTHY, problems, "no exception, and no error but unavailability")

    def _search_disks(self) -> Iterator[str]:
        """Search every file of every node. The canary's own region shows that the search works."""
        for region in REGIONS:
            files = (path for path in self._directory.glob(f"{region}?/**/*") if path.is_file())
            found = next((path for path in files if CANARY in path.read_bytes()), None)
            if region != self._schedule.residence and found:
                yield f"it is in {found.relative_to(self._directory)}"
            if region == self._schedule.residence and not found:
                yield f"it is not even on the disks of {region}"

    async def _fetch(self, region: str, do: str, **arguments: Any) -> Any:
        """Run a command whose result is too large for a reply."""
        file = self._directory / f"{do}-{region}.pickle"
        await self.cluster.ask(region, do, file=str(file), **arguments)
        return pickle.loads(file.read_bytes())
