"""A session: whoever carries it reads its own writes, and never reads backwards, at any R.

    put ─▶ the context of it: dots ┐
    get ─▶ the context of it: dots ┴▶ remembered by item
    next get of that item, at R ─▶ covers them? ─▶ given to the caller
                                      no ─▶ asked again of as many as hold every acknowledged write

Replicas are asked at the caller's own R as long as they show nothing older than this session has
seen: a session at R=1 is as quick as any other reader, but for the few reads that come too early
(Terry and others, "Session guarantees for weakly consistent replicated data", 1994: read your
writes, monotonic reads).

What a session remembers is bounded in number and in age. An item that it does not remember, once
anything was forgotten, is read at N-W+1, where every write is that W owners have acknowledged. So a
token, which holds the items seen last, carries the guarantee into another process.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, TypeAlias

from dynamo.errors import (
    DynamoError,
    InvalidRequest,
    QuorumNotReached,
)
from dynamo.messages.query import QueryResponse
from dynamo.messages.stream import WatchResponse
from dynamo.model.ranges import KeyRange, RangeScan
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.sessions import (
    BEHIND,
    PAUSE_MS_MAX,
    PAUSE_MS_MIN,
    SessionReadCheck,
    SessionState,
    first_r,
    whole_r,
)
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.batch.items import Found
from dynamo_client._requests.batch.operations import BatchOperations, Write, Written
from dynamo_client._requests.item_operations import ItemOperations
from dynamo_client._requests.operations import REMOVED, Handle, Wanted, Within
from dynamo_client.codecs import Codec
from dynamo_client.item import Item
from dynamo_client.table import Table

MakeTable: TypeAlias = Callable[[ItemOperations, str, Codec | None, bool], Table]


class Session:
    """Tables whose reads show all that this session has written and read before; one at a time for
    one user, not for several tasks that must not wait for each other's writes."""

    def __init__(self, operations: BatchOperations, make_table: MakeTable, token: bytes) -> None:
        self._memory, self._make_table = SessionState(time.time, token), make_table
        self.operations = SessionOperations(operations, self._memory)

    def table(self, name: str, codec: Codec | None = None, *, strict: bool = False) -> Table:
        """As `Database.table`. Raises UnknownTable."""
        return self._make_table(self.operations, name, codec, strict)

    def token(self) -> bytes:
        """The session for another process (`db.session(token)`): opaque, at most 64 KiB."""
        return self._memory.token()

    def instead_of(self, usual: ItemOperations) -> ItemOperations:
        """For one call of a table. Raises InvalidRequest if that is of another connection."""
        if not self.operations.is_connected_as(usual):
            raise InvalidRequest("the session is of another connection: use db.session(token)")
        return self.operations


