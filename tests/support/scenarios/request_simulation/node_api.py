"""The production API services and transaction engine on each simulated node process."""

import asyncio
from itertools import count
from typing import Any

from simulator.simulated_loop import Simulation
from simulator.simulated_service import respond

from dynamo.config import ClusterConfig, TableConfig
from dynamo.messages.events import Source
from dynamo.messages.registry import SPECS
from dynamo.messages.strong import STRONG_PUT
from dynamo.messages.transactions import TransactionRequest
from dynamo.testing.cluster.network import Messages
from dynamo.testing.cluster.node import Process
from dynamo.transactions.service.server import TransactionService
from dynamo_node.api.batches import BatchService
from dynamo_node.api.node_api import Request, Response
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.retries import send_with_retries
from dynamo_node.api.service import ApiService
from dynamo_node.api.strong import StrongService
from dynamo_node.transactions.store import NodeEngine

POLL_MS = 20.0


class LocalNode:
    """A `NodeApi`. To its process it is a client connection that no network fault affects.

    Once the process has ended, calls time out, so their writes are unknown as for a gRPC caller.
    """

    def __init__(self, process: Process) -> None:
        self._process, self._ids = process, count(1)
        self._calls: dict[int, asyncio.Future[Response]] = {}
        self._strong_puts: list[Any] = []
        self.names = ("api", process.name)
        process.links.accept_client(self)

    @property
    def config(self) -> ClusterConfig:
        return self._process.core.config

    def table_by_name(self, name: str) -> TableConfig | None:
        return self.config.table(name)

    def tables(self) -> tuple[TableConfig, ...]:
        return self.config.tables

    async def call(self, message: Request, deadline_ms: int) -> Response:
        return await send_with_retries(self._call_once, message, deadline_ms)

    def send(self, side: int, messages: Messages) -> None:
        """Take the process's responses."""
        for message in messages:
            call = self._calls.pop(getattr(message, "id", 0), None)
            if call is not None and not call.done():
                call.set_result(message)

    def close(self, side: int, reason: str) -> None:
        self._calls.clear()

    async def _call_once(self, message: Request, deadline_ms: int) -> Response:
        message = message._replace(id=next(self._ids))
        if SPECS[message.kind].has_deadline:
            message = message._replace(deadline_ms=deadline_ms)
        call = self._calls[message.id] = asyncio.get_running_loop().create_future()
        # As in the daemon, concurrent strong puts reach the core in one event.
        queue = self._strong_puts if message.kind == STRONG_PUT else []
        if not queue:
            self._process.world.at(0, self._deliver, queue)
        queue.append(tuple(message))
        return await call

    def _deliver(self, queue: list[Any]) -> None:
        self._process.received(self, tuple(queue), self._process.world.now)
        queue.clear()


class Services:
    """What the daemon builds around its core, without the gRPC server and the upkeep."""

    def __init__(self, process: Process, session: int, tasks: asyncio.TaskGroup) -> None:
        node, core, world = LocalNode(process), process.core, process.world

        def build_api(session: int, is_internal: bool) -> ApiService:
            skew_ms = node.config.timing.skew_ms_max
            ids = OperationIds(
                session, skew_ms, lambda: core.clock.peek_ms(process.clock.instant())
            )
            return ApiService(node, ids, calls_max=1, is_internal=is_internal)

        def accept(source: Source, message: TransactionRequest) -> None:
            tasks.create_task(respond(process, service, source, message))

        self.api = build_api(session, is_internal=False)
        self.batches, self.strong = BatchService(self.api), StrongService(self.api)
        self.engine = NodeEngine(
            build_api(session + 1, is_internal=True),
            lambda: core.kernel.state.ring,
            lambda: core.clock.is_checked_at(world.now),
            core.clock.limit_deletion_ms,
            lambda: core.kernel.state.rewinds,
        )
        service = TransactionService(self.engine.get)
        core.transactions.accept = accept


class NodeServices:
    """Gives every process its `Services` shortly after it starts."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation, self._rng = simulation, simulation.world.rng("node services")
        self._started: dict[Process, Services] = {}

    async def run(self) -> None:
        """Serve until cancelled."""
        cluster = self._simulation.cluster
        async with asyncio.TaskGroup() as tasks:
            try:
                while True:
                    for process in map(cluster.accepting, cluster.machines):
                        if process is not None and process not in self._started:
                            session = self._rng.getrandbits(63)
                            self._started[process] = Services(process, session, tasks)
                    await self._simulation.passing(POLL_MS)
            finally:
                for process in self._started:
                    process.core.transactions.accept = None

    def choose(self) -> Services | None:
        """Return the services of a random member, or None if it accepts no calls."""
        cluster = self._simulation.cluster
        return self._started.get(cluster.accepting(self._rng.choice(cluster.topology.members)))
