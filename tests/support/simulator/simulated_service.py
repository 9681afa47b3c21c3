"""The transaction service of simulated nodes, each with an engine on the node's own machine."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial

from scenarios.transaction_simulation.service import Administrator

from dynamo.errors import DynamoError
from dynamo.messages.events import Source
from dynamo.messages.transactions import (
    TRANSACTION_RESPONSE,
    TransactionRequest,
    TransactionResponse,
)
from dynamo.model.types import NodeId
from dynamo.testing.cluster.node import Process
from dynamo.transactions.service.server import TransactionService
from dynamo.transactions.service.wire import pack_error, unpack_request
from dynamo.transactions.storage.envelope import pack
from dynamo_client import connect
from simulator.simulated_loop import ClientProcess, Simulation


async def respond(
    node: Process, service: TransactionService, source: Source, message: TransactionRequest
) -> None:
    """Serve one request, and send the response from `node`."""
    request = unpack_request(message.body)
    try:
        kind, body = "", pack(await service.serve(Administrator(), request, message.deadline_ms))
    except DynamoError as error:
        kind, body = pack_error(error)
    response = TransactionResponse(TRANSACTION_RESPONSE, message.id, kind, body)
    node.post(node.links.send, source, (response,))


class NodeService:
    """Pause `process` whenever the node stops running, and call `attach` after a restart."""

    def __init__(self, simulation: Simulation, node: NodeId) -> None:
        self.process = ClientProcess(node)
        self._seed = simulation.cluster.config.node(node).seed
        self._machine = simulation.cluster.machines[node]
        self._tasks: set[asyncio.Task[None]] = set()
        self._service: TransactionService | None = None

    async def start(self, stack: AsyncExitStack) -> None:
        opening = stack.enter_async_context(connect(self._seed))
        host = await asyncio.create_task(opening, context=self.process.context)
        self._service = TransactionService(lambda: host.transactions._engines.renew_local().engine)
        self.attach()

    def attach(self) -> None:
        if self._service is not None:
            self._machine.process.core.transactions.accept = partial(self._accept, self._service)

    def _accept(
        self, service: TransactionService, source: Source, message: TransactionRequest
    ) -> None:
        responding = respond(self._machine.process, service, source, message)
        task = asyncio.create_task(responding, context=self.process.context)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
