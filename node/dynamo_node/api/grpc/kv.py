"""The methods of `dynamo.v1.KV`: parse, ask the node through its door, render. No rule is here.

    request -> Put | Get | Touch | OutcomeRequest -> door -> PutResponse | GetResponse | … -> response
            '-> Failure -----------------------> Failed ---> status code with details

What this file decides is only what gRPC leaves open: which deadline a call has, and the id of a
write whose client gave none.
"""

import asyncio
from collections.abc import Callable
from typing import Never, TypeAlias, TypeVar

from grpc.aio import ServicerContext

from dynamo.config import ClusterConfig, TableConfig
from dynamo.crdt.changes import increments_counter
from dynamo.errors import Code, Failure, InvalidRequest, KeyTooLarge
from dynamo.messages.batch import BatchPut
from dynamo.messages.kv import (
    GET,
    OUTCOME_REQUEST,
    PUT,
    Get,
    GetResponse,
    OutcomeRequest,
    OutcomeResponse,
    Put,
    PutResponse,
)
from dynamo.messages.membership import AdminRequest
from dynamo.messages.strong import StrongPut
from dynamo.messages.ttl import TouchResponse
from dynamo.model.hlc import HybridClock
from dynamo.model.ranges import RangeScan
from dynamo.model.types import OperationId
from dynamo.records.operation_token import OperationToken, decode_operation
from dynamo.records.record import operation_id
from dynamo_node.api.grpc.batches import Batches, Named, refusal
from dynamo_node.api.grpc.changes import tell_changes
from dynamo_node.api.grpc.documents import change_of, response_of
from dynamo_node.api.grpc.errors import failure_in, status_of
from dynamo_node.api.grpc.pages import Pages, query_walk, scan_walk
from dynamo_node.api.grpc.ttl import touch_of, ttl_ms_of
from dynamo_node.api.node_api import Answer, NodeApi, Request
from dynamo_node.api.operation_ids import allow_for_repeats, identify_write
from dynamo_protos import kv_pb2, kv_pb2_grpc

DEADLINE_MS_DEFAULT = 1000
DEADLINE_MS_MAX = 60_000
"""A call may hold its place no longer. Raising it: dead clients hold places longer."""
ANSWER_MARGIN_MS_MAX = 40
"""The node gets a tenth less time than the caller has, at most this, so that its typed answer
arrives before gRPC's bare DEADLINE_EXCEEDED."""
RETRY_AFTER_MS = 50
NODE_LATE_MS = 20
"""How long after its deadline a node may answer before the edge answers in its place."""

Write: TypeAlias = kv_pb2.PutRequest | kv_pb2.DeleteRequest | kv_pb2.ChangeRequest
AnyRequest = TypeVar("AnyRequest")
AnyPages = TypeVar("AnyPages", kv_pb2.QueryRequest, kv_pb2.ScanRequest)
AnyResponse = TypeVar("AnyResponse")
Context: TypeAlias = ServicerContext[AnyRequest, AnyResponse]

_OUTCOMES = {
    "applied": kv_pb2.OUTCOME_APPLIED,
    "not applied": kv_pb2.OUTCOME_NOT_APPLIED,
    "unknown": kv_pb2.OUTCOME_UNKNOWN,
}


class OperationIds:
    """Makes the ids of writes whose clients gave none; knows the largest stamp seen here."""

    def __init__(self, session: int, skew_ms_max: int, wall_ms: Callable[[], int]) -> None:
        self._session, self._wall_ms = session, wall_ms
        self._clock = HybridClock(skew_ms_max)
        self._sequence = 0

    def next(self) -> OperationId:
        """An id that nobody else makes."""
        self._sequence = (self._sequence + 1) & 0xFFFFFFFF
        return operation_id(self._clock.next(self._wall_ms()), self._session, self._sequence)

    def learn(self, stamp: int) -> None:
        """Stay above a stamp that the node has answered with."""
        self._clock.observe(stamp, self._wall_ms())


