"""The servicer of `dynamo.v1.StrongKV`; strong.proto documents its methods."""

from dynamo.errors import DynamoError
from dynamo.messages.strong import INTEGER_LIMIT, Increment, StrongResponse
from dynamo.strong.register import Verdict
from dynamo_node.api.batches import check_item_count
from dynamo_node.api.grpc.calls import get_optional, unary
from dynamo_node.api.grpc.errors import render_failure
from dynamo_node.api.grpc.kv import OUTCOMES
from dynamo_node.api.service import ApiService, start_countdown
from dynamo_node.api.strong import ItemName, StrongService, StrongWrite
from dynamo_protos import kv_pb2, strong_pb2, strong_pb2_grpc


class StrongServicer(strong_pb2_grpc.StrongKVServicer):
    """Parses requests, calls `StrongService` and renders its results."""

    def __init__(self, api: ApiService) -> None:
        self.api = api
        self._strong = StrongService(api)

    @unary()
    async def Get(
        self, request: strong_pb2.StrongGetRequest, timeout_ms: int
    ) -> strong_pb2.StrongItem:
        """Read an item's value and version."""
        name = ItemName(request.table, request.key, request.sort_key)
        return _render_item(await self._strong.get(name, timeout_ms))

    @unary(is_write=True)
    async def Put(
        self, request: strong_pb2.StrongPutRequest, timeout_ms: int
    ) -> strong_pb2.StrongPutResponse:
        """Put or delete an item if it has the expected version."""
        return _render_put(*await self._strong.put(_parse_write(request), timeout_ms))

    @unary()
    async def BatchGet(
        self, request: strong_pb2.StrongBatchGetRequest, timeout_ms: int
    ) -> strong_pb2.StrongBatchGetResponse:
        """Read many items, each with its own result."""
        check_item_count(len(request.items))
        names = [ItemName(item.table, item.key, item.sort_key) for item in request.items]
        response = strong_pb2.StrongBatchGetResponse()
        for result in await self._strong.get_batch(names, timeout_ms):
            if isinstance(result, DynamoError):
                response.results.add(failure=render_failure(result))
            else:
                response.results.add(item=_render_item(result))
        return response

    @unary(is_write=True)
    async def BatchPut(
        self, request: strong_pb2.StrongBatchPutRequest, timeout_ms: int
    ) -> strong_pb2.StrongBatchPutResponse:
        """Write many items, each with its own result."""
        check_item_count(len(request.writes))
        writes = [_parse_write(write) for write in request.writes]
        results = await self._strong.put_batch(writes, timeout_ms)
        response = strong_pb2.StrongBatchPutResponse()
        for write, result in zip(writes, results, strict=True):
            if isinstance(result, DynamoError):
                response.results.add(failure=render_failure(result, write.operation_id))
            else:
                response.results.add(answer=_render_put(*result))
        return response

    @unary()
    async def Touch(
        self, request: strong_pb2.StrongTouchRequest, timeout_ms: int
    ) -> strong_pb2.StrongTouchResponse:
        """Extend an item's TTL if it has the expected version."""
        name = ItemName(request.table, request.key, request.sort_key)
        left_ms = start_countdown(timeout_ms)
        response = await self._strong.touch(
            name,
            get_optional(request, "if_version"),
            get_optional(request, "ttl_ms"),
            timeout_ms,
            request.operation_id,
        )
        applied = response.verdict == Verdict.APPLIED
        if applied and not request.return_item:
            return strong_pb2.StrongTouchResponse(applied=True)
        if applied and response.payload is None:  # see `StrongResponse`
            response = await self._strong.get(name, left_ms())
        return strong_pb2.StrongTouchResponse(applied=applied, there=_render_item(response))

    @unary(is_write=True)
    async def Increment(
        self, request: strong_pb2.StrongIncrementRequest, timeout_ms: int
    ) -> strong_pb2.StrongIncrementResponse:
        """Add to an item's integer if the sum is within the bounds."""
        response = await self._strong.increment(
            ItemName(request.table, request.key, request.sort_key),
            _parse_increment(request),
            timeout_ms,
            codec=request.codec,
            operation_id=request.operation_id,
            ttl_ms=get_optional(request, "ttl_ms"),
        )
        return strong_pb2.StrongIncrementResponse(
            applied=response.verdict == Verdict.APPLIED,
            value=response.version,
            missing=response.verdict == Verdict.MISSING,
            expires_ms=response.expires_ms,
        )

    @unary()
    async def GetOutcome(
        self, request: kv_pb2.GetOutcomeRequest, timeout_ms: int
    ) -> kv_pb2.GetOutcomeResponse:
        """Report whether a write was applied, and fence it if it was not."""
        write = self.api.locate_write(
            request.operation_id, request.table, request.key, request.sort_key
        )
        outcome = await self._strong.get_outcome(write, timeout_ms)
        return kv_pb2.GetOutcomeResponse(outcome=OUTCOMES[outcome])


def _parse_write(request: strong_pb2.StrongPutRequest) -> StrongWrite:
    return StrongWrite(
        ItemName(request.table, request.key, request.sort_key),
        payload=get_optional(request, "value"),
        if_version=get_optional(request, "if_version"),
        operation_id=request.operation_id,
        ttl_ms=get_optional(request, "ttl_ms"),
    )


def _parse_increment(request: strong_pb2.StrongIncrementRequest) -> Increment:
    return Increment(
        request.amount if request.HasField("amount") else 1,
        request.minimum if request.HasField("minimum") else -INTEGER_LIMIT,
        request.maximum if request.HasField("maximum") else INTEGER_LIMIT - 1,
        creates=not request.must_exist,
    )


def _render_put(response: StrongResponse, operation_id: str) -> strong_pb2.StrongPutResponse:
    if response.verdict == Verdict.APPLIED:
        return strong_pb2.StrongPutResponse(
            applied=True, version=response.version, operation_id=operation_id
        )
    return strong_pb2.StrongPutResponse(there=_render_item(response), operation_id=operation_id)


def _render_item(response: StrongResponse) -> strong_pb2.StrongItem:
    payload, version = response.payload, response.version
    expires_ms = 0 if payload is None else response.expires_ms
    return strong_pb2.StrongItem(value=payload, version=version, expires_ms=expires_ms)
