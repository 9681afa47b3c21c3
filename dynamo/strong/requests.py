"""What clients ask of strong items, from being let in to their one answer."""

from collections.abc import Callable
from typing import Any, Protocol, TypeAlias

from dynamo.config import Limits, TableConfig
from dynamo.errors import Code, Failure
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.registry import Message
from dynamo.messages.strong import (
    STRONG_RESPONSE,
    StrongGet,
    StrongPut,
    StrongResponse,
    StrongTouch,
)
from dynamo.messages.ttl import wrong_touch, wrong_ttl
from dynamo.messages.versions import StrongVersions
from dynamo.metrics import Histogram, Metrics
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.protocol import PROTOCOL_10
from dynamo.records.idempotency import KEYS_NEED_UPGRADE, is_keyed, write_identity
from dynamo.records.restamping import refuse_old_write
from dynamo.ring.joint import Rings
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import NO_OPERATION, Change, Decided, Verdict

OPERATION_BYTES = 20
NOBODY = -1
"""The source of a request that this node makes for the item's own sake."""


Asked: TypeAlias = StrongPut | StrongGet | StrongTouch | StrongVersions


class Surroundings(Protocol):
    """What is used of that which all coordinators share (dynamo.coordination.state)."""

    me: NodeId
    rings: Rings
    limits: Limits
    tables: dict[TableId, TableConfig]
    metrics: Metrics
    peers: Any
    gate: Any

    @property
    def protocol(self) -> int:
        """The cluster's active protocol version."""

    def place(self, table: TableId, key: bytes, sort_key: bytes) -> tuple[PartitionId, ItemKey]:
        """Where an item lives."""

    def timeout_ms(self, deadline_ms: int) -> int:
        """How long a request may take."""

    def count_refusal(self, failure: Failure) -> None:
        """Note a refusal at a bound."""

    def refusal(
        self, table: TableId, key: bytes, sort_key: bytes, quorum: int, *, strong: bool
    ) -> Failure | None:
        """Why a request is wrong by itself."""


class Request:
    """A read, or a change, that was let in."""

    __slots__ = ("change", "id", "is_open", "key", "source", "started_ms", "tried")

    def __init__(
        self, source: Source, id: int, key: ItemKey, change: Change | None, now_ms: float
    ) -> None:
        self.source, self.id, self.key, self.change = source, id, key, change
        self.started_ms = now_ms
        self.is_open = True
        """Not answered yet."""
        self.tried = False
        """Whether a value that some owner may hold was made with this change."""