class KvService(kv_pb2_grpc.KVServicer):
    """The servicer; it counts its open calls, so that they can be waited for."""

    def __init__(self, door: NodeApi, ids: OperationIds, calls_max: int) -> None:
        self.door, self.ids, self._calls_max = door, ids, calls_max
        self._batches = Batches(self.asked)
        self._open_calls = 0
        self._stopping = False
        self._idle = asyncio.Event()
        self._idle.set()

    async def drained(self) -> None:
        """Refuse calls from now on, and return once none is open."""
        self._stopping = True
        await self._idle.wait()

    async def Get(
        self, request: kv_pb2.GetRequest, context: Context[kv_pb2.GetRequest, kv_pb2.GetResponse]
    ) -> kv_pb2.GetResponse:
        """Siblings and context."""
        deadline_ms = self.entered(context)
        answer: Answer | Failure
        if (table := self.door.table_by_name(request.table)) is None:
            answer = unknown_table(request.table)
        elif request.HasField("r") and not request.r:
            answer = _no_quorum("r", table)
        else:
            place = (table.id, request.key, request.sort_key)
            how = (request.r, request.strict, request.blocking_repair)
            message = Get(GET, 0, deadline_ms, 0, *place, *how)
            answer = await self.asked(message, deadline_ms)
        if not isinstance(answer, GetResponse):
            await abort(context, answer, None)
        self.ids.learn(answer.stamp)
        assert table is not None, "it was read"
        return response_of(table, answer)

    async def Query(  # type: ignore[override]  # it writes pages itself, to give up on slow readers
        self,
        request: kv_pb2.QueryRequest,
        context: Context[kv_pb2.QueryRequest, kv_pb2.ItemsPage],
    ) -> None:
        """The items of a partition key, in order."""
        await self._stream(request, context, query_walk)

    async def Scan(  # type: ignore[override]
        self,
        request: kv_pb2.ScanRequest,
        context: Context[kv_pb2.ScanRequest, kv_pb2.ItemsPage],
    ) -> None:
        """All items of a table."""
        await self._stream(request, context, scan_walk)

    async def Watch(  # type: ignore[override]
        self,
        request: kv_pb2.WatchRequest,
        context: Context[kv_pb2.WatchRequest, kv_pb2.ChangesPage],
    ) -> None:
        """What is written in a table."""
        time_ms = self.entered(context, DEADLINE_MS_MAX)
        failure: Answer | Failure | None = unknown_table(request.table)
        if (table := self.door.table_by_name(request.table)) is not None:
            failure = await tell_changes(table, request.cursor, time_ms, self.asked, context.write)
        if failure is not None:
            await abort(context, failure, None)

    async def Put(
        self, request: kv_pb2.PutRequest, context: Context[kv_pb2.PutRequest, kv_pb2.PutResponse]
    ) -> kv_pb2.PutResponse:
        """One value in place of those that the context covers."""
        token, answer = await self._written(request, request.value, self.entered(context))
        if not isinstance(answer, PutResponse):
            await abort(context, answer, token)
        return kv_pb2.PutResponse(context=answer.context, operation_id=token)

    async def Delete(
        self,
        request: kv_pb2.DeleteRequest,
        context: Context[kv_pb2.DeleteRequest, kv_pb2.DeleteResponse],
    ) -> kv_pb2.DeleteResponse:
        """Nothing in place of the values that the context covers."""
        token, answer = await self._written(request, None, self.entered(context))
        if not isinstance(answer, PutResponse):
            await abort(context, answer, token)
        return kv_pb2.DeleteResponse(context=answer.context, operation_id=token)

    async def Change(
        self,
        request: kv_pb2.ChangeRequest,
        context: Context[kv_pb2.ChangeRequest, kv_pb2.PutResponse],
    ) -> kv_pb2.PutResponse:
        """One change of an item that merges by itself."""
        deadline_ms = self.entered(context)
        try:
            change = change_of(request)
        except InvalidRequest as error:
            wrong = Failure(Code.INVALID_REQUEST, str(error))
            await abort(context, wrong, request.operation_id)
        token, answer = await self._written(request, change, deadline_ms)
        if not isinstance(answer, PutResponse):
            await abort(context, answer, token)
        return kv_pb2.PutResponse(context=answer.context, operation_id=token)

    async def BatchGet(
        self,
        request: kv_pb2.BatchGetRequest,
        context: Context[kv_pb2.BatchGetRequest, kv_pb2.BatchGetResponse],
    ) -> kv_pb2.BatchGetResponse:
        """A result for each item."""
        deadline_ms = self.entered(context)
        items = [(item.key, item.sort_key) for item in request.items]
        zero = "r" if request.HasField("r") and not request.r else ""
        table = self._table(request.table, zero, refusal(items, 0, twice=True))
        if isinstance(table, Failure):
            await abort(context, table, None)
        return await self._batches.get(table, request, deadline_ms)

    async def BatchPut(
        self,
        request: kv_pb2.BatchPutRequest,
        context: Context[kv_pb2.BatchPutRequest, kv_pb2.BatchPutResponse],
    ) -> kv_pb2.BatchPutResponse:
        """A result for each write."""
        deadline_ms = self.entered(context)
        items = [(write.key, write.sort_key) for write in request.writes]
        size = sum(len(write.value) for write in request.writes)
        zero = "w" if request.HasField("w") and not request.w else ""
        table = self._table(request.table, zero, refusal(items, size, twice=False))
        if isinstance(table, Failure):
            if table.code is Code.UNKNOWN_TABLE:  # other nodes may know a new table already
                table = table._replace(unknown=any(each.operation_id for each in request.writes))
            await abort(context, table, "")
        if table.conflict_rule == "crdt":
            told = f"{table.name} has documents; a batch writes plain values"
            await abort(context, Failure(Code.INVALID_REQUEST, told), "")
        named = [self._named(table, write) for write in request.writes]
        response, newest = await self._batches.put(table, request, named, deadline_ms)
        self.ids.learn(newest)
        return response

    async def Touch(
        self,
        request: kv_pb2.TouchRequest,
        context: Context[kv_pb2.TouchRequest, kv_pb2.TouchResponse],
    ) -> kv_pb2.TouchResponse:
        """The same values for longer."""
        deadline_ms = self.entered(context)
        answer: Answer | Failure
        if (table := self.door.table_by_name(request.table)) is None:
            answer = unknown_table(request.table)
        elif request.HasField("w") and not request.w:
            answer = _no_quorum("w", table)
        else:
            answer = await self.asked(touch_of(table, request, deadline_ms), deadline_ms)
        if not isinstance(answer, TouchResponse):
            await abort(context, answer, None)
        return kv_pb2.TouchResponse(found=answer.found)

    async def GetOutcome(
        self,
        request: kv_pb2.GetOutcomeRequest,
        context: Context[kv_pb2.GetOutcomeRequest, kv_pb2.GetOutcomeResponse],
    ) -> kv_pb2.GetOutcomeResponse:
        """What became of a write."""
        deadline_ms = self.entered(context)
        answer: Answer | Failure
        if isinstance(named := self.outcome_target(request), Failure):
            answer = named
        else:
            message = OutcomeRequest(OUTCOME_REQUEST, 0, deadline_ms, 0, *named)
            answer = await self.asked(message, deadline_ms)
        if not isinstance(answer, OutcomeResponse):
            await abort(context, answer, None)
        return kv_pb2.GetOutcomeResponse(outcome=_OUTCOMES[answer.state])

    def outcome_target(self, request: kv_pb2.GetOutcomeRequest) -> OperationToken | Failure:
        """Return the item and operation that an outcome lookup refers to."""
        if not request.table or not request.operation_id:
            try:
                return decode_operation(request.operation_id)
            except InvalidRequest as error:
                remedy = "to look up an idempotency key, also set table, key and sort_key"
                return Failure(Code.INVALID_REQUEST, f"{error}; {remedy}")
        if (table := self.door.table_by_name(request.table)) is None:
            return unknown_table(request.table)
        item = (table.id, request.key, request.sort_key)
        named = identify_write(request.operation_id, item, self.ids.next)
        return named if isinstance(named, Failure) else OperationToken(*item, named[1])

    async def _stream(
        self,
        request: AnyPages,
        context: Context[AnyPages, kv_pb2.ItemsPage],
        walk_of: Callable[[ClusterConfig, TableConfig, AnyPages], RangeScan],
    ) -> None:
        """Pages until all was told or the time is over."""
        time_ms = self.entered(context, DEADLINE_MS_MAX)
        failure: Answer | Failure | None = None
        if (table := self.door.table_by_name(request.table)) is None:
            failure = unknown_table(request.table)
        elif request.HasField("r") and (table.is_strong or not request.r):
            failure = _no_quorum("r", table)
        else:
            pages = Pages(table, time_ms, request.limit, request.r)
            try:
                walk = walk_of(self.door.config, table, request)
            except KeyTooLarge as error:
                failure = Failure(Code.KEY_TOO_LARGE, str(error))
            except InvalidRequest as error:
                failure = Failure(Code.INVALID_REQUEST, str(error))
            else:
                failure = await pages.tell(walk, self.asked, context.write)
                self.ids.learn(pages.stamp)
        if failure is not None:
            await abort(context, failure, None)

    async def _written(
        self, request: Write, payload: bytes | None, deadline_ms: int
    ) -> tuple[str, Answer | Failure]:
        """(operation id, what the node says)."""
        table = self.door.table_by_name(request.table)
        if table is None:
            failure = allow_for_repeats(unknown_table(request.table), request.operation_id)
            return request.operation_id, failure
        if request.HasField("w") and not request.w:
            return request.operation_id, _no_quorum("w", table)
        named = self._named(table, request)
        if isinstance(named, Failure):
            return request.operation_id, named
        token, operation = named
        message = _put(table, operation, request, payload, deadline_ms)
        answer = await self.asked(message, deadline_ms)
        if not isinstance(answer, PutResponse):
            return token, allow_for_repeats(failure_in(answer), request.operation_id)
        self.ids.learn(answer.stamp)
        return token, answer

    def _table(self, name: str, zero: str, refused: Failure | None) -> TableConfig | Failure:
        """A batch's table, or why the batch cannot be; `zero`: the quorum that was given as 0."""
        table = self.door.table_by_name(name)
        if table is None:
            return unknown_table(name)
        return _no_quorum(zero, table) if zero else refused or table

    def _named(self, table: TableConfig, request: Write | kv_pb2.BatchWrite) -> Named:
        """The write's operation, made here if its client gave none."""
        item = (table.id, request.key, request.sort_key)
        return identify_write(request.operation_id, item, self.ids.next)

    async def asked(self, message: Request, deadline_ms: int) -> Answer | Failure:
        """The node's answer; expired work is dropped before it is done."""
        if self._stopping:
            return Failure(Code.NOT_SERVING, "the node is stopping; ask another")
        if self._open_calls > self._calls_max:
            full = f"{self._calls_max} calls in flight at this edge"
            return Failure(Code.OVERLOADED, full, retry_after_ms=RETRY_AFTER_MS)
        if deadline_ms <= 0:
            return Failure(Code.DEADLINE_EXCEEDED, "the deadline had passed on arrival")
        try:
            async with asyncio.timeout((deadline_ms + NODE_LATE_MS) / 1000):
                return await self.door.call(message, deadline_ms)
        except TimeoutError:
            unknown = isinstance(message, Put | StrongPut | BatchPut | AdminRequest)
            return Failure(Code.DEADLINE_EXCEEDED, "the node gave no answer", unknown=unknown)

    def entered(
        self, context: Context[AnyRequest, AnyResponse], usual_ms: int = DEADLINE_MS_DEFAULT
    ) -> int:
        """Count the call in until its last byte is sent; the milliseconds that the node has."""
        if not self._stopping:  # refusals are not waited for: they would never end
            self._open_calls += 1
            self._idle.clear()
            context.add_done_callback(self._left)  # type: ignore[arg-type]  # stubs want a class
        return left_ms(context, usual_ms)

    def _left(self, _: object) -> None:
        self._open_calls -= 1
        if not self._open_calls:
            self._idle.set()


