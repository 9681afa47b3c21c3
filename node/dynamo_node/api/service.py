"""The protocol-neutral API: call limits, table lookup, validation and single-item requests.

A server brackets each call with `begin_call` and `end_call`, and reports any DynamoError through
`errors.to_failure`. Messages leave here with id 0, which the node replaces, and epoch 0, which
matches any ring. Sessions travel in tokens, so consecutive calls may go to different nodes.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple

from msgpack import packb

from dynamo.config import TableConfig
from dynamo.coordination.state import DEADLINE_MS_MAX
from dynamo.crdt.changes import increments_counter
from dynamo.errors import Code, DynamoError, Failure, InvalidQuorum, InvalidRequest, RateLimited
from dynamo.messages.batch import BatchPut
from dynamo.messages.kv import (
    GET,
    OUTCOME_REQUEST,
    PARTIAL_GET_RESPONSE,
    PUT,
    Failed,
    Get,
    GetResponse,
    OutcomeRequest,
    OutcomeResponse,
    Put,
    PutResponse,
    failure_of,
)
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest, AdminResponse
from dynamo.messages.query import QueryResponse
from dynamo.messages.strong import StrongGet, StrongIncrement, StrongPut, StrongTouch
from dynamo.messages.ttl import (
    FOREVER_MS,
    GET_AND_TOUCH,
    TOUCH,
    ConfirmTouch,
    GetAndTouch,
    Touch,
    TouchResponse,
)
from dynamo.model.keys import item_key
from dynamo.model.pr import PR_AS_R, require_nonzero
from dynamo.model.system_tables import CATALOG, describe_direct_write, holds_rows
from dynamo.model.table_effects import KnownTables
from dynamo.model.types import ItemKey, TableId
from dynamo.operations.bulk_pacer import BulkPacer
from dynamo.operations.scheduler import ASYNCIO
from dynamo.operations.session_reads import catch_up
from dynamo.operations.table_changes import decide_table_change
from dynamo.protocol import V_REQUEST_CHECKS
from dynamo.records.codec import encode_context
from dynamo.records.idempotency import bind_request
from dynamo.records.operation_token import OperationToken, decode_operation
from dynamo.records.record import EMPTY_CONTEXT, operation_stamp
from dynamo.records.restamping import compute_value_stamp, raise_stamp
from dynamo.records.sessions import SessionReadCheck, SessionState
from dynamo.records.touch_scope import TouchScope
from dynamo.ring import partition_of, token_of
from dynamo.security.guard import Guard
from dynamo_node.api.callers import CURRENT_CALLER
from dynamo_node.api.charges import charged_once
from dynamo_node.api.errors import ConfirmationNeeded, RequestFailed, to_error, to_failure
from dynamo_node.api.node_api import NodeApi, Request, SharedNode
from dynamo_node.api.operation_ids import OperationIds, WriteId
from dynamo_node.api.status import StatusSource

DEADLINE_MS_DEFAULT = 1000
RESPONSE_MARGIN_MS_MAX = 40
"""The node gets a tenth less time than the caller has, up to this, so that its detailed failure
arrives before the caller's own timeout."""
NODE_GRACE_MS = 20
"""How long after the deadline the service still waits for the node's response."""
RETRY_AFTER_MS = 50
ABSENT_MAX = 16
"""The unreachable voters that a failure names. gRPC clients reject long trailers."""
STOPPING = Failure(Code.NOT_SERVING, "the node is stopping; retry at another node")

_STAMPED = (GetResponse, PutResponse, QueryResponse)

IS_BATCH_ITEM: ContextVar[bool] = ContextVar("is_batch_item", default=False)
"""Set in a task whose single request belongs to a batch, which need not yield to it."""


class ReadOptions(NamedTuple):
    """The consistency of a read. `r` is None for the table's default."""

    r: int | None = None
    strict: bool = False
    blocking_repair: bool = False
    session: SessionState | None = None
    pr: int = PR_AS_R
    """As a request carries it (`dynamo.model.pr`)."""