class Clients:
    """Lets requests in, and answers each once."""

    def __init__(self, around: Surroundings, held: Callable[[ItemKey], Acceptor]) -> None:
        self._around, self._held = around, held
        self.in_flight = 0

    def enter(self, source: Source, message: Asked, now: Instant) -> Request | list[Any]:
        """The request, or its refusal."""
        around = self._around
        failure = self._refusal(message) or around.gate.enter(source)
        if failure is not None:
            around.count_refusal(failure)
            metrics, kind = around.metrics, type(message)
            met = {StrongPut: metrics.put_failed, StrongTouch: metrics.touch_failed}
            met.get(kind, metrics.get_failed).observe(0.0)
            return [Send(source, failed(message.id, failure))]
        _, key = around.place(message.table, message.key, message.sort_key)
        self.in_flight += 1
        change = self._change(message, now.wall_ms)
        return Request(source, message.id, key, change, now.monotonic_ms)

    def tell(self, request: Request, told: Decided, now_ms: float) -> list[Any]:
        """What became of it."""
        if told.verdict is Verdict.FORGOTTEN:
            failure = refuse_old_write("the operation is too old to deduplicate", told.version)
            return self.fail(request, failure, now_ms)
        verdict, version, payload, final = told
        done = StrongResponse(STRONG_RESPONSE, request.id, verdict, version, payload, final)
        return self.answer(request, done, now_ms)

    def answer(self, request: Request, done: Message, now_ms: float) -> list[Any]:
        """It was fulfilled."""
        met, _, _ = self._histograms(request.change)
        if not self._leaves(request):
            return []
        met.observe(now_ms - request.started_ms)
        return [Send(request.source, done)]

    def fail(self, request: Request, failure: Failure, now_ms: float) -> list[Any]:
        """Why nobody can say what became of it, or why nothing did."""
        change = request.change
        if not self._leaves(request):
            return []
        unknown = change is not None and (
            request.tried or change.retried or self._is_known_here(request.key, change)
        )
        _, not_applied, open_ = self._histograms(change)
        (open_ if unknown else not_applied).observe(now_ms - request.started_ms)
        return [Send(request.source, failed(request.id, failure._replace(unknown=unknown)))]

    def _is_known_here(self, key: ItemKey, change: Change) -> bool:
        """Return whether the local register mentions another attempt of this change."""
        identity = write_identity(change.operation)
        return identity != NO_OPERATION and identity in self._held(key).value

    def _change(self, message: Asked, wall_ms: int) -> Change | None:
        """What a request does to the register; None if it only reads."""
        if isinstance(message, StrongPut):
            ends = message.payload is not None
            expires_ms = self._end(message, wall_ms) if ends else 0
            written = message.operation, message.expected, message.payload, message.retried
            return Change(*written, expires_ms)
        if isinstance(message, StrongTouch):
            expires_ms = self._end(message, wall_ms)
            return Change(NO_OPERATION, message.expected, None, expires_ms=expires_ms)
        return None

    def _end(self, message: StrongPut | StrongTouch, wall_ms: int) -> int:
        """When a value ends whose life begins now."""
        ttl_ms = message.ttl_ms or self._around.tables[message.table].ttl_ms
        return wall_ms + ttl_ms if ttl_ms > 0 else 0

    def _histograms(self, change: Change | None) -> tuple[Histogram, Histogram, Histogram]:
        """What counts the answers: ok, failed, unknown."""
        metrics = self._around.metrics
        if change is None:
            return metrics.get_ok, metrics.get_failed, metrics.get_failed
        if change.operation == NO_OPERATION:
            return metrics.touch_ok, metrics.touch_failed, metrics.touch_unknown
        return metrics.put_ok, metrics.put_failed, metrics.put_unknown

    def _leaves(self, request: Request) -> bool:
        """Whether somebody is to be answered now. A timer keeps the request until its deadline, but
        not what it was to write."""
        if not request.is_open:
            return False
        request.is_open, request.change = False, None
        if request.source == NOBODY:
            return False
        self.in_flight -= 1
        self._around.gate.leave(request.source)
        return True

    def _refusal(self, message: Asked) -> Failure | None:
        around = self._around
        if message.deadline_ms < 0:
            return Failure(Code.DEADLINE_EXCEEDED, "its time was over when it arrived")
        if message.epoch and message.epoch != around.rings.epoch:
            return Failure(Code.WRONG_RING, f"the ring has epoch {around.rings.epoch}")
        wrong = around.refusal(message.table, message.key, message.sort_key, 0, strong=True)
        if wrong is None and isinstance(message, StrongTouch):
            return wrong_touch(message.ttl_ms, around.tables[message.table].ttl_ms)
        if wrong is not None or not isinstance(message, StrongPut):
            return wrong
        if len(message.operation) != OPERATION_BYTES:
            return Failure(Code.INVALID_REQUEST, f"an operation id has {OPERATION_BYTES} bytes")
        if is_keyed(message.operation) and around.protocol < PROTOCOL_10:
            return KEYS_NEED_UPGRADE
        size = len(message.payload or b"")
        most = around.tables[message.table].value_bytes_max or around.limits.value_bytes_max
        if size > most:
            return Failure(Code.VALUE_TOO_LARGE, f"the value has {size} bytes, at most {most}")
        return wrong_ttl(message.ttl_ms)


def read(version: int, payload: bytes | None) -> Decided:
    """The answer to a read."""
    return Decided(Verdict.READ, version, payload)
