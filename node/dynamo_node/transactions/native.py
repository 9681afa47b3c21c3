"""Serves transactional requests that arrive over the native protocol."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import structlog

from dynamo.errors import Code, DynamoError, Failure, OutcomeUnknown
from dynamo.messages.events import Source
from dynamo.messages.transactions import (
    TRANSACTION_RESPONSE,
    TransactionRequest,
    TransactionResponse,
)
from dynamo.toolkit.process import offload
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.service.requests import SWEEP_TIMEOUT_MS, Sweep
from dynamo.transactions.service.server import TransactionService
from dynamo.transactions.service.wire import pack_error, unpack_request
from dynamo.transactions.storage.envelope import pack
from dynamo_node.api.callers import CURRENT_CALLER
from dynamo_node.runtime.node import Node
from dynamo_node.transactions.callers import GuardedCaller

OPEN_BYTES_MAX = 128 << 20
"""The size of the requests in progress. Further ones are refused as overloaded."""
TIMEOUT_MS_MAX = 600_000
DRAIN_S = 3.0
"""How long a stopping node waits for its commits, which others must otherwise recover."""

log = structlog.get_logger()


class NativeTransactions:
    def __init__(self, node: Node, service: TransactionService) -> None:
        self._node, self._service = node, service
        self.tasks: set[asyncio.Task[None]] = set()
        self._open_bytes = 0

    def accept(self, source: Source, message: TransactionRequest) -> Failure | None:
        """Start a request, or return why not."""
        session = self._node.find_session(source)
        if session is None:
            return Failure(Code.INVALID_REQUEST, "only clients can send transactional requests")
        if self._open_bytes >= OPEN_BYTES_MAX:
            reason = "the node has too many transactional requests in progress; retry in 20 ms"
            return Failure(Code.OVERLOADED, reason, retry_after_ms=20)
        self._open_bytes += len(message.body)
        caller = GuardedCaller(self._node.guard, session)
        task = asyncio.create_task(self._respond(source, caller, message))
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return None

    async def _respond(
        self, source: Source, caller: GuardedCaller, message: TransactionRequest
    ) -> None:
        CURRENT_CALLER.set(self._node.find_caller(source, message.id))
        try:
            request = unpack_request(message.body)
            limit_ms = SWEEP_TIMEOUT_MS if isinstance(request, Sweep) else TIMEOUT_MS_MAX
            reply = await self._service.serve(caller, request, min(message.deadline_ms, limit_ms))
            kind, body = "", pack(reply)
        except DynamoError as error:
            kind, body = pack_error(error)
        except Exception:
            log.exception("a transactional request failed")
            failure = Failure(Code.NOT_SERVING, "internal error; see the node's log")
            kind, body = pack_error(OutcomeUnknown(failure, ""))
        finally:
            self._open_bytes -= len(message.body)
        if (link := self._node.links().get(source)) is not None:
            response = TransactionResponse(TRANSACTION_RESPONSE, message.id, kind, body)
            self._node.send_to_client(link, response, len(body))


@asynccontextmanager
async def serve_transactions(node: Node) -> AsyncIterator[None]:
    """Run the node's service within the context, and let its commits finish on exit."""

    def begin_request() -> Engine:
        node.count_api_request()
        offload.enable()
        return node.transactions.get()

    node.transaction_service = TransactionService(
        begin_request, get_protocol=lambda: node.status.protocol
    )
    native = NativeTransactions(node, node.transaction_service)
    node.core.transactions.accept = native.accept
    try:
        yield
        node.core.transactions.accept = None
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_S):
                while native.tasks:
                    await asyncio.wait(native.tasks)
                await node.transactions.get().background.flush()
    finally:
        node.core.transactions.accept = None
        for task in native.tasks:
            task.cancel()
        await asyncio.gather(*native.tasks, return_exceptions=True)
