"""One pipelined stream: read ahead within bounds, run the steps, respond in order.

Invariant: unless the call is cancelled, expires or goes unread, each started request is answered
before the stream ends. Each unanswered request but the oldest holds one of the node's call slots,
so a stream cannot make the node hold more than unary calls can.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from dynamo.coordination.state import DEADLINE_MS_MAX
from dynamo.errors import Code, Failure
from dynamo_node.api.batches import check_item_count
from dynamo_node.api.errors import to_error
from dynamo_node.api.grpc.calls import Context
from dynamo_node.api.grpc.pipeline.executor import StepExecutor
from dynamo_node.api.grpc.pipeline.ordering import ItemOrder, Step
from dynamo_node.api.grpc.pipeline.results import Results
from dynamo_node.api.service import (
    STOPPING,
    ApiService,
    choose_timeout_ms,
    start_countdown,
)
from dynamo_protos.pipeline_pb2 import PipelineRequest

REQUESTS_MAX = 64
OPERATIONS_MAX = 1024
REQUEST_BYTES_MAX = 16 << 20
"""A stream is not read while its unanswered requests reach one of these limits. Raising them: more
memory, and more of a request's timeout is spent waiting; lowering them: less overlap."""
TIMEOUT_MS_DEFAULT = 5000
WRITE_TIMEOUT_S = 60.0
"""How long a client may leave responses unread."""


class _Unanswered(NamedTuple):
    results: Results
    tasks: list[asyncio.Task[None]]
    operations: int
    size: int


class PipelineStream:
    """The state of one `Execute` call. Its tasks inherit the call's context variables."""

    def __init__(self, api: ApiService, executor: StepExecutor, context: Context) -> None:
        self._api, self._executor, self._context = api, executor, context
        self._order = ItemOrder()
        self._running: dict[Step, asyncio.Task[None]] = {}
        self._unanswered: deque[_Unanswered] = deque()
        self._operations = self._bytes = self._call_slots = 0
        self._has_work = asyncio.Event()
        self._has_answered = asyncio.Event()

    async def serve(self, requests: AsyncIterator[PipelineRequest]) -> None:
        """Answer requests until the client half-closes. Raises DynamoError to end earlier."""
        reader = asyncio.create_task(self._read(requests))
        reader.add_done_callback(lambda _: self._has_work.set())
        self._api.on_stop.add(reader.cancel)
        try:
            while self._unanswered or not reader.done():
                if self._unanswered:
                    await self._answer_oldest()
                else:
                    self._has_work.clear()
                    await self._has_work.wait()
            if reader.cancelled():
                raise to_error(STOPPING)
            reader.result()
        finally:
            self._api.on_stop.remove(reader.cancel)
            for task in (reader, *self._running.values()):
                task.cancel()
            self._running.clear()
            self._release_call_slots(keep=0)

    async def _read(self, requests: AsyncIterator[PipelineRequest]) -> None:
        async for request in requests:
            check_item_count(len(request.operations))
            while self._unanswered and not self._reserve_room():
                self._has_answered.clear()
                await self._has_answered.wait()
            self._start(request)

    def _reserve_room(self) -> bool:
        has_room = (
            len(self._unanswered) < REQUESTS_MAX
            and self._operations < OPERATIONS_MAX
            and self._bytes < REQUEST_BYTES_MAX
            and self._api.has_spare_calls()
            and self._api.begin_call()
        )
        if has_room:
            self._call_slots += 1
        return has_room

    def _release_call_slots(self, keep: int) -> None:
        while self._call_slots > keep:
            self._call_slots -= 1
            self._api.end_call()

    def _start(self, request: PipelineRequest) -> None:
        limit_ms = choose_timeout_ms(self._context.time_remaining(), DEADLINE_MS_MAX)
        left_ms = start_countdown(min(request.timeout_ms or TIMEOUT_MS_DEFAULT, limit_ms))
        started = _Unanswered(Results(request), [], len(request.operations), request.ByteSize())
        for step in self._order.plan(request.operations):
            self._running[step] = asyncio.create_task(self._run(step, started.results, left_ms))
            started.tasks.append(self._running[step])
        self._unanswered.append(started)
        self._operations += started.operations
        self._bytes += started.size
        self._has_work.set()

    async def _run(self, step: Step, results: Results, left_ms: Callable[[], int]) -> None:
        for earlier in step.after:
            if earlier in self._running:
                # A plain await would pass a cancellation down the whole chain recursively.
                await asyncio.shield(self._running[earlier])
        await self._executor.run(step, results, left_ms)
        self._order.finish(step)
        del self._running[step]

    async def _answer_oldest(self) -> None:
        oldest = self._unanswered[0]
        for task in oldest.tasks:
            await task
        try:
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await self._context.write(oldest.results.response)
        except TimeoutError:
            reason = f"the client took no response in {WRITE_TIMEOUT_S:g} s; receive while sending"
            raise to_error(Failure(Code.DEADLINE_EXCEEDED, reason, unknown=True)) from None
        self._unanswered.popleft()
        self._operations -= oldest.operations
        self._bytes -= oldest.size
        self._release_call_slots(keep=max(len(self._unanswered) - 1, 0))
        self._has_answered.set()
