"""BatchGet and BatchPut of `dynamo.v1.KV`: many items through the door, a message at a time.

    request ─▶ messages of at most ITEMS_AT_ONCE_MAX items ─▶ door ─▶ each item's own result

An item that fails does not fail the call; what is wrong with the batch itself does.
"""

import asyncio
from collections.abc import Sequence
from typing import Any

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure
from dynamo.messages.batch import (
    BATCH_BYTES_MAX,
    BATCH_GET,
    BATCH_ITEMS_MAX,
    BATCH_PUT,
    ITEMS_AT_ONCE_MAX,
    BatchGet,
    BatchPut,
    BatchResponse,
    WriteOfBatch,
    runs_of,
)
from dynamo.messages.kv import GET, PUT, Failed, Get, GetResponse, Put, PutResponse, failure_of
from dynamo.model.types import OperationId
from dynamo_node.api.grpc.documents import response_of
from dynamo_node.api.grpc.errors import info_of
from dynamo_node.api.grpc.ttl import ttl_ms_of
from dynamo_node.api.node_api import Ask
from dynamo_node.api.operation_ids import allow_for_repeats
from dynamo_protos import kv_pb2

IN_FLIGHT_MAX = 1024 // ITEMS_AT_ONCE_MAX
"""Messages of batches that the node works on at a time; more wait. A node refuses more items of one
client, which all callers of its door are together."""

Named = tuple[str, OperationId] | Failure
"""A write's operation as text and in bytes."""


class Batches:
    """The batches of all callers."""

    def __init__(self, ask: Ask) -> None:
        self._ask = ask
        self._turns = asyncio.Semaphore(IN_FLIGHT_MAX)

    async def get(
        self, table: TableConfig, request: kv_pb2.BatchGetRequest, deadline_ms: int
    ) -> kv_pb2.BatchGetResponse:
        """A result for each item."""
        how = (request.r, request.strict, request.blocking_repair)
        items = [(item.key, item.sort_key) for item in request.items]
        asked = [
            BatchGet(BATCH_GET, 0, deadline_ms, 0, table.id, tuple(items[first:end]), *how)
            for first, end in runs_of([0] * len(items))
        ]
        r, strict, repair = how
        singles = [
            Get(GET, 0, deadline_ms, 0, table.id, *item, r, strict, repair) for item in items
        ]
        response, size = kv_pb2.BatchGetResponse(), 0
        for answer in await self._answers(asked, singles, deadline_ms):
            if isinstance(answer, GetResponse):
                size += sum(map(len, answer.payloads))
                if size <= BATCH_BYTES_MAX:
                    response.results.add(item=response_of(table, answer))
                    continue
                answer = TOO_MUCH
            response.results.add(failure=info_of(answer, kv_pb2.OUTCOME_UNSPECIFIED, ""))
        return response

    async def put(
        self,
        table: TableConfig,
        request: kv_pb2.BatchPutRequest,
        named: Sequence[Named],
        deadline_ms: int,
    ) -> tuple[kv_pb2.BatchPutResponse, int]:
        """A result for each write, and the newest stamp; `named`: their operations."""
        how = (request.w, request.strict)
        writes: list[WriteOfBatch] = []
        for write, name in zip(request.writes, named, strict=True):
            if not isinstance(name, Failure):
                seen, known = write.context or None, bool(write.operation_id)
                item = (write.key, write.sort_key, seen, write.value, name[1])
                writes.append((*item, known, ttl_ms_of(write)))
        asked = [
            BatchPut(BATCH_PUT, 0, deadline_ms, 0, table.id, tuple(writes[first:end]), *how)
            for first, end in runs_of([len(write[3] or b"") for write in writes])
        ]
        singles = [
            Put(PUT, 0, deadline_ms, 0, table.id, *write[:5], *how, True, write[6])
            for write in writes
        ]
        answers = iter(await self._answers(asked, singles, deadline_ms))
        response, newest = kv_pb2.BatchPutResponse(), 0
        for write, name in zip(request.writes, named, strict=True):
            answer = name if isinstance(name, Failure) else next(answers)
            token = "" if isinstance(name, Failure) else name[0]
            if isinstance(answer, PutResponse):
                newest = max(newest, answer.stamp)
                written = kv_pb2.PutResponse(context=answer.context, operation_id=token)
                response.results.add(written=written)
            else:
                if not isinstance(name, Failure):
                    answer = allow_for_repeats(answer, write.operation_id)
                fate = kv_pb2.OUTCOME_UNKNOWN if answer.unknown else kv_pb2.OUTCOME_NOT_APPLIED
                response.results.add(failure=info_of(answer, fate, token))
        return response, newest

    async def _answers(
        self, asked: Sequence[BatchGet | BatchPut], singles: Sequence[Get | Put], deadline_ms: int
    ) -> list[Any]:
        """Each item's answer, or its failure; one that a ring change interrupted is asked again by
        itself, for the door sees to that, and stays open if it may have been applied."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + deadline_ms / 1000
        told = await asyncio.gather(*(self._told(message, deadline_ms) for message in asked))
        answers = [answer for of_message in told for answer in of_message]
        for place, answer in enumerate(answers):
            left_ms = int((until_s - loop.time()) * 1000)
            if isinstance(answer, Failure) and answer.code is Code.WRONG_RING and left_ms > 0:
                again: Any = await self._ask(singles[place], left_ms)
                if isinstance(again, Failed):
                    again = failure_of(again)
                if isinstance(again, Failure):
                    again = again._replace(unknown=again.unknown or answer.unknown)
                answers[place] = again
        return answers

    async def _told(self, message: BatchGet | BatchPut, deadline_ms: int) -> list[Any]:
        """What the node says of the items of one message, when it is its turn."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        async with self._turns:
            left_ms = deadline_ms - int((loop.time() - began_s) * 1000)
            answer = await self._ask(message, left_ms)
        if isinstance(answer, BatchResponse):
            return [
                failure_of(each) if isinstance(each, Failed) else each for each in answer.answers
            ]
        failure = failure_of(answer) if isinstance(answer, Failed) else answer
        return [failure] * len(message[5])


def refusal(items: Sequence[tuple[object, ...]], size: int, *, twice: bool) -> Failure | None:
    """Why a batch of these cannot be; `twice`: whether an item may stand there twice."""
    if len(items) > BATCH_ITEMS_MAX:
        told = f"the batch has {len(items)} items, at most {BATCH_ITEMS_MAX}"
        return Failure(Code.INVALID_REQUEST, told)
    if size > BATCH_BYTES_MAX:
        told = f"the values have {size} bytes, a batch at most {BATCH_BYTES_MAX}"
        return Failure(Code.VALUE_TOO_LARGE, told)
    if not twice and len(set(items)) < len(items):
        return Failure(Code.INVALID_REQUEST, "an item stands twice in the batch")
    return None


TOO_MUCH = Failure(
    Code.VALUE_TOO_LARGE, f"the batch has found more than {BATCH_BYTES_MAX} bytes; read this alone"
)
