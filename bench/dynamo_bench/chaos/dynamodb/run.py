"""Orchestrates a run. Node faults follow the schedule, and gateway faults overlap them.

start ─▶ load and faults, with a new index, a new stream and snapshots ─▶ heal ─▶ sweep ─▶ check
each snapshot ─▶ restore into a new cluster ─▶ read ─▶ sweep ─▶ check
"""

import asyncio
import time
from collections import Counter
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.ballast import Ballast
from dynamo_bench.chaos.checks.audit import Auditor
from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.dynamodb.gateways import (
    DURATIONS_S,
    GATEWAY_OFFSET,
    GatewayProcess,
    start_gateways,
)
from dynamo_bench.chaos.dynamodb.node_service import TOKEN_WRITES, NodeServiceGateway
from dynamo_bench.chaos.dynamodb.snapshots import SnapshotTaker, check_snapshot, judge_snapshots
from dynamo_bench.chaos.faults import FaultInjector
from dynamo_bench.chaos.schedule import MEMBERS_KILL, Fault, FaultSchedule
from dynamo_bench.chaos.transactions.checks import check_history, judge
from dynamo_bench.chaos.transactions.history import FinalState, History
from dynamo_bench.chaos.transactions.workload import Failed, Gateway, Mix, Workload
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.logs import Log, add_timestamps
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import LISTEN_OFFSET, PROXY_OFFSET, assign_addresses
from dynamo_bench.harness.network.conditions import CLIENTS, NetworkConditions
from dynamo_bench.harness.network.proxy import Proxy
from dynamo_bench.harness.nodes import FORK, GRPC, METRICS, NodeGroup
from dynamo_client import connect

NODES = 3
GROUPS, CLIENTS_PER_ROUND, ROUND_S = 12, 4, 1.0
"""Each round starts new clients on the next group, so a paused gateway cannot stall the load."""
GATEWAY_GAP_S = 5.0
"""The longest time between two faults of one gateway."""
DURING_CHANGE_S = 1.5
"""How long a node is partitioned, and then one paused, during a ring change without a kill."""
REQUIRED_FAULTS = (
    *(f"node {kind}" for kind in ("kill", "stop", "partition")),
    *(f"gateway {kind}" for kind in ("kill", "long pause", "partition")),
    "ring change",
)


class Result(NamedTuple):
    verdicts: list[Verdict]
    faults: Counter[str]
    requests: Counter[str]
    snapshots: Counter[str]