class SessionOperations:
    """The operations of a session, for its tables: those of the client, and what was seen."""

    def __init__(self, operations: BatchOperations, memory: SessionState) -> None:
        self._operations, self._memory = operations, memory

    def is_connected_as(self, other: ItemOperations) -> bool:
        """Whether both are of one client."""
        theirs = other._operations if isinstance(other, SessionOperations) else other
        return theirs is self._operations

    def left_ms(self, deadline_ms: float) -> float:
        """How much of a deadline is left."""
        return self._operations.left_ms(deadline_ms)

    def deadline_ms(self, timeout_ms: object) -> float:
        """The deadline of an operation that begins now. Raises InvalidRequest, Closed."""
        return self._operations.deadline_ms(timeout_ms)

    async def get(
        self, of: Handle, whose: object, whose_sort: object, r: Any, within: Within
    ) -> Item:
        """What R replicas have of an item, as soon as that is no older than what was seen.

        Raises DynamoError; Unavailable if no such replicas are reached within the time.
        """
        operations, pause_ms = self._operations, PAUSE_MS_MIN
        deadline_ms = within.deadline_ms or operations.deadline_ms(within.timeout_ms)
        place = operations.place(of.table, whose, whose_sort, strict=of.strict)
        look = SessionReadCheck(
            self._memory, (int(of.table), place.key, place.sort_key), place.table, r
        )
        while True:
            try:
                item = await operations.get(of, whose, whose_sort, look.r, Within(0.0, deadline_ms))
            except QuorumNotReached:
                if operations.left_ms(deadline_ms) <= pause_ms or not look.does_with_fewer():
                    raise
                continue
            if look.takes(item.context, found=item.found):
                return item
            if operations.left_ms(deadline_ms) <= pause_ms:
                raise BEHIND.error()
            await asyncio.sleep(JITTER.uniform(0.5, 1.0) * pause_ms / 1000)
            pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)

    def walk(self, of: Handle, wanted: Wanted) -> RangeScan:
        """Where a query or a scan begins. Raises InvalidRequest."""
        return self._operations.walk(of, wanted)

    async def page(
        self, of: Handle, span: KeyRange, limit: int, r: Any, within: Within
    ) -> QueryResponse:
        """As of the client, from as many as hold every write that W owners acknowledged."""
        table = self._operations.place(of.table, b"-", b"").table
        return await self._operations.page(of, span, limit, whole_r(table, r), within)

    def changed(
        self, of: Handle, cursor: bytes, tried: list[NodeId], waits: bool
    ) -> Coroutine[Any, Any, WatchResponse]:
        """As of the client; what is shown of changes is not remembered."""
        return self._operations.changed(of, cursor, tried, waits)

    def current(self, of: Handle, key: ItemKey, within: Within) -> Coroutine[Any, Any, Item]:
        """As of the client."""
        return self._operations.current(of, key, within)

    async def put(
        self,
        of: Handle,
        whose: object,
        whose_sort: object,
        value: object,
        context: object,
        w: object,
        within: Within,
    ) -> bytes:
        """The context after the write, which is what this session has seen then."""
        operations = self._operations
        place = operations.place(of.table, whose, whose_sort, strict=of.strict)
        after = await operations.put(of, whose, whose_sort, value, context, w, within)
        key = (int(of.table), place.key, place.sort_key)
        self._memory.wrote(key, after, gone=value is REMOVED)
        return after

    async def get_batch(
        self, of: Handle, keys: Sequence[tuple[object, object]], r: Any, within: Within
    ) -> list[Found]:
        """Many at once; those that show less than was seen are read again, each by itself."""
        operations, memory = self._operations, self._memory
        deadline_ms = within.deadline_ms or operations.deadline_ms(within.timeout_ms)
        until = Within(0.0, deadline_ms)
        places = [operations.place(of.table, *pair, strict=of.strict) for pair in keys]
        looks = [
            SessionReadCheck(memory, (int(of.table), at.key, at.sort_key), at.table, r)
            for at in places
        ]
        r = first_r(looks, r)
        found = await operations.get_batch(of, keys, r, until)
        for number, (item, look) in enumerate(zip(found, looks, strict=True)):
            if not isinstance(item, Item) or look.takes(item.context, found=item.found):
                continue
            try:
                found[number] = await self.get(of, *keys[number], r, until)
            except DynamoError as error:
                found[number] = error
        return found

    async def put_batch(
        self, of: Handle, writes: Sequence[Write], w: object, within: Within
    ) -> list[Written]:
        """Many at once; what was written has been seen."""
        written = await self._operations.put_batch(of, writes, w, within)
        for write, after in zip(writes, written, strict=True):
            if isinstance(after, bytes):
                place = self._operations.place(of.table, write.key, write.sort_key)
                self._memory.note((int(of.table), place.key, place.sort_key), after)
        return written

    async def touch(
        self, of: Handle, whose: object, whose_sort: object, w: object, within: Within
    ) -> bool:
        """Whether there was a value, which lives on: no news of what it is."""
        operations = self._operations
        found = await operations.touch(of, whose, whose_sort, w, within)
        if found:
            place = operations.place(of.table, whose, whose_sort)
            self._memory.touched((int(of.table), place.key, place.sort_key))
        return found
