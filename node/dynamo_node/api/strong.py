"""Reads, conditional writes and increments of strong tables."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from dynamo.errors import Code, DynamoError, InvalidRequest, Unavailable
from dynamo.messages.strong import (
    STRONG_GET,
    STRONG_INCREMENT,
    STRONG_PUT,
    STRONG_TOUCH,
    Increment,
    StrongGet,
    StrongIncrement,
    StrongPut,
    StrongResponse,
    StrongTouch,
)
from dynamo.model.types import OperationId, TableId
from dynamo.operations.bulk_pacer import WRITE_SLICE_MIN, SliceSize, weigh
from dynamo.operations.scheduler import ASYNCIO
from dynamo.records.operation_token import OperationToken, encode_operation
from dynamo.strong.increments import ID_IS_SPENT, TTL_WITHOUT_CREATION, validate_increment
from dynamo.strong.integers import ENCODINGS, describe_non_integer
from dynamo.strong.register import ANY_VERSION, NEVER, NO_OPERATION, Verdict
from dynamo.strong.slots import Slots
from dynamo_node.api.batches import ResponseBudget, check_item_count, check_writes
from dynamo_node.api.operation_ids import WriteId
from dynamo_node.api.service import IS_BATCH_ITEM, ApiService, encode_ttl, start_countdown

BATCH_CONCURRENCY = 128
"""Batch items in flight for all callers together; more wait. Raising it: faster batches when
owners are far apart; lowering it: more capacity for single calls."""
RESTING_PUTS = 64
"""A put's response has its id, which the caller may look up or send again. Its slot is therefore
reused only after this many further puts. Raising it enlarges a busy item."""

T = TypeVar("T")


class ItemName(NamedTuple):
    """An item, as a caller names it."""

    table: str
    key: bytes
    sort_key: bytes


class StrongWrite(NamedTuple):
    """A write that is conditional unless `if_version` is None; other fields as in `ItemWrite`."""

    item: ItemName
    payload: bytes | None
    if_version: int | None = None
    operation_id: str = ""
    ttl_ms: int | None = None


class StrongService:
    """Serves strong tables. A version conflict is a response, not an error."""

    def __init__(self, api: ApiService) -> None:
        self._api, self._receipt_slots = api, Slots()
        self._resting: deque[OperationId] = deque()
        self._slots = asyncio.Semaphore(BATCH_CONCURRENCY)
        # Each item is a request of its own here, so a read costs about as much as a write.
        self._read_size, self._write_size = SliceSize(WRITE_SLICE_MIN), SliceSize(WRITE_SLICE_MIN)

    async def get(self, name: ItemName, timeout_ms: int) -> StrongResponse:
        """Read an item linearizably."""
        table = self._api.find_table(name.table)
        message = StrongGet(STRONG_GET, 0, timeout_ms, 0, table.id, name.key, name.sort_key)
        return await self._api.send(message, StrongResponse, timeout_ms)

    async def put(self, write: StrongWrite, timeout_ms: int) -> tuple[StrongResponse, str]:
        """Put or delete an item; return the response and the operation id."""
        if write.payload is None and write.ttl_ms:
            raise InvalidRequest("a write without a value deletes; omit ttl_ms, or call Touch")
        table = self._api.find_table(write.item.table, is_repeatable=bool(write.operation_id))
        item = (table.id, write.item.key, write.item.sort_key)
        write_id = self._identify(write.operation_id, item)
        write_id = self._api.bind_request(write_id, write.payload, write.if_version, write.ttl_ms)
        message = StrongPut(
            STRONG_PUT,
            0,
            timeout_ms,
            0,
            *item,
            expected=ANY_VERSION if write.if_version is None else write.if_version,
            payload=write.payload,
            operation=write_id.operation,
            retried=write_id.is_repeatable,
            ttl_ms=encode_ttl(write.ttl_ms),
        )
        response, write_id = await self._api.send_write(
            message, write_id, StrongResponse, timeout_ms
        )
        if not write.operation_id:
            self._resting.append(write_id.operation)
            if len(self._resting) > RESTING_PUTS:
                self._receipt_slots.release(self._resting.popleft())
        return response, write_id.text

    async def touch(
        self,
        name: ItemName,
        if_version: int | None,
        ttl_ms: int | None,
        timeout_ms: int,
        operation_id: str = "",
    ) -> StrongResponse:
        """Extend an item's TTL without changing its version."""
        table = self._api.find_table(name.table, is_repeatable=bool(operation_id))
        item = (table.id, name.key, name.sort_key)
        expected = ANY_VERSION if if_version is None else if_version
        message = StrongTouch(STRONG_TOUCH, 0, timeout_ms, 0, *item, expected, encode_ttl(ttl_ms))
        return await self._send_receipted(message, operation_id, (if_version, ttl_ms))

    async def increment(
        self,
        name: ItemName,
        increment: Increment,
        timeout_ms: int,
        *,
        codec: str = "",
        operation_id: str = "",
        ttl_ms: int | None = None,
    ) -> StrongResponse:
        """Add to an item's integer. `codec`, by default the table's, selects its encoding."""
        table = self._api.find_table(name.table, is_repeatable=bool(operation_id))
        codec = _choose_codec(codec, table.codec)
        if ttl_ms is not None and not increment.creates:
            raise InvalidRequest(TTL_WITHOUT_CREATION)
        if failure := validate_increment(increment):
            raise failure.error()
        item = (table.id, name.key, name.sort_key)
        message = StrongIncrement(
            STRONG_INCREMENT,
            0,
            timeout_ms,
            0,
            *item,
            **increment._replace(encoding=ENCODINGS[codec])._asdict(),
            ttl_ms=encode_ttl(ttl_ms),
            operation=NO_OPERATION,
        )
        response = await self._send_receipted(message, operation_id, (*increment, ttl_ms))
        if response.verdict == Verdict.NOT_AN_INTEGER:
            raise InvalidRequest(describe_non_integer(codec))
        if response.verdict == Verdict.CONFLICT:
            raise ID_IS_SPENT.error()
        return response

    async def _send_receipted(
        self, message: StrongIncrement | StrongTouch, operation_id: str, effect: tuple[object, ...]
    ) -> StrongResponse:
        write_id = self._identify(operation_id, (message.table, message.key, message.sort_key))
        write_id = self._api.bind_request(write_id, *effect)
        message = message._replace(operation=write_id.operation, retried=write_id.is_repeatable)
        response, write_id = await self._api.send_write(
            message, write_id, StrongResponse, message.deadline_ms
        )
        if not operation_id:
            self._receipt_slots.release(write_id.operation)
        return response

    def _identify(self, operation_id: str, item: tuple[TableId, bytes, bytes]) -> WriteId:
        """Return the caller's id, or else a new one in one of this server's slots."""
        if operation_id:
            return self._api.ids.identify(operation_id, item)
        operation = self._receipt_slots.take(self._api.ids.generate())
        return WriteId(encode_operation(*item, operation), operation, is_repeatable=False)

    async def get_outcome(self, write: OperationToken, timeout_ms: int) -> str:
        """Return `applied`, `not applied` or `unknown`.

        The lookup repeats the write with a condition that never holds, which fences late attempts.
        """
        item = (write.table, write.key, write.sort_key)
        fence = StrongPut(
            STRONG_PUT, 0, timeout_ms, 0, *item, NEVER, None, write.operation, retried=True
        )
        try:
            response = await self._api.send(fence, StrongResponse, timeout_ms)
        except Unavailable as error:
            if error.failure.code == Code.WRITE_TOO_OLD:
                return "unknown"
            raise
        return "applied" if response.verdict == Verdict.APPLIED else "not applied"

    async def get_batch(
        self, names: Sequence[ItemName], timeout_ms: int
    ) -> list[StrongResponse | DynamoError]:
        """Read the items concurrently. The results are not a snapshot."""
        check_item_count(len(names))
        budget = ResponseBudget()

        async def get(index: int, left_ms: int) -> StrongResponse:
            response = await self.get(names[index], left_ms)
            budget.charge(index, [response.payload or b""])
            return response

        gets = [partial(get, index) for index in range(len(names))]
        read, deadline_ms = self._prepare_slices(gets, timeout_ms), ASYNCIO.now_ms() + timeout_ms
        table = names[0].table if names else ""
        return await self._api.prepare_pacer().read_batch(
            self._read_size, table, len(gets), deadline_ms, read, _count_bytes
        )

    async def put_batch(
        self, writes: Sequence[StrongWrite], timeout_ms: int
    ) -> list[tuple[StrongResponse, str] | DynamoError]:
        """Write the items concurrently. The batch is not a transaction."""
        check_writes([(write.item, write.payload) for write in writes])
        puts = [partial(self.put, write) for write in writes]
        weights = [weigh(len(write.payload or b"")) for write in writes]
        send, deadline_ms = self._prepare_slices(puts, timeout_ms), ASYNCIO.now_ms() + timeout_ms
        return await self._api.prepare_pacer().run(self._write_size, weights, deadline_ms, send)

    def _prepare_slices(
        self, requests: Sequence[Callable[[int], Awaitable[T]]], timeout_ms: int
    ) -> Callable[[int, int], Awaitable[list[T | DynamoError]]]:
        """Return a function that runs a range of the requests. The timeout starts now."""
        left_ms = start_countdown(timeout_ms)

        async def run(request: Callable[[int], Awaitable[T]]) -> T | DynamoError:
            IS_BATCH_ITEM.set(True)
            try:
                async with self._slots:
                    return await request(left_ms())
            except DynamoError as error:
                return error.with_traceback(None)  # its frames would retain a rejected value

        async def run_slice(start: int, end: int) -> list[T | DynamoError]:
            return await asyncio.gather(*map(run, requests[start:end]))

        return run_slice


def _choose_codec(requested: str, declared: str | None) -> str:
    """There is no default, because an ASCII digit is also an integer in msgpack, but another."""
    codec = requested or declared or ""
    if codec not in ENCODINGS:
        raise InvalidRequest(f"codec is {codec[:32]!r}; set it to msgpack, json or raw")
    if declared in ("msgpack", "json") and ENCODINGS[codec] != ENCODINGS[declared]:
        raise InvalidRequest(f"the table's codec is {declared}, not {codec}; leave codec empty")
    return codec


def _count_bytes(result: StrongResponse | DynamoError) -> int:
    return 0 if isinstance(result, DynamoError) else len(result.payload or b"")
