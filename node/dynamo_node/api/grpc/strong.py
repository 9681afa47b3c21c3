"""The methods of `dynamo.v1.StrongKV`: parse, ask the node through its door, render.

Calls are counted, bounded and refused by `KvService`, as all calls of the API.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo.messages.kv import Failed
from dynamo.messages.strong import (
    STRONG_GET,
    STRONG_PUT,
    STRONG_TOUCH,
    StrongGet,
    StrongPut,
    StrongResponse,
    StrongTouch,
)
from dynamo.records.operation_token import OperationToken
from dynamo.strong.register import ANY_VERSION, NEVER, Verdict
from dynamo_node.api.grpc.batches import TOO_MUCH, refusal
from dynamo_node.api.grpc.errors import failure_in, info_of
from dynamo_node.api.grpc.kv import (
    AnyRequest,
    AnyResponse,
    Context,
    KvService,
    abort,
    unknown_table,
)
from dynamo_node.api.grpc.ttl import ttl_ms_of
from dynamo_node.api.node_api import Answer
from dynamo_node.api.operation_ids import allow_for_repeats, identify_write
from dynamo_protos import kv_pb2, strong_pb2, strong_pb2_grpc

AT_ONCE = 128
"""Items of batches that are under way, of all callers together; more wait. Raising it: faster where
owners are far apart; lowering it: more room for single calls."""


class StrongService(strong_pb2_grpc.StrongKVServicer):
    """The servicer."""

    def __init__(self, service: KvService) -> None:
        self._service = service
        self._turns = asyncio.Semaphore(AT_ONCE)

    async def Get(
        self,
        request: strong_pb2.StrongGetRequest,
        context: Context[strong_pb2.StrongGetRequest, strong_pb2.StrongItem],
    ) -> strong_pb2.StrongItem:
        """The value and its version."""
        answer = await self._read(request, self._service.entered(context))
        if not isinstance(answer, StrongResponse):
            await abort(context, answer, None)
        return _item(answer)

    async def Put(
        self,
        request: strong_pb2.StrongPutRequest,
        context: Context[strong_pb2.StrongPutRequest, strong_pb2.StrongPutResponse],
    ) -> strong_pb2.StrongPutResponse:
        """A new value, or none, if the version is as expected."""
        token, answer = await self._changed(request, self._service.entered(context))
        if not isinstance(answer, StrongResponse):
            await abort(context, answer, token)
        return _response(token, answer)

    async def BatchGet(
        self,
        request: strong_pb2.StrongBatchGetRequest,
        context: Context[strong_pb2.StrongBatchGetRequest, strong_pb2.StrongBatchGetResponse],
    ) -> strong_pb2.StrongBatchGetResponse:
        """A result for each item."""
        deadline_ms, size = self._service.entered(context), 0
        if refused := refusal([(each.key,) for each in request.items], 0, twice=True):
            await abort(context, refused, None)

        async def get(
            item: strong_pb2.StrongGetRequest, left_ms: int
        ) -> strong_pb2.StrongBatchGetResult:
            nonlocal size
            answer = await self._read(item, left_ms)
            if isinstance(answer, StrongResponse):
                size += len(answer.payload or b"")
                if size <= BATCH_BYTES_MAX:
                    return strong_pb2.StrongBatchGetResult(item=_item(answer))
                answer = TOO_MUCH
            failure = info_of(failure_in(answer), kv_pb2.OUTCOME_UNSPECIFIED, "")
            return strong_pb2.StrongBatchGetResult(failure=failure)

        results = await self._side_by_side(get, request.items, deadline_ms)
        return strong_pb2.StrongBatchGetResponse(results=results)

    async def BatchPut(
        self,
        request: strong_pb2.StrongBatchPutRequest,
        context: Context[strong_pb2.StrongBatchPutRequest, strong_pb2.StrongBatchPutResponse],
    ) -> strong_pb2.StrongBatchPutResponse:
        """A result for each write."""
        deadline_ms = self._service.entered(context)
        items = [(each.table, each.key, each.sort_key) for each in request.writes]
        if refused := refusal(items, sum(len(each.value) for each in request.writes), twice=False):
            await abort(context, refused, "")

        async def put(
            write: strong_pb2.StrongPutRequest, left_ms: int
        ) -> strong_pb2.StrongBatchPutResult:
            token, answer = await self._changed(write, left_ms)
            if isinstance(answer, StrongResponse):
                return strong_pb2.StrongBatchPutResult(answer=_response(token, answer))
            failure = failure_in(answer)
            fate = kv_pb2.OUTCOME_UNKNOWN if failure.unknown else kv_pb2.OUTCOME_NOT_APPLIED
            return strong_pb2.StrongBatchPutResult(failure=info_of(failure, fate, token))

        results = await self._side_by_side(put, request.writes, deadline_ms)
        return strong_pb2.StrongBatchPutResponse(results=results)

    async def Touch(
        self,
        request: strong_pb2.StrongTouchRequest,
        context: Context[strong_pb2.StrongTouchRequest, strong_pb2.StrongTouchResponse],
    ) -> strong_pb2.StrongTouchResponse:
        """The same value for longer, if the version is as expected."""
        deadline_ms = self._service.entered(context)
        answer: Answer | Failure = unknown_table(request.table)
        if (table := self._service.door.table_by_name(request.table)) is not None:
            place = (table.id, request.key, request.sort_key)
            life = _expected(request), ttl_ms_of(request)
            message = StrongTouch(STRONG_TOUCH, 0, deadline_ms, 0, *place, *life)
            answer = await self._service.asked(message, deadline_ms)
        if not isinstance(answer, StrongResponse):
            await abort(context, answer, None)
        if answer.verdict == Verdict.APPLIED:
            return strong_pb2.StrongTouchResponse(applied=True)
        return strong_pb2.StrongTouchResponse(there=_item(answer))

    async def GetOutcome(
        self,
        request: kv_pb2.GetOutcomeRequest,
        context: Context[kv_pb2.GetOutcomeRequest, kv_pb2.GetOutcomeResponse],
    ) -> kv_pb2.GetOutcomeResponse:
        """What became of a change, settled by asking."""
        deadline_ms = self._service.entered(context)
        answer: Answer | Failure
        if isinstance(named := self._service.outcome_target(request), Failure):
            answer = named
        else:
            message = _put(named, NEVER, None, deadline_ms, retried=True)
            answer = await self._service.asked(message, deadline_ms)
        if isinstance(answer, Failed) and answer.code == Code.WRITE_TOO_OLD:
            return kv_pb2.GetOutcomeResponse(outcome=kv_pb2.OUTCOME_UNKNOWN)
        if not isinstance(answer, StrongResponse):
            await abort(context, answer, None)
        applied = answer.verdict == Verdict.APPLIED
        outcome = kv_pb2.OUTCOME_APPLIED if applied else kv_pb2.OUTCOME_NOT_APPLIED
        return kv_pb2.GetOutcomeResponse(outcome=outcome)

    async def _side_by_side(
        self,
        ask: Callable[[AnyRequest, int], Awaitable[AnyResponse]],
        items: Iterable[AnyRequest],
        deadline_ms: int,
    ) -> list[AnyResponse]:
        """Each is asked in its turn, with the milliseconds that are left then."""
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + deadline_ms / 1000

        async def asked(item: AnyRequest) -> AnyResponse:
            async with self._turns:
                return await ask(item, int((until_s - now_s()) * 1000))

        return await asyncio.gather(*map(asked, items))

    async def _read(
        self, request: strong_pb2.StrongGetRequest, deadline_ms: int
    ) -> Answer | Failure:
        if (table := self._service.door.table_by_name(request.table)) is None:
            return unknown_table(request.table)
        message = StrongGet(STRONG_GET, 0, deadline_ms, 0, table.id, request.key, request.sort_key)
        return await self._service.asked(message, deadline_ms)

    async def _changed(
        self, request: strong_pb2.StrongPutRequest, deadline_ms: int
    ) -> tuple[str, Answer | Failure]:
        """(operation id, what the node says)."""
        table = self._service.door.table_by_name(request.table)
        if table is None:
            failure = allow_for_repeats(unknown_table(request.table), request.operation_id)
            return request.operation_id, failure
        item = (table.id, request.key, request.sort_key)
        identified = identify_write(request.operation_id, item, self._service.ids.next)
        if isinstance(identified, Failure):
            return request.operation_id, identified
        token, operation = identified
        named = OperationToken(*item, operation)
        payload = request.value if request.HasField("value") else None
        retried = bool(request.operation_id)  # who names an operation may be trying it again
        message = _put(named, _expected(request), payload, deadline_ms, retried=retried)
        message = message._replace(ttl_ms=ttl_ms_of(request))
        answer = await self._service.asked(message, deadline_ms)
        if not isinstance(answer, StrongResponse):
            return token, allow_for_repeats(failure_in(answer), request.operation_id)
        return token, answer


def _response(token: str, answer: StrongResponse) -> strong_pb2.StrongPutResponse:
    if answer.verdict == Verdict.APPLIED:
        return strong_pb2.StrongPutResponse(
            applied=True, version=answer.version, operation_id=token
        )
    return strong_pb2.StrongPutResponse(there=_item(answer), operation_id=token)


def _item(answer: StrongResponse) -> strong_pb2.StrongItem:
    return strong_pb2.StrongItem(value=answer.payload, version=answer.version)


def _expected(request: strong_pb2.StrongPutRequest | strong_pb2.StrongTouchRequest) -> int:
    return request.if_version if request.HasField("if_version") else ANY_VERSION


def _put(
    named: OperationToken, expected: int, payload: bytes | None, deadline_ms: int, *, retried: bool
) -> StrongPut:
    table, key, sort_key, operation = named
    changed = (table, key, sort_key, expected, payload, operation, retried)
    return StrongPut(STRONG_PUT, 0, deadline_ms, 0, *changed)