class WriteOptions(NamedTuple):
    """The consistency of a write. `w` is None for the table's default."""

    w: int | None = None
    strict: bool = False
    session: SessionState | None = None
    pr: int = PR_AS_R
    """For the read of a delete or a touch."""


class ItemWrite(NamedTuple):
    """A write to one item."""

    key: bytes
    sort_key: bytes
    payload: bytes | None
    """A value or a packed CRDT change; None deletes."""
    context: bytes = b""
    operation_id: str = ""
    ttl_ms: int | None = None
    """None for the table's default, 0 for no expiry."""
    retried: bool = False
    """The caller's own retry flag; only counter increments use it."""

    @property
    def effect(self) -> tuple[object, ...]:
        """The fields in which the attempts of one write must agree."""
        return self.payload, self.context, self.ttl_ms


class StoredItem(NamedTuple):
    """An item's siblings and the context that covers them."""

    payloads: tuple[bytes, ...]
    context: bytes
    expires_ms: int = 0
    partial: bool = False

    @staticmethod
    def of(response: GetResponse) -> StoredItem:
        kind, _, payloads, context, _, expires_ms = response
        return StoredItem(payloads, context, expires_ms, kind == PARTIAL_GET_RESPONSE)

    @property
    def found(self) -> bool:
        """Whether the item has a live value."""
        return bool(self.payloads)


class WriteReceipt(NamedTuple):
    """An acknowledged write."""

    context: bytes
    operation_id: str


