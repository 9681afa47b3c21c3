"""`dynamo.v1.KV` for calls that carry a session: the token comes in, and goes out with the answer.

    token ─▶ Memory ─▶ the call as any other ─▶ a read that shows too little: again ─▶ token

A node keeps nothing of it, so the next call may go to any other. What may be shown, and how many
replicas are asked next, is decided in dynamo.records.sessions.
"""

import asyncio
import time
from typing import NamedTuple, TypeAlias

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.messages.batch import BATCH_BYTES_MAX, BATCH_ITEMS_MAX
from dynamo.messages.kv import GET, Get, GetResponse
from dynamo.records.sessions import (
    BEHIND,
    PAUSE_MS_MAX,
    PAUSE_MS_MIN,
    Key,
    SessionReadCheck,
    SessionState,
    first_r,
)
from dynamo_node.api.grpc.batches import TOO_MUCH
from dynamo_node.api.grpc.documents import response_of
from dynamo_node.api.grpc.errors import failure_in, info_of
from dynamo_node.api.grpc.kv import (
    AnyRequest,
    AnyResponse,
    Context,
    KvService,
    Write,
    abort,
    left_ms,
)
from dynamo_protos import kv_pb2

READS_AGAIN_MAX = 16
"""Items of one batch that are read again at a time. Raising it: more values in memory that have not
been counted yet; lowering it: a batch that met a stale replica takes longer."""

Read: TypeAlias = kv_pb2.GetRequest | kv_pb2.BatchGetRequest
Carrying: TypeAlias = Read | Write | kv_pb2.TouchRequest | kv_pb2.BatchPutRequest
Item: TypeAlias = (
    Write | kv_pb2.GetRequest | kv_pb2.TouchRequest | kv_pb2.ItemName | kv_pb2.BatchWrite
)


class Session(NamedTuple):
    """For the time of one call."""

    memory: SessionState
    table: TableConfig
    until_s: float

    def key(self, item: Item) -> Key:
        """Under which an item is remembered."""
        return self.table.id, item.key, item.sort_key

    def looks(self, request: Read, *items: Item) -> list[SessionReadCheck]:
        """One for each item; the request gets the R that they begin with."""
        wanted = request.r if request.HasField("r") else None
        looks = [
            SessionReadCheck(self.memory, self.key(item), self.table, wanted) for item in items
        ]
        if (r := first_r(looks, wanted)) is not None:
            request.r = r
        return looks

    def left_ms(self) -> int:
        """Of the call's time."""
        return int((self.until_s - asyncio.get_running_loop().time()) * 1000)


