"""Validation, admission and responses for client requests to strong tables."""

from collections.abc import Callable
from typing import Any, Protocol, TypeAlias

from dynamo.component import Decision, Handler
from dynamo.config import Limits, TableConfig, Timing
from dynamo.errors import Code, Failure
from dynamo.messages.events import Effect, Reinstate, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.registry import Message
from dynamo.messages.strong import (
    INCREMENT_FIELDS,
    ITEM_ID_SHIFT,
    STRONG_PUT,
    STRONG_RESPONSE,
    Edit,
    Expire,
    Extend,
    Increment,
    Pop,
    StrongCount,
    StrongExpire,
    StrongGet,
    StrongIncrement,
    StrongPop,
    StrongPut,
    StrongPuts,
    StrongResponse,
    StrongTouch,
)
from dynamo.messages.ttl import KEEP_MS, validate_touch_ttl, validate_ttl
from dynamo.messages.versions import StrongVersions
from dynamo.metrics import Histogram, Metrics
from dynamo.model.cursor_progress import OldMajorities
from dynamo.model.load import READ, WRITE, Wait
from dynamo.model.rewinds import Rewinds
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.records.idempotency import KEY_IS_USED, write_identity
from dynamo.records.restamping import refuse_old_write
from dynamo.ring.joint import Rings
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.increments import ID_IS_SPENT, validate_increment
from dynamo.strong.register import (
    ANY_VERSION,
    NO_OPERATION,
    ChangeOutcome,
    Register,
    RegisterChange,
    Verdict,
    report_current,
)
from dynamo.util.tuples import new_tuple

OPERATION_BYTES = 20
INTERNAL_SOURCE = -1
"""The source of repair and expiry rounds, which have no client."""
EXPIRY_UNCHECKED = Failure(
    Code.NOT_SERVING,
    "the item has expired by this node's clock, which no other host has confirmed; retry",
)
_INVALID_OPERATION = Failure(
    Code.INVALID_REQUEST, f"an operation id must have {OPERATION_BYTES} bytes"
)


ChangeMessage: TypeAlias = StrongPut | StrongTouch | StrongIncrement | StrongPop | StrongExpire
ItemMessage: TypeAlias = ChangeMessage | StrongGet | StrongCount
StrongMessage: TypeAlias = ItemMessage | StrongVersions


class CoordinatorView(Protocol):
    """The parts of `dynamo.coordination.state` that strong tables use."""

    me: NodeId
    rings: Rings
    epoch: int
    limits: Limits
    timing: Timing
    tables: dict[TableId, TableConfig]
    resized: dict[int, OldMajorities]
    ring_since: int
    evicted: frozenset[NodeId]
    survivors_since: dict[int, int]
    rewinds: Rewinds
    metrics: Metrics
    store: RecordStore
    peers: Any
    admission: Any
    load: Any

    def choose_ttl_ms(self, table: TableConfig, requested_ms: int) -> int:
        """Return the TTL of a write, counted from the cluster time; 0 or less for none."""

    def place(self, table: TableId, key: bytes, sort_key: bytes) -> tuple[PartitionId, ItemKey]:
        """Return an item's partition and store key."""

    def timeout_ms(self, deadline_ms: int) -> int:
        """Return the effective timeout of a request."""

    def check_deadline_and_epoch(self, deadline_ms: int, epoch: int) -> Failure | None:
        """Return a failure if the request is late or was routed by another ring."""

    def count_refusal(self, failure: Failure) -> None:
        """Count a rejected request in the metrics."""

    def refusal(
        self, table: TableId, key: bytes, sort_key: bytes, quorum: int, *, strong: bool
    ) -> Failure | None:
        """Return why a request is invalid, or None."""