class ApiService:
    """The API of one node, shared by all its callers."""

    def __init__(
        self,
        node: NodeApi,
        ids: OperationIds,
        calls_max: int,
        guard: Guard | None = None,
        status: StatusSource | None = None,
        *,
        is_internal: bool = False,
    ) -> None:
        """Without the node's `guard`, all callers are anonymous. Without its `status`, nothing
        is known about other members and regions. `is_internal` is for the node's own engine."""
        self._is_internal = is_internal
        self.node, self.guard, self.status = node, guard, status
        self.ids = ids
        self._bulk = BulkPacer(ASYNCIO.now_ms)
        self._shared_node = node if isinstance(node, SharedNode) else None
        self.is_stopping = False
        self.on_stop: set[Callable[[], object]] = set()
        """Callbacks with which `drain` ends the calls that have no deadline."""
        self._calls_max = calls_max
        self._open_calls = 0
        self._idle = asyncio.Event()
        self._idle.set()

    def prepare_pacer(self) -> BulkPacer:
        """Return the pacer of all callers' bulk work, after telling it of the native clients."""
        if self._is_internal and CURRENT_CALLER.get() is None:
            return BulkPacer(ASYNCIO.now_ms)  # upkeep must keep pace, so it does not yield
        if self._shared_node is not None and self._shared_node.has_native_requests():
            self._bulk.note_other_request()
        return self._bulk

    def begin_call(self) -> bool:
        """Count a call as open. If this returns True, call `end_call` after its last byte."""
        if self.is_stopping:  # counting rejected calls could keep `drain` waiting forever
            return False
        self._open_calls += 1
        self._idle.clear()
        return True

    def end_call(self) -> None:
        """Release a call's slot."""
        self._open_calls -= 1
        if not self._open_calls:
            self._idle.set()

    def has_spare_calls(self) -> bool:
        """Return whether over half the call slots are free, so that a stream may read ahead."""
        return 2 * self._open_calls < self._calls_max

    def check_accepting(self) -> None:
        """Raise Unavailable if the node is stopping or has too many open calls."""
        if self.is_stopping:
            raise to_error(STOPPING)
        if self._open_calls > self._calls_max:
            reason = f"the node has {self._calls_max} calls in flight; retry in {RETRY_AFTER_MS} ms"
            raise to_error(Failure(Code.OVERLOADED, reason, retry_after_ms=RETRY_AFTER_MS))

    async def drain(self) -> None:
        """Reject further requests and wait for the open calls to end."""
        self.is_stopping = True
        for callback in self.on_stop:
            callback()
        await self._idle.wait()

    def open_session(self, token: bytes) -> SessionState:
        """Resume a caller's session. Raises InvalidRequest."""
        if (status := self.status) is None:
            return SessionState(self._read_time_s, token)
        return SessionState(
            self._read_time_s,
            token,
            status.has_arrived,
            status.get_rewound_ms,
            lambda table: self.node.table_by_name(table.name),
        )

    def _read_time_s(self) -> float:
        return self.ids.wall_ms() / 1000

    def find_table(self, name: str, *, is_repeatable: bool = False) -> TableConfig:
        """Look up a table, or fail with UNKNOWN_TABLE.

        Set `is_repeatable` for a write with a caller's id. Its outcome is then unknown, because a
        node that already knows a new table may have applied it.
        """
        table = self.node.table_by_name(name)
        if table is None:
            message = f"no table is called {name[:64]!r}; check the name or create the table"
            raise RequestFailed(Failure(Code.UNKNOWN_TABLE, message, unknown=is_repeatable))
        return table

    def find_writable_table(self, name: str, *, is_repeatable: bool = False) -> TableConfig:
        """Like `find_table`, but refuse a table with the rows of transactional tables."""
        table = self.find_table(name, is_repeatable=is_repeatable)
        if holds_rows(name) and not self._is_internal and self.node.table_by_name(CATALOG):
            raise InvalidRequest(describe_direct_write(name))
        return table

    async def send[T](self, message: Request, response_type: type[T], timeout_ms: int) -> T:
        """Send one message to the node, within the call limit and the deadline."""
        self.check_accepting()
        if timeout_ms <= 0:
            reason = "the deadline passed before the request could start; use a longer deadline"
            raise to_error(Failure(Code.DEADLINE_EXCEEDED, reason))
        if self._bulk.running:
            pacer = self.prepare_pacer()
            is_single = isinstance(message, Get | Put | StrongGet | StrongPut | StrongIncrement)
            if is_single and not IS_BATCH_ITEM.get():
                pacer.note_other_request()
        try:
            async with asyncio.timeout((timeout_ms + NODE_GRACE_MS) / 1000):
                response = await self.node.call(message, timeout_ms)
        except TimeoutError:
            reason = f"the node did not respond in {timeout_ms} ms; retry with a longer deadline"
            is_write = isinstance(
                message, Put | StrongPut | StrongIncrement | StrongTouch | BatchPut | AdminRequest
            )
            raise to_error(Failure(Code.DEADLINE_EXCEEDED, reason, unknown=is_write)) from None
        return self.unwrap(response, response_type)

    def bind_request(self, write_id: WriteId, *fields: object) -> WriteId:
        """Tie an idempotency key to the fields that decide what its write does."""
        if not write_id.has_key or (self.status and self.status.protocol < V_REQUEST_CHECKS):
            return write_id  # an older node would take a retry for another write
        return write_id._replace(operation=bind_request(write_id.operation, packb(fields)))

    @charged_once
    async def send_write[T](
        self,
        message: Put | StrongPut | StrongIncrement | StrongTouch,
        write_id: WriteId,
        response_type: type[T],
        timeout_ms: int,
    ) -> tuple[T, WriteId]:
        """Send a write, restamping it while it is too old for its item; return the final id too."""
        left_ms = start_countdown(timeout_ms)
        while True:
            if message.operation != write_id.operation:
                message = message._replace(operation=write_id.operation, deadline_ms=timeout_ms)
            try:
                return await self.send(message, response_type, timeout_ms), write_id
            except DynamoError as error:
                restamped = write_id.restamp_after(error)
                if restamped is None:
                    raise write_id.wrap_error(error) from None
                write_id, timeout_ms = restamped, left_ms()

    async def _rewrite_after(
        self, stamp: int, put: Put, timeout_ms: int
    ) -> tuple[PutResponse, WriteId]:
        """Repeat an acknowledged `lww` write that lost to a future `stamp` at another replica."""
        item = (put.table, put.key, put.sort_key)
        put = put._replace(context=raise_stamp(self._locate(*item), put.context, stamp))
        try:
            return await self.send_write(put, self.ids.identify("", item), PutResponse, timeout_ms)
        except RequestFailed as error:  # readers may have seen the first write
            raise RequestFailed(error.failure._replace(unknown=True), error.operation_id) from None

    def unwrap[T](self, response: object, response_type: type[T]) -> T:
        """Return a response of the node after observing its timestamp, or raise its failure."""
        if isinstance(response, Failed):
            raise to_error(failure_of(response))
        if type(response) is ConfirmTouch:
            raise ConfirmationNeeded(response.operations)
        if isinstance(response, _STAMPED):
            self.ids.observe(response.stamp)
        assert isinstance(response, response_type), f"unexpected {type(response).__name__}"
        return response

    @charged_once
    async def get(
        self, table: TableConfig, key: bytes, sort_key: bytes, options: ReadOptions, timeout_ms: int
    ) -> StoredItem:
        """Read an item; with a session, return nothing older than the session has seen."""

        async def read(r: int | None, timeout_ms: int, pr: int = PR_AS_R) -> StoredItem:
            message = Get(
                GET,
                0,
                timeout_ms,
                0,
                table.id,
                key,
                sort_key,
                r=encode_quorum("r", r, table),
                strict=options.strict,
                blocking_repair=options.blocking_repair,
                pr=pr,
            )
            return StoredItem.of(await self.send(message, GetResponse, timeout_ms))

        if options.session is None:
            return await read(options.r, timeout_ms, options.pr)
        left_ms = start_countdown(timeout_ms)
        check = SessionReadCheck(options.session, (table.id, key, sort_key), table, options.r)
        item = await read(check.r, timeout_ms, options.pr)
        return await catch_up(ASYNCIO, item, check, lambda r: read(r, left_ms()), left_ms)

    @charged_once
    async def put(
        self, table_name: str, write: ItemWrite, options: WriteOptions, timeout_ms: int
    ) -> WriteReceipt:
        """Put, delete or change an item."""
        table = self.find_writable_table(table_name, is_repeatable=bool(write.operation_id))
        w = encode_quorum("w", options.w, table)
        item = (table.id, write.key, write.sort_key)
        left_ms = start_countdown(timeout_ms)
        if needs_stamp(table, write.payload, write.context) and not self._is_internal:
            try:
                await self.get(table, *item[1:], ReadOptions(pr=options.pr), timeout_ms // 4)
            except DynamoError as error:
                if isinstance(error, RateLimited):  # a token that arrives now would skip the read
                    raise self.ids.identify(write.operation_id, item).wrap_error(error) from None
            timeout_ms = left_ms()
        reads_first = needs_read(table, write.payload, write.context)
        identify = self.ids.identify_keyed if reads_first else self.ids.identify
        write_id = self.bind_request(identify(write.operation_id, item), *write.effect)
        retried = write_id.is_repeatable
        if table.conflict_rule == "crdt" and increments_counter(write.payload or b""):
            retried = write.retried  # a coordinator rejects a flagged increment that it lacks
        if reads_first:
            how = ReadOptions(
                strict=options.strict, session=options.session, pr=require_nonzero(options.pr)
            )
            try:
                found = await self.get(table, write.key, write.sort_key, how, timeout_ms)
            except DynamoError as error:
                raise write_id.wrap_error(error) from None
            write, timeout_ms = write._replace(context=found.context), left_ms()
        message = Put(
            PUT,
            0,
            timeout_ms,
            0,
            *item,
            context=write.context or None,
            payload=write.payload,
            operation=write_id.operation,
            w=w,
            strict=options.strict,
            retried=retried,
            ttl_ms=encode_ttl(write.ttl_ms),
        )
        response, write_id = await self.send_write(message, write_id, PutResponse, timeout_ms)
        if (
            table.conflict_rule == "lww"
            and not write_id.is_repeatable
            and self.ids.is_future(response.stamp)
            and response.stamp > compute_value_stamp(write_id.operation, write.context)
        ):
            response, write_id = await self._rewrite_after(response.stamp, message, left_ms())
        if options.session is not None:
            options.session.used(table, is_write=True)
            options.session.wrote(item, response.context, gone=write.payload is None)
        if reads_first and write_id.is_repeatable:
            # A repeat deletes nothing, but its read covers later values that the caller never saw.
            return WriteReceipt(encode_context(self._locate(*item), EMPTY_CONTEXT), write_id.text)
        return WriteReceipt(response.context, write_id.text)

    def _locate(self, table: TableId, key: bytes, sort_key: bytes) -> ItemKey:
        partition = partition_of(token_of(table, key), self.node.config.partitions)
        return item_key(partition, table, key, sort_key)

    @charged_once
    async def touch(
        self,
        table_name: str,
        key: bytes,
        sort_key: bytes,
        ttl_ms: int | None,
        options: WriteOptions,
        timeout_ms: int,
        scope: TouchScope | None = None,
    ) -> bool:
        """Extend an item's TTL; return whether it has a value."""
        table = self.find_writable_table(table_name)
        item = (table.id, key, sort_key)
        w = encode_quorum("w", options.w, table)
        message = Touch(TOUCH, 0, timeout_ms, 0, *item, encode_ttl(ttl_ms), w, pr=options.pr)
        response = await self._send_touch(message, TouchResponse, scope)
        if response.found and options.session is not None:
            options.session.used(table, is_write=True)
            options.session.touched(item)
        return response.found

    @charged_once
    async def get_and_touch(
        self,
        table: TableConfig,
        key: bytes,
        sort_key: bytes,
        ttl_ms: int | None,
        options: WriteOptions,
        timeout_ms: int,
        scope: TouchScope | None = None,
    ) -> StoredItem:
        """Extend an item's TTL and return the item, no older than what the session has seen."""
        item, session = (table.id, key, sort_key), options.session
        w, left_ms = encode_quorum("w", options.w, table), start_countdown(timeout_ms)

        async def touch(r: int | None, timeout_ms: int, pr: int = PR_AS_R) -> StoredItem:
            fields = *item, encode_ttl(ttl_ms), w, r or 0
            message = GetAndTouch(GET_AND_TOUCH, 0, timeout_ms, 0, *fields, pr=pr)
            response = await self._send_touch(message, GetResponse, scope)
            if response.payloads and session is not None:
                session.used(table, is_write=True)
            return StoredItem.of(response)

        if session is None:
            return await touch(None, timeout_ms, options.pr)
        check = SessionReadCheck(session, item, table, None)
        found = await touch(check.r, timeout_ms, options.pr)
        return await catch_up(ASYNCIO, found, check, lambda r: touch(r, left_ms()), left_ms)

    async def _send_touch[T](
        self, touch: Touch | GetAndTouch, response_type: type[T], scope: TouchScope | None
    ) -> T:
        """Send a touch within the caller's scope. Raises ConfirmationNeeded.

        Without a scope, this node confirms newer values itself, unless the call was cancelled.
        """
        left_ms, confirmed = start_countdown(touch.deadline_ms), scope.confirmed if scope else b""
        while True:
            now = operation_stamp(self.ids.generate())
            touch = touch._replace(
                stamp=min(scope.stamp, now) if scope else now, confirmed=confirmed
            )
            try:
                return await self.send(touch, response_type, touch.deadline_ms)
            except ConfirmationNeeded as newer:
                if scope is not None:
                    raise
                touch, confirmed = touch._replace(deadline_ms=left_ms()), newer.operations

    def locate_write(
        self, text: str, table_name: str, key: bytes, sort_key: bytes
    ) -> OperationToken:
        """Return the write that an operation id names. A packed id needs no table or keys."""
        if text and table_name:
            item = (self.find_table(table_name).id, key, sort_key)
            return OperationToken(*item, self.ids.identify(text, item).operation)
        try:
            return decode_operation(text)
        except InvalidRequest as error:
            remedy = "to look up an idempotency key, also set table, key and sort_key"
            raise InvalidRequest(f"{error}; {remedy}") from None

    async def get_outcome(self, write: OperationToken, timeout_ms: int) -> str:
        """Return `applied`, `not applied` or `unknown`."""
        message = OutcomeRequest(OUTCOME_REQUEST, 0, timeout_ms, 0, *write)
        return (await self.send(message, OutcomeResponse, timeout_ms)).state

    async def change_table(
        self, action: str, name: str, options: dict[str, object], timeout_ms: int
    ) -> None:
        """Create, alter or drop a table. It fails as a write that has no operation id."""
        left_ms, status = start_countdown(timeout_ms), self.status
        failure = await decide_table_change(
            action,
            name,
            options,
            send=self._send_command,
            get_tables=lambda: KnownTables(status.epoch if status else 0, self.node.tables()),
            left_ms=lambda: 0 if self.is_stopping else left_ms(),
        )
        if failure is not None:
            raise RequestFailed(self.name_absent_voters(failure), operation_id="")

    def name_absent_voters(self, failure: Failure) -> Failure:
        """Add the voters that this node does not reach to the failure of a table change."""
        status = self.status
        if status is None or failure.code is not Code.NOT_SERVING or failure.causes:
            return failure
        absent = [
            node for node in status.voters if node != status.me and not status.is_linked(node)
        ]
        return failure._replace(
            causes=tuple((node, "not connected") for node in absent[:ABSENT_MAX])
        )

    async def _send_command(
        self, action: str, fields: tuple[object, ...], epoch: int, timeout_ms: float
    ) -> AdminResponse | Failure:
        message = AdminRequest(ADMIN_REQUEST, 0, action, epoch, fields)
        try:
            return await self.send(message, AdminResponse, int(timeout_ms))
        except DynamoError as error:
            return to_failure(error)


def needs_read(table: TableConfig, payload: bytes | None, context: bytes) -> bool:
    """Return whether a write is a delete that would remove nothing for lack of a context."""
    return payload is None and not context and table.conflict_rule in ("siblings", "crdt")


def needs_stamp(table: TableConfig, payload: bytes | None, context: bytes) -> bool:
    """Return whether a write is a delete that could lose to a value from a slightly faster clock.

    A read first raises this server's stamps above that value's. If it fails, the delete goes on.
    """
    return payload is None and not context and table.conflict_rule == "lww"


def choose_timeout_ms(remaining_s: float | None, default_ms: int) -> int:
    """Return the node's share of the caller's remaining time, or `default_ms` if it set none."""
    if remaining_s is None:
        return default_ms
    remaining_ms = min(int(remaining_s * 1000), DEADLINE_MS_MAX)
    remaining_ms -= remaining_ms // 100  # grpcio rounds its timeout up to three digits
    return remaining_ms - min(remaining_ms // 10, RESPONSE_MARGIN_MS_MAX)


def start_countdown(timeout_ms: int) -> Callable[[], int]:
    """Return a function that gives the milliseconds left of `timeout_ms`."""
    deadline_ms = ASYNCIO.now_ms() + timeout_ms
    return lambda: int(deadline_ms - ASYNCIO.now_ms())


def encode_quorum(name: str, quorum: int | None, table: TableConfig) -> int:
    """Return R or W for the kernel, which takes 0 as the default. Raises InvalidQuorum for 0."""
    if quorum == 0:
        raise InvalidQuorum(f"{name}=0 is not within 1 to N={table.n}; omit it for the default")
    return quorum or 0


def encode_ttl(ttl_ms: int | None) -> int:
    """Return a TTL for the kernel, which takes 0 as the table's default.

    See design/records.md#expiry.
    """
    return 0 if ttl_ms is None else ttl_ms or FOREVER_MS
