"""Orchestrates a gray-failure run.

start ─▶ for each fault: control ─▶ fault ─▶ heal ─▶ wait until clients use the node again
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from time import monotonic
from typing import Any, NamedTuple

from dynamo_bench.chaos.dynamodb.gateways import GATEWAY_OFFSET, GatewayServer
from dynamo_bench.chaos.gray import requests
from dynamo_bench.chaos.gray.catalog import NODE_FAULTS, OVERLOAD, GrayFault
from dynamo_bench.chaos.gray.etcd.cluster import FOLLOWER, PORT_OFFSETS, ROLES, EtcdCluster
from dynamo_bench.chaos.gray.faults import SICK, SickHost
from dynamo_bench.chaos.gray.recorder import parse_summaries
from dynamo_bench.chaos.gray.results import (
    ADAPT_S,
    OVERLOAD_FACTOR,
    FaultResult,
    Overload,
    Summaries,
)
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually, find_unsettled
from dynamo_bench.chaos.load import neighbour
from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.harness.clients import ClientProcesses, Reply
from dynamo_bench.harness.cluster import NODES, CannotMeasure, free_base_port
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.network.namespaces import own_network
from dynamo_bench.harness.nodes import GRPC, METRICS, NodeGroup
from dynamo_bench.harness.security import ClusterSecrets, client_environment
from dynamo_client import DynamoError, connect

LOAD, ETCD_LOAD = "dynamo_bench.chaos.gray.load", "dynamo_bench.chaos.gray.etcd.load"
HEALTHY = "n1"
"""The node whose gRPC port takes the load, and that receives the administrator's changes."""
CONTROL_S = 5.0
CHANGE_AFTER_S = 2.0
CAPACITY_S = 3.0
RECOVERY_S = 30.0
POLL_S = 0.5
"""A status costs each node milliseconds, so faster polling would show in the latencies."""
SAMPLE_S = 1.0
RETURNED_SHARE = 0.25
"""The sick node is in use again once it coordinates this share of the puts that it did at first."""
COORDINATED = 'dynamo_operation_seconds_count{operation="put",outcome="ok"}'


class GrayPlan(NamedTuple):
    faults: Sequence[GrayFault]
    seconds: float
    """The duration of each fault."""
    rate: float
    """Requests a second, in equal parts through each interface."""
    has_etcd: bool
    is_secure: bool = False