class StrongRequest:
    """An admitted read or change."""

    __slots__ = (
        "change",
        "counts_deletes",
        "edit",
        "id",
        "increment",
        "is_open",
        "is_timed",
        "key",
        "longest",
        "mark_ms",
        "message",
        "reinstatement",
        "source",
        "started_ms",
        "tried",
        "until_ms",
        "waited_ms",
    )

    def __init__(
        self, source: Source, id: int, key: ItemKey, change: RegisterChange | None, now_ms: float
    ) -> None:
        self.source, self.id, self.key, self.change = source, id, key, change
        self.started_ms = now_ms
        self.is_open = True
        """Not answered yet."""
        self.tried = False
        """Whether an acceptor may have a value that includes this change."""
        self.mark_ms = 0
        """If set, the wall-clock time with which to mark the item if it is deleted."""
        self.counts_deletes = False
        self.increment: Increment | None = None
        """If set, it computes the payload of `change`."""
        self.edit: Edit | None = None
        """Likewise."""
        self.reinstatement: Reinstate | None = None
        self.message: ItemMessage | None = None
        """Set if the request may be forwarded, along with its deadline."""
        self.until_ms = now_ms
        self.is_timed = source != INTERNAL_SOURCE
        """Whether load reports include it."""
        self.waited_ms = 0.0
        self.longest: tuple[float, Wait] | None = None
        """The time spent in long phases, and the longest of them."""

    def note_wait(self, wait: Wait, since_ms: float, now_ms: float) -> None:
        """Account for a phase that began at `since_ms`, or when this request did."""
        took_ms = now_ms - max(since_ms, self.started_ms)
        self.waited_ms += took_ms
        if self.longest is None or took_ms > self.longest[0]:
            self.longest = took_ms, wait


_Parser = Callable[[StrongRequest, Any, int], Failure | None]
"""Completes a request from its message and the wall-clock time, or returns why it is invalid."""