class DynamoDbRun:
    def __init__(self, schedule: FaultSchedule, gateways: int, directory: Path, log: Log) -> None:
        self._schedule, self._log = schedule, log
        joining = [name for fault in schedule.faults for name in fault.joining]
        names = [*node_names(NODES), *joining]
        offsets = (PROXY_OFFSET, LISTEN_OFFSET, GRPC, METRICS, GATEWAY_OFFSET)
        base = free_base_port(offsets, max(len(names), gateways))
        # A node that is cut off from CLIENTS is cut off from the first gateway and the snapshots.
        gateway_names = [CLIENTS, *(f"g{number}" for number in range(2, gateways + 1))]
        conditions = NetworkConditions([*names, *gateway_names[1:]])
        addresses = assign_addresses(names, base + PROXY_OFFSET, base + LISTEN_OFFSET)
        ports = {name: (site.port, site.listen_port) for name, site in addresses.items()}
        self._proxy, self._auditor = Proxy(conditions, ports), Auditor(addresses, [])
        self._nodes = NodeGroup(directory, addresses, {}, joining=joining, program=FORK)
        targets = self._nodes, conditions, Ballast(directory), self._auditor
        self._injector = FaultInjector(*targets, self._disturb_ring_change)
        self._overlapping_injector = FaultInjector(*targets)
        self._snapshots, self._rng = SnapshotTaker(self._nodes), Random(f"{schedule.seed} nodes")
        self._gateways = [
            GatewayProcess(name, port, self._nodes, conditions)
            for port, name in enumerate(gateway_names, base + GATEWAY_OFFSET)
        ]
        self._faults, self._history = Counter[str](), History(GROUPS)
        self._change_failures: list[str] = []

    async def execute(self) -> Result:
        """Raises CannotMeasure, or DynamoError if a snapshot cannot be restored."""
        try:
            async with AsyncExitStack() as processes:
                workload, final = await self._run_cluster(processes)
                health = await self._check_health(workload)
            self._log(f"checking {len(self._history.attempts):,} requests")
            verdicts = await asyncio.to_thread(check_history, self._history, final)
            restored = await self._check_snapshots()
        except* Failed as errors:
            raise CannotMeasure(f"a request kept failing: {errors.exceptions[0]}") from None
        verdicts += [restored, health]
        return Result(verdicts, +self._faults, workload.counts, self._snapshots.counts)

    async def _run_cluster(self, stack: AsyncExitStack) -> tuple[Workload, FinalState]:
        for resource in (self._proxy, self._nodes, self._auditor):
            await stack.enter_async_context(resource)
        await self._auditor.refresh_ring()
        endpoints: list[Gateway] = [*await start_gateways(stack, self._gateways)]
        db = await stack.enter_async_context(connect(*self._nodes.seeds, tls=False))
        endpoints.append(service := NodeServiceGateway(db, endpoints[-1]))
        workload = Workload(endpoints, self._history, Random(self._schedule.seed), time.time)
        await workload.prepare()
        service.counts.clear()
        await self._run_load_and_faults(workload)
        workload.counts.update(service.counts)
        self._log("reading the tables, indexes and streams")
        return workload, await workload.read_final_state()

    async def _check_snapshots(self) -> Verdict:
        """Only the first gets a cluster of the original size; one node starts faster."""
        checked = []
        for at, snapshot in enumerate(self._snapshots.completed):
            self._log(f"restoring {snapshot}")
            verdicts = await check_snapshot(snapshot, self._history, 1 if at else NODES)
            checked.append((snapshot, verdicts))
        return judge_snapshots(checked)

    async def _check_health(self, workload: Workload) -> Verdict:
        """Stop all processes, and judge them and the run's coverage."""
        for gateway in self._gateways:
            gateway.require_running()
            await gateway.kill()
        kinds = ("write", "write transaction", "read", "read transaction", "query")
        problems = [f"no {kind} succeeded" for kind in kinds if not workload.counts[f"{kind} done"]]
        problems += [] if workload.counts[TOKEN_WRITES] else [f"there were no {TOKEN_WRITES}"]
        problems += self._change_failures
        problems += [line for gateway in self._gateways for line in gateway.errors]
        problems += await self._nodes.stop_and_list_problems()
        problems += [f"there was no {kind}" for kind in REQUIRED_FAULTS if not self._faults[kind]]
        claim = "every fault occurs, requests succeed, ring changes finish, and no process fails"
        return judge(claim, problems, f"{self._faults['ring change']} ring changes")

    async def _run_load_and_faults(self, workload: Workload) -> None:
        async with asyncio.TaskGroup() as tasks:
            node_faults = tasks.create_task(self._inject_node_faults())
            for gateway in self._gateways:
                tasks.create_task(self._inject_gateway_faults(gateway, workload))
            tasks.create_task(workload.follow(0.2))
            tasks.create_task(self._snapshots.run())
            for round_ in count():
                if node_faults.done():
                    break
                if round_ == int(self._schedule.seconds / ROUND_S / 6):
                    tasks.create_task(workload.extend())
                for _ in range(CLIENTS_PER_ROUND):
                    tasks.create_task(workload.work(Mix(), round_ % GROUPS, ROUND_S))
                await asyncio.sleep(ROUND_S)
            workload.is_stopping = True
            self._snapshots.stop()

    async def _inject_node_faults(self) -> None:
        log = add_timestamps(self._log)
        for fault in self._schedule.faults:
            await asyncio.sleep(self._schedule.quiet_s)
            log(f"{fault.name}{fault.detail}")
            self._snapshots.fault = fault.kind
            if fault.kind != MEMBERS_KILL:
                delay_s = self._rng.uniform(0.1, 0.7) * fault.duration_s
                asyncio.get_running_loop().call_later(delay_s, self._snapshots.request)
            injected = await self._injector.inject(fault)
            self._snapshots.fault = ""
            self._faults[f"node {fault.kind}"] += 1
            self._faults["ring change"] += len(injected.changes)
            self._change_failures += [each.failure for each in injected.changes if each.failure]
        await asyncio.sleep(self._schedule.quiet_s)

    async def _disturb_ring_change(self, has_kill: bool) -> None:
        self._snapshots.request()
        for kind in () if has_kill else ("partition", "stop"):
            node, variant = self._rng.choice(self._nodes.names), self._rng.randrange(2)
            await self._overlapping_injector.inject(Fault(kind, node, 0, DURING_CHANGE_S, variant))
            self._faults[f"node {kind} after a ring change began"] += 1

    async def _inject_gateway_faults(self, gateway: GatewayProcess, workload: Workload) -> None:
        rng, kinds = Random(f"{self._schedule.seed} {gateway.name}"), list[str]()
        # Ending a partition of CLIENTS would also end a node's partition from it.
        choices = [kind for kind in DURATIONS_S if (gateway.name, kind) != (CLIENTS, "partition")]
        while True:
            await asyncio.sleep(rng.uniform(0.2, 1.0) * GATEWAY_GAP_S)
            if workload.is_stopping:
                return
            kinds = kinds or rng.sample(choices, len(choices))
            self._faults[f"gateway {(kind := kinds.pop())}"] += 1
            await gateway.suffer(kind, rng.uniform(*DURATIONS_S[kind]))