class GrayRun:
    def __init__(self, plan: GrayPlan, directory: Path) -> None:
        self._plan, self._directory = plan, directory
        names = node_names(NODES + sum(fault.change == "ring" for fault in plan.faults))
        self._joining, self._numbers = names[NODES:], count()
        offsets = [offset for pair in PORT_OFFSETS.values() for offset in pair]
        self._port = free_base_port((0, GRPC, METRICS, GATEWAY_OFFSET, *offsets), len(names))
        self._host = SickHost(directory, names, self._port, {fault.kind for fault in plan.faults})
        network = self._host.network
        self._sites = network.addresses if network else assign_addresses(names, *[self._port] * 2)
        sick = self._sites[SICK]
        self._sites[SICK] = sick._replace(prefix=(*sick.prefix, *self._host.disk_prefix))
        tables = requests.TABLES | neighbour.TABLES
        self._secrets = ClusterSecrets(directory, names) if plan.is_secure else None
        self._nodes = NodeGroup(
            directory,
            self._sites,
            {},
            joining=self._joining,
            tables=tables,
            timing={},
            secrets=self._secrets,
        )
        self._sick = self._nodes.by_name[SICK]
        self._sick.wrapper = self._host.clock_prefix
        self._host.servers.append(self._sick)
        self._operator = Operator(lambda: [self._nodes.seed(HEALTHY)])

    async def start(self, stack: AsyncExitStack) -> None:
        """Run the servers and the load until the stack unwinds. Raises CannotMeasure."""
        tls = self._secrets.client.files if self._secrets else None
        stack.enter_context(client_environment(tls.environment() if tls else {}))
        if self._host.network:
            stack.enter_context(own_network())
            await stack.enter_async_context(self._host.network)
        nodes = await stack.enter_async_context(self._nodes)
        options = ("--tls-ca", str(tls.ca), "--tls-cert", str(tls.cert)) if tls else ()
        port = self._port + GATEWAY_OFFSET
        gateway = GatewayServer(
            "the gateway", port, lambda: nodes.seeds, options, log=self._directory / "gateway.log"
        )
        stack.push_async_callback(gateway.kill)
        await gateway.start()
        self._admin = await stack.enter_async_context(connect(nodes.seed(HEALTHY)))
        site = self._sites[HEALTHY]
        spec = {"grpc": f"{site.address}:{site.port + GRPC}", "gateway_port": gateway.port}
        self._load = await self._start_client(stack, LOAD, spec)
        self._neighbour = await self._start_client(stack, neighbour.MODULE, {})
        try:
            if self._plan.has_etcd:
                await self._start_etcd(stack)
            await eventually(self._find_unsettled, RECOVERY_S)
        except Violation as error:
            raise CannotMeasure(str(error)) from None
        self._healthy_puts = await self._count_puts()

    async def measure_all(self) -> AsyncIterator[FaultResult]:
        """Yield each fault's result. Raises CannotMeasure if the cluster does not recover."""
        for fault in self._plan.faults:
            yield await self._measure(fault)
            if problem := await self._wait_until_settled():
                raise CannotMeasure(f"the run ends at {fault.name}: {problem}")

    async def _start_client(
        self, stack: AsyncExitStack, module: str, spec: dict[str, Any]
    ) -> ClientProcesses:
        directory = self._directory / f"client-{next(self._numbers)}"
        directory.mkdir()
        shared = {"seeds": self._nodes.seeds, "rate": self._plan.rate / len(requests.INTERFACES)}
        return await stack.enter_async_context(ClientProcesses(module, shared | spec, 1, directory))

    async def _start_etcd(self, stack: AsyncExitStack) -> None:
        sites, sick = [self._sites[at] for at in self._nodes.names], self._nodes.names.index(SICK)
        clusters = {role: EtcdCluster(role, self._directory, sites) for role in ROLES}
        for cluster in clusters.values():
            await cluster.start(stack)
            self._host.servers.append(cluster.members[sick])
        spec = {"addresses": {role: at.addresses for role, at in clusters.items()}, "sick": sick}
        self._etcd_load = await self._start_client(stack, ETCD_LOAD, spec)
        self._etcd_neighbour = await self._start_client(stack, ETCD_LOAD, spec)
        await eventually(self._find_unsettled, RECOVERY_S)
        await self._etcd_load.all(do="start")

    async def _measure(self, fault: GrayFault) -> FaultResult:
        seconds, capacity, overload, neighbours = self._plan.seconds, 0.0, None, {}
        has_etcd = self._plan.has_etcd and not fault.etcd_exemption
        if self._plan.has_etcd:
            shares_fault = has_etcd and fault.kind in NODE_FAULTS
            await self._etcd_load.all(do="resume" if shares_fault else "pause")
        if fault.kind == OVERLOAD:
            reply = await self._neighbour.ask(do="measure_capacity", seconds=CAPACITY_S)
            capacity = reply["ops_per_s"]
            await asyncio.sleep(ADAPT_S)
        if fault.change == "ring":
            await self._nodes.join(self._joining[0])
        await asyncio.sleep(CONTROL_S)
        began_s, problems = monotonic(), []
        adapted = began_s + ADAPT_S, began_s + seconds
        if fault.kind in NODE_FAULTS:
            _, problem = await asyncio.gather(
                self._host.suffer(fault.kind, seconds), self._change(fault.change)
            )
            problems.append(problem)
        elif fault.kind == OVERLOAD:
            rate = OVERLOAD_FACTOR * capacity
            reply = await self._neighbour.ask(do="overload", rate=rate, seconds=seconds)
            overload = Overload(capacity, neighbour.OverloadCounts(**reply))
            adapted = began_s + seconds + ADAPT_S, began_s + seconds + ADAPT_S + CONTROL_S
            await asyncio.sleep(max(0.0, adapted[1] - monotonic()))
        else:
            neighbours["dynamo-kv"] = await self._disturb(self._neighbour, fault)
        problems.append(await self._recover(fault))
        whole = began_s, monotonic()
        periods = {"control": (began_s - CONTROL_S, began_s), "whole": whole, "adapted": adapted}
        summaries = parse_summaries(await self._load.ask(do="summarize", periods=periods))
        etcd: Summaries = {}
        if has_etcd and fault.kind in NODE_FAULTS:
            etcd = await self._summarize_etcd(whole)
        elif has_etcd:
            neighbours["etcd"], etcd = await self._disturb_etcd(fault)
        return FaultResult(
            fault,
            **summaries,
            etcd=etcd,
            problems=tuple(filter(None, problems)),
            overload=overload,
            neighbours=neighbours,
        )

    async def _disturb(self, client: ClientProcesses, fault: GrayFault) -> Reply:
        return await client.ask(do="disturb", kind=fault.kind, seconds=self._plan.seconds)

    async def _disturb_etcd(self, fault: GrayFault) -> tuple[Reply, Summaries]:
        """A neighbour takes the whole machine, so each store has a turn of its own."""
        await self._load.all(do="pause")
        await self._etcd_load.all(do="resume")
        began_s = monotonic()
        achieved = await self._disturb(self._etcd_neighbour, fault)
        summaries = await self._summarize_etcd((began_s, monotonic()))
        await self._load.all(do="resume")
        return achieved, {FOLLOWER: summaries[FOLLOWER]}

    async def _summarize_etcd(self, period: tuple[float, float]) -> Summaries:
        reply = await self._etcd_load.ask(do="summarize", periods={"whole": period})
        return parse_summaries(reply)["whole"]

    async def _change(self, change: str) -> Problem:
        """Make an administrator's change through a healthy node; return why it failed."""
        if not change:
            return None
        await asyncio.sleep(CHANGE_AFTER_S)
        name = f"unrelated-{next(self._numbers)}"
        try:
            if change == "ring":
                name = self._joining[0]
                place = "--zone", self._nodes.zones[name], "--address", self._nodes.seed(name)
                await self._operator.member("commit", "join", name, *place)
                self._nodes.names.append(name)
                return None
            async with connect(self._nodes.seed(HEALTHY)) as db:
                if change == "table":
                    await db.create_table(name)
                else:
                    await db.security.create_user(name)
        except (CommandFailed, DynamoError) as error:
            return f"the {change} change failed: {error}"
        return None

    async def _recover(self, fault: GrayFault) -> Problem:
        """Return to three healthy nodes that are all in use; return what prevents that."""

        async def find_unused() -> Problem:
            is_used = await self._count_puts() >= RETURNED_SHARE * self._healthy_puts
            return None if is_used else f"clients have not returned to {SICK}"

        try:
            await eventually(self._find_unsettled, RECOVERY_S)
            if fault.change == "ring":
                await self._remove_joined_node()
            await eventually(find_unused, RECOVERY_S)
        except (CommandFailed, Violation) as error:
            return str(error)
        return None

    async def _remove_joined_node(self) -> None:
        name = self._joining.pop(0)
        if name in self._nodes.names:
            await self._operator.member("commit", "leave", name, "--wait")
            await self._nodes.leave(name)
        await self._nodes.by_name[name].kill()

    async def _wait_until_settled(self) -> Problem:
        try:
            await eventually(self._find_unsettled, RECOVERY_S)
        except Violation as error:
            return str(error)
        return None

    async def _find_unsettled(self) -> Problem:
        await asyncio.sleep(POLL_S)
        problem = await find_unsettled(self._admin, self._nodes.names)
        if problem or not self._plan.has_etcd:
            return problem
        return str((await self._etcd_load.ask(do="find_problem"))["problem"])

    async def _count_puts(self) -> float:
        """Return how many puts the sick node coordinates in the next SAMPLE_S."""
        before = await self._sick.metrics()
        await asyncio.sleep(SAMPLE_S)
        after = await self._sick.metrics()
        return after.get(COORDINATED, 0) - before.get(COORDINATED, 0) if before and after else 0