class RequestTracker:
    """Admits requests and responds to each exactly once."""

    def __init__(self, state: CoordinatorView, held: Callable[[ItemKey], Acceptor]) -> None:
        self._state, self._held = state, held
        self.in_flight = 0
        self._parsers: dict[type[Any], _Parser] = {
            StrongPut: self._parse_put,
            StrongIncrement: self._parse_increment,
            StrongTouch: self._parse_touch,
            StrongPop: self._parse_edit,
            StrongExpire: self._parse_edit,
            StrongGet: _parse_get,
            StrongCount: _parse_get,
            StrongVersions: _parse_versions,
        }

    def enter(
        self, source: Source, message: StrongMessage, now: Instant
    ) -> StrongRequest | list[Effect]:
        """Return the admitted request, or the effects that reject it."""
        state, table, key, sort_key = self._state, message.table, message.key, message.sort_key
        failure = state.check_deadline_and_epoch(message.deadline_ms, message.epoch)
        if failure := failure or state.refusal(table, key, sort_key, 0, strong=True):
            return self._reject(source, message, failure)
        _, item = state.place(table, key, sort_key)
        request = StrongRequest(source, message.id, item, None, now.monotonic_ms)
        failure = self._parsers[type(message)](request, message, now.wall_ms)
        if failure := failure or state.admission.enter(source):
            return self._reject(source, message, failure)
        self.in_flight += 1
        return request

    def dismantle(self) -> None:
        """See `Component.dismantle`."""
        self._parsers.clear()

    def _reject(self, source: Source, message: StrongMessage, failure: Failure) -> list[Effect]:
        self._state.count_refusal(failure)
        metrics = self._state.metrics
        if isinstance(message, (StrongPut, StrongIncrement, StrongPop, StrongExpire)):
            metrics.put_failed.observe(0.0)
        elif isinstance(message, StrongTouch):
            metrics.touch_failed.observe(0.0)
        else:
            metrics.get_failed.observe(0.0)
        return [Send(source, failed(message.id, failure))]

    def complete(
        self, request: StrongRequest, outcome: ChangeOutcome, now_ms: float
    ) -> list[Effect]:
        """Respond with a decided outcome."""
        if outcome.verdict is Verdict.FORGOTTEN:
            failure = refuse_old_write("the operation is too old to deduplicate", outcome.version)
            return self.fail(request, failure, now_ms)
        if outcome.verdict is Verdict.KEY_IS_USED:
            return self.fail(request, KEY_IS_USED, now_ms)
        verdict, version, payload, final, expires_ms = outcome
        if type(request.edit) is Extend and verdict is not Verdict.APPLIED:
            if verdict is Verdict.CONFLICT:
                return self.fail(request, ID_IS_SPENT, now_ms)
            verdict = Verdict.CONFLICT  # the only refusal of a touch that callers know
        fields = STRONG_RESPONSE, request.id, verdict, version, payload, final, expires_ms
        return self.answer(request, new_tuple(StrongResponse, fields), now_ms)

    def answer(self, request: StrongRequest, response: Message, now_ms: float) -> list[Effect]:
        """Send a successful response."""
        histogram, _, _ = self._histograms(request)
        self._time(request, now_ms, has_failed=False)
        if not self._close(request):
            return []
        histogram.observe(now_ms - request.started_ms)
        return [new_tuple(Send, (request.source, response))]

    def relay(self, request: StrongRequest, response: Message) -> list[Effect]:
        """Send the response of another node, which has counted it in its own metrics."""
        return [Send(request.source, response)] if self._close(request) else []

    def fail(self, request: StrongRequest, failure: Failure, now_ms: float) -> list[Effect]:
        """Send a failure, marked unknown if the change may have been applied."""
        change = request.change
        _, not_applied, uncertain = self._histograms(request)
        self._time(request, now_ms, has_failed=True)
        if not self._close(request):
            return []
        unknown = change is not None and (
            request.tried or change.retried or self._is_known_here(request.key, change)
        )
        (uncertain if unknown else not_applied).observe(now_ms - request.started_ms)
        return [Send(request.source, failed(request.id, failure._replace(unknown=unknown)))]

    def _time(self, request: StrongRequest, now_ms: float, *, has_failed: bool) -> None:
        """Time that no long phase explains went to backoff and to the item's other rounds."""
        if not (request.is_timed and request.is_open):
            return
        load, key, started_ms = self._state.load, request.key, request.started_ms
        operation = READ if request.change is None else WRITE
        if load.time(operation, key, started_ms, now_ms):
            wait = Wait("contention", ())
            if request.longest is not None and 2 * request.waited_ms >= now_ms - started_ms:
                wait = request.longest[1]
            sender = request.source, request.id
            load.log_slow(operation, key, sender, started_ms, now_ms, wait, failed=has_failed)

    def _is_known_here(self, key: ItemKey, change: RegisterChange) -> bool:
        """Return whether the local register mentions another attempt of this change."""
        identity = write_identity(change.operation)
        return identity != NO_OPERATION and identity in self._held(key).value

    def _parse_put(self, request: StrongRequest, put: StrongPut, wall_ms: int) -> Failure | None:
        operation, payload, keeps_expiry = put.operation, put.payload, put.ttl_ms == KEEP_MS
        if len(operation) != OPERATION_BYTES:
            return _INVALID_OPERATION
        if failure := check_value_size(self._state, put.table, payload):
            return failure
        if not keeps_expiry and (failure := validate_ttl(put.ttl_ms)):
            return failure
        expires_ms = 0 if payload is None else self._expiry_ms(put, wall_ms)
        keeps_expiry = keeps_expiry and payload is not None
        fields = operation, put.expected, payload, put.retried, expires_ms, keeps_expiry
        request.change = new_tuple(RegisterChange, fields)
        return None

    def _parse_increment(
        self, request: StrongRequest, message: StrongIncrement, wall_ms: int
    ) -> Failure | None:
        if len(message.operation) != OPERATION_BYTES:
            return _INVALID_OPERATION
        request.increment = increment = _slice_increment(message)
        if failure := validate_increment(increment) or validate_ttl(message.ttl_ms):
            return failure
        expires_ms = self._expiry_ms(message, wall_ms)
        fields = message.operation, ANY_VERSION, b"", message.retried, expires_ms, True
        request.change = new_tuple(RegisterChange, fields)
        return None

    def _parse_touch(
        self, request: StrongRequest, touch: StrongTouch, wall_ms: int
    ) -> Failure | None:
        if failure := validate_touch_ttl(touch.ttl_ms, self._state.tables[touch.table].ttl_ms):
            return failure
        operation, expires_ms = touch.operation, self._expiry_ms(touch, wall_ms)
        if len(operation) not in (0, OPERATION_BYTES):
            return _INVALID_OPERATION
        if operation != NO_OPERATION:
            request.edit = Extend(touch.expected)
        request.change = RegisterChange(operation, touch.expected, None, touch.retried, expires_ms)
        return None

    def _parse_edit(
        self, request: StrongRequest, edit: StrongPop | StrongExpire, wall_ms: int
    ) -> Failure | None:
        if len(edit.operation) != OPERATION_BYTES:
            return _INVALID_OPERATION
        if isinstance(edit, StrongPop):
            request.edit, expires_ms = Pop(edit.read_version), 0
        elif failure := validate_ttl(edit.ttl_ms):
            return failure
        else:
            request.edit = Expire(edit.header, edit.lowest, edit.highest)
            expires_ms = self._expiry_ms(edit, wall_ms)
        request.change = RegisterChange(edit.operation, ANY_VERSION, None, edit.retried, expires_ms)
        return None

    def _expiry_ms(
        self, message: StrongPut | StrongTouch | StrongIncrement | StrongExpire, wall_ms: int
    ) -> int:
        """Return the expiry time from the request's or the table's TTL; 0 for none."""
        requested_ms = 0 if message.ttl_ms == KEEP_MS else message.ttl_ms
        ttl_ms = self._state.choose_ttl_ms(self._state.tables[message.table], requested_ms)
        return wall_ms + ttl_ms if ttl_ms > 0 else 0

    def _histograms(self, request: StrongRequest) -> tuple[Histogram, Histogram, Histogram]:
        """Return the latency histograms for (ok, failed, unknown)."""
        metrics, change = self._state.metrics, request.change
        if change is None:
            return metrics.get_ok, metrics.get_failed, metrics.get_failed
        if change.operation == NO_OPERATION or type(request.edit) is Extend:
            return metrics.touch_ok, metrics.touch_failed, metrics.touch_unknown
        return metrics.put_ok, metrics.put_failed, metrics.put_unknown

    def _close(self, request: StrongRequest) -> bool:
        """Close a request and return whether it needs a response.

        The payload is released here, because a timer references the request until its deadline.
        """
        if not request.is_open:
            return False
        request.is_open, request.change, request.message = False, None, None
        request.reinstatement = None
        if request.source == INTERNAL_SOURCE:
            return False
        self.in_flight -= 1
        self._state.admission.leave(request.source)
        return True