class SessionService(KvService):
    """The servicer; calls without a session pass through."""

    async def Get(
        self, request: kv_pb2.GetRequest, context: Context[kv_pb2.GetRequest, kv_pb2.GetResponse]
    ) -> kv_pb2.GetResponse:
        """Nothing older than the session has seen."""
        if (session := await self._session(request, context, None)) is None:
            return await super().Get(request, context)
        (look,) = session.looks(request, request)
        first = await super().Get(request, context)
        response = await self._caught_up(first, session, look, request, request)
        if isinstance(response, Failure):
            await abort(context, response, None)
        response.session = session.memory.token()
        return response

    async def BatchGet(
        self,
        request: kv_pb2.BatchGetRequest,
        context: Context[kv_pb2.BatchGetRequest, kv_pb2.BatchGetResponse],
    ) -> kv_pb2.BatchGetResponse:
        """Items that show less than was seen are read again, within the bytes of a batch."""
        if (session := await self._session(request, context, None)) is None:
            return await super().BatchGet(request, context)
        looks = session.looks(request, *request.items[:BATCH_ITEMS_MAX])  # more are refused
        response = await super().BatchGet(request, context)
        waiting = zip(request.items, looks, response.results, strict=True)
        room = max(0, BATCH_BYTES_MAX - sum(_size(result.item) for result in response.results))

        async def work() -> None:
            nonlocal room
            for item, look, result in waiting:
                if not result.HasField("item"):
                    continue
                first = result.item
                if (shown := await self._caught_up(first, session, look, request, item)) is first:
                    continue
                room += _size(first)
                if isinstance(shown, Failure) or (size := _size(shown)) > room:
                    failure = shown if isinstance(shown, Failure) else TOO_MUCH
                    result.failure.CopyFrom(info_of(failure, kv_pb2.OUTCOME_UNSPECIFIED, ""))
                else:
                    room -= size
                    result.item.CopyFrom(shown)

        async with asyncio.TaskGroup() as tasks:
            for _ in range(min(READS_AGAIN_MAX, len(looks))):
                tasks.create_task(work())
        response.session = session.memory.token()
        return response

    async def Put(
        self, request: kv_pb2.PutRequest, context: Context[kv_pb2.PutRequest, kv_pb2.PutResponse]
    ) -> kv_pb2.PutResponse:
        """What was written has been seen."""
        session = await self._session(request, context, request.operation_id)
        response = await super().Put(request, context)
        if session is not None:
            session.memory.wrote(session.key(request), response.context)
            response.session = session.memory.token()
        return response

    async def Delete(
        self,
        request: kv_pb2.DeleteRequest,
        context: Context[kv_pb2.DeleteRequest, kv_pb2.DeleteResponse],
    ) -> kv_pb2.DeleteResponse:
        """So has a deletion."""
        session = await self._session(request, context, request.operation_id)
        response = await super().Delete(request, context)
        if session is not None:
            session.memory.wrote(session.key(request), response.context, gone=True)
            response.session = session.memory.token()
        return response

    async def Change(
        self,
        request: kv_pb2.ChangeRequest,
        context: Context[kv_pb2.ChangeRequest, kv_pb2.PutResponse],
    ) -> kv_pb2.PutResponse:
        """And a change."""
        session = await self._session(request, context, request.operation_id)
        response = await super().Change(request, context)
        if session is not None:
            session.memory.wrote(session.key(request), response.context)
            response.session = session.memory.token()
        return response

    async def BatchPut(
        self,
        request: kv_pb2.BatchPutRequest,
        context: Context[kv_pb2.BatchPutRequest, kv_pb2.BatchPutResponse],
    ) -> kv_pb2.BatchPutResponse:
        """And each write that was acknowledged."""
        session = await self._session(request, context, "")
        response = await super().BatchPut(request, context)
        if session is not None:
            for write, result in zip(request.writes, response.results, strict=True):
                if result.HasField("written"):
                    session.memory.wrote(session.key(write), result.written.context)
            response.session = session.memory.token()
        return response

    async def Touch(
        self,
        request: kv_pb2.TouchRequest,
        context: Context[kv_pb2.TouchRequest, kv_pb2.TouchResponse],
    ) -> kv_pb2.TouchResponse:
        """What lives on is not taken for ended."""
        session = await self._session(request, context, None)
        response = await super().Touch(request, context)
        if session is not None:
            if response.found:
                session.memory.touched(session.key(request))
            response.session = session.memory.token()
        return response

    async def _session(
        self, request: Carrying, context: Context[AnyRequest, AnyResponse], operation: str | None
    ) -> Session | None:
        """What a request carries. A wrong token ends the call, before anything is done."""
        if not request.HasField("session"):
            return None
        if (table := self.door.table_by_name(request.table)) is None:
            return None  # it is refused like any other
        try:
            memory = SessionState(time.time, request.session)
        except InvalidRequest as error:
            await abort(context, Failure(Code.INVALID_REQUEST, str(error)), operation)
        return Session(memory, table, asyncio.get_running_loop().time() + left_ms(context) / 1000)

    async def _caught_up(
        self,
        shown: kv_pb2.GetResponse,
        session: Session,
        look: SessionReadCheck,
        how: Read,
        item: Item,
    ) -> kv_pb2.GetResponse | Failure:
        """`shown`, or the first later read that the session takes; or why it took none."""
        place, pause_ms = (session.table.id, item.key, item.sort_key), 0.0

        async def read() -> GetResponse | Failure:
            time_ms = session.left_ms()
            get = Get(GET, 0, time_ms, 0, *place, look.r, how.strict, how.blocking_repair)
            answer = await self.asked(get, time_ms)
            return answer if isinstance(answer, GetResponse) else failure_in(answer)

        while not look.takes(shown.context, found=shown.found):
            if session.left_ms() <= 2 * pause_ms:
                return BEHIND
            await asyncio.sleep(pause_ms / 1000)
            pause_ms = min(2 * pause_ms or PAUSE_MS_MIN, PAUSE_MS_MAX)
            while isinstance(answer := await read(), Failure):
                if answer.code != Code.QUORUM_NOT_REACHED or not look.does_with_fewer():
                    return answer
            self.ids.learn(answer.stamp)
            shown = response_of(session.table, answer)
        return shown


def _size(shown: kv_pb2.GetResponse) -> int:
    """The bytes of an item's values, or of a document's parts."""
    return sum(map(len, shown.values)) + sum(field.ByteSize() for field in shown.fields)