def left_ms(context: Context[AnyRequest, AnyResponse], usual_ms: int = DEADLINE_MS_DEFAULT) -> int:
    """The milliseconds that the node has for a call; `usual_ms` if that has no deadline."""
    remaining: float | None = context.time_remaining()
    if remaining is None:
        return usual_ms
    remaining_ms = min(int(remaining * 1000), DEADLINE_MS_MAX)
    return remaining_ms - min(remaining_ms // 10, ANSWER_MARGIN_MS_MAX)


def _put(
    table: TableConfig,
    operation: OperationId,
    request: Write,
    payload: bytes | None,
    deadline_ms: int,
) -> Put:
    seen, w, strict = request.context or None, request.w, request.strict
    known = bool(request.operation_id)  # who names an operation may be trying it again
    if isinstance(request, kv_pb2.ChangeRequest) and increments_counter(payload or b""):
        known = request.retried  # a coordinator refuses a marked increment that it does not hold
    ttl_ms = 0 if isinstance(request, kv_pb2.DeleteRequest) else ttl_ms_of(request)
    item = (table.id, request.key, request.sort_key)
    written = (*item, seen, payload, operation, w, strict, known, ttl_ms)
    return Put(PUT, 0, deadline_ms, 0, *written)


async def abort(
    context: Context[AnyRequest, AnyResponse], answer: Answer | Failure, operation: str | None
) -> Never:
    """End the call with a status. `operation` is the id of a write, None for others."""
    failure = failure_in(answer)
    outcome: kv_pb2.Outcome.ValueType = kv_pb2.OUTCOME_UNSPECIFIED
    if operation is not None:
        outcome = kv_pb2.OUTCOME_UNKNOWN if failure.unknown else kv_pb2.OUTCOME_NOT_APPLIED
    await context.abort_with_status(status_of(failure, outcome, operation or ""))


def unknown_table(name: str) -> Failure:
    """For who names a table that there is not."""
    return Failure(Code.UNKNOWN_TABLE, f"no table is called {name[:64]!r}")


def _no_quorum(letter: str, table: TableConfig) -> Failure:
    """The kernel takes 0 for the table's own; whoever writes 0 here did not mean that."""
    if table.is_strong:
        return Failure(Code.INVALID_QUORUM, f"{table.name} is strong: leave out {letter}")
    return Failure(Code.INVALID_QUORUM, f"{letter}=0 is not within 1 to N={table.n}")