def _parse_get(request: StrongRequest, get: StrongGet | StrongCount, wall_ms: int) -> None:
    request.counts_deletes = type(get) is StrongCount


def _parse_versions(request: StrongRequest, message: StrongVersions, wall_ms: int) -> None:
    request.is_timed = False


def check_value_size(
    state: CoordinatorView, table: TableId, payload: bytes | None
) -> Failure | None:
    """Return a failure if a value exceeds its table's limit."""
    size = len(payload or b"")
    limit = state.tables[table].value_bytes_max or state.limits.value_bytes_max
    if size > limit:
        return Failure(Code.VALUE_TOO_LARGE, f"the value has {size} bytes; the limit is {limit}")
    return None


def _slice_increment(message: tuple[Any, ...]) -> Increment:
    return new_tuple(Increment, message[INCREMENT_FIELDS])


def split_puts(put: Handler, source: Source, batch: StrongPuts, now: Instant) -> list[Decision]:
    """Pass each write of a batch to `put`, the handler of single ones."""
    _, id, deadline_ms, epoch, table, writes = batch
    decisions: list[Decision] = []
    for key, sort_key, expected, payload, operation, ttl_ms in writes:
        id += 1 << ITEM_ID_SHIFT
        head = STRONG_PUT, id, deadline_ms, epoch, table, key, sort_key
        message = new_tuple(StrongPut, (*head, expected, payload, operation, False, ttl_ms))
        decisions += put(source, message, now)
    return decisions


def read(request: StrongRequest, register: Register) -> ChangeOutcome:
    version = register.changes if request.counts_deletes else register.version
    return report_current(register, Verdict.READ, version)
