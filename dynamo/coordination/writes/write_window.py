"""Admission control by size: large writes queue until earlier ones are answered.

Invariant: the admitted, unanswered large writes exceed the window by at most two messages. A
coordinator sends each value to every replica, and a link that exceeds its send buffer is closed, so
without the window a burst of large values would disconnect healthy peers.

One write forwarded by a peer is admitted even when the window is full. Otherwise two nodes whose
windows are full of writes forwarded to each other would wait until those writes time out.

While small requests arrive too, large writes yield to them: the window is narrower, and closed
while the memtable is filling up. A put yields for at most a third of its timeout. A batch does not
yield, because it has often spent much of its timeout in the client.

To the rest of the node a queued write is one that spent longer in the network: it is released with
its age, and `dynamo.coordination.deadlines` rejects it if its deadline has passed.

See design/requests.md#overload.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from dynamo.coordination.admission import RETRY_AFTER_MS
from dynamo.errors import Code, Failure
from dynamo.limits import LARGE_WRITE_BYTES
from dynamo.messages.batch import BATCH_PUT, BATCH_RESPONSE, BatchPut
from dynamo.messages.events import Effect, Received, Send, Source
from dynamo.messages.kv import FAILED, PUT_RESPONSE, PUTS, Put, failed
from dynamo.messages.strong import STRONG_PUT, STRONG_RESPONSE, StrongPut

QUEUED_BYTES_MAX: Final = 128 << 20
"""Raising it: more memory; lowering it: clients must send more of a burst a second time."""
SHARED_WINDOW_BYTES: Final = 512 << 10
"""The window beside small requests. Raising it: they wait behind more bytes in links and log
groups; lowering it: less throughput of large writes on slow disks and over long distances."""
SHARED_FILL_MAX: Final = 0.7
"""The memtable fill that closes that window. It must be below the fill at which the node delays
every write."""
SHARED_MS: Final = 1000.0
"""How long the window stays narrow after a small request."""
YIELD_SHARE: Final = 1 / 3
YIELD_MS_MAX: Final = 300.0

_VALUE_FIELDS: Final = {
    **dict.fromkeys(PUTS, Put._fields.index("payload")),
    STRONG_PUT: StrongPut._fields.index("payload"),
    BATCH_PUT: BatchPut._fields.index("writes"),
}
_WRITES: Final = tuple(_VALUE_FIELDS)
_RESPONSES: Final = frozenset((PUT_RESPONSE, STRONG_RESPONSE, BATCH_RESPONSE, FAILED))
_QUEUE_FULL: Final = Failure(
    Code.OVERLOADED,
    f"{QUEUED_BYTES_MAX} bytes of writes are queued at this node; retry in {RETRY_AFTER_MS} ms",
    retry_after_ms=RETRY_AFTER_MS,
)


class _QueuedWrite(NamedTuple):
    message: tuple[Any, ...]
    size: int
    sent_ms: float
    yields_until_ms: float


class WriteWindow:
    """The large writes of one node, by connection and request id."""

    def __init__(self, window_bytes: int, measure_fill: Callable[[], float] = lambda: 0.0) -> None:
        """`measure_fill` returns how full the memtable is, from 0 to 1."""
        self._window_bytes = self._free_bytes = window_bytes
        self._measure_fill, self._shared_until_ms = measure_fill, 0.0
        self.admitted: dict[tuple[Source, int], int] = {}
        self.queue: dict[tuple[Source, int], _QueuedWrite] = {}
        self.is_busy = False
        """Set while a write may be admitted or queued. Only then call `complete` and `release`."""
        self._queued_bytes = 0
        self._forwarded: dict[tuple[Source, int], None] = {}
        """The queued writes that came from peers, oldest first."""
        self._overdraft: tuple[Source, int] | None = None
        """The latest write admitted into a full window."""

    def admit(self, event: Received, now_ms: float) -> tuple[Received, list[Effect]]:
        """Return the messages to process now, and rejections of writes that overflow the queue."""
        for message in event.messages:
            if message and message[0] in _WRITES and _value_bytes(message) >= LARGE_WRITE_BYTES:
                return self._admit_large(event, now_ms)
        if type(event.source) is int:
            self._shared_until_ms = now_ms + SHARED_MS
        return event, []

    def is_yielding(self) -> bool:
        """Return whether a queued write may start later without any response making space."""
        return bool(self.queue) and self._free_bytes > 0

    def note_small_request(self, now_ms: float) -> None:
        """Make large writes yield to a client whose request does not pass through `admit`."""
        self._shared_until_ms = now_ms + SHARED_MS

    def complete(self, effects: list[Effect]) -> None:
        """Free the space of the writes that these effects answer."""
        for effect in effects:
            if type(effect) is Send and effect.message[0] in _RESPONSES:
                response: Any = effect.message
                self._free_bytes += self.admitted.pop((effect.to, response.id), 0)

    def disconnect(self, source: Source) -> None:
        """Forget the writes of a closed connection."""
        for request in [each for each in self.admitted if each[0] == source]:
            self._free_bytes += self.admitted.pop(request)
        for request in [each for each in self.queue if each[0] == source]:
            self._queued_bytes -= self.queue.pop(request).size
            self._forwarded.pop(request, None)

    def release(self, now_ms: float) -> Received | None:
        """Admit and return the next queued write, if one may start."""
        if not self.queue:
            self.is_busy = bool(self.admitted)
            return None
        request = next(iter(self.queue))
        if not self._has_space(now_ms, self.queue[request].yields_until_ms):
            if not self._forwarded or self._overdraft in self.admitted:
                return None
            request = self._overdraft = next(iter(self._forwarded))
        self._forwarded.pop(request, None)
        write = self.queue.pop(request)
        self._queued_bytes -= write.size
        self._reserve(request, write.size)
        return Received(request[0], (write.message,), now_ms - write.sent_ms)

    def _admit_large(self, event: Received, now_ms: float) -> tuple[Received, list[Effect]]:
        self.is_busy = True
        admitted: list[tuple[Any, ...]] = []
        rejections: list[Effect] = []
        for message in event.messages:
            size = _value_bytes(message)
            if size < LARGE_WRITE_BYTES:
                admitted.append(message)
                continue
            request = event.source, message[1]
            if request in self.admitted or request in self.queue:
                continue  # A duplicate: the response to the original answers both.
            sent_ms = now_ms - event.age_ms
            until_ms = sent_ms + _limit_yield_ms(message[0], message[2])
            if not self.queue and self._has_space(now_ms, until_ms):
                self._reserve(request, size)
                admitted.append(message)
            elif self._queued_bytes + size <= QUEUED_BYTES_MAX:
                self.queue[request] = _QueuedWrite(message, size, sent_ms, until_ms)
                self._queued_bytes += size
                if not isinstance(event.source, int):
                    self._forwarded[request] = None
            else:
                rejections.append(Send(event.source, failed(message[1], _QUEUE_FULL)))
        return Received(event.source, admitted, event.age_ms), rejections

    def _has_space(self, now_ms: float, yields_until_ms: float) -> bool:
        if self._free_bytes <= 0 or now_ms >= min(yields_until_ms, self._shared_until_ms):
            return self._free_bytes > 0
        admitted_bytes = self._window_bytes - self._free_bytes
        return admitted_bytes < SHARED_WINDOW_BYTES and self._measure_fill() < SHARED_FILL_MAX

    def _reserve(self, request: tuple[Source, int], size: int) -> None:
        self.admitted[request] = size
        self._free_bytes -= size


def _limit_yield_ms(kind: int, timeout_ms: object) -> float:
    """`timeout_ms` is a field of an unparsed message, and 0 for the default."""
    if kind == BATCH_PUT:
        return 0.0
    if type(timeout_ms) is int and timeout_ms > 0:
        return min(YIELD_SHARE * timeout_ms, YIELD_MS_MAX)
    return YIELD_MS_MAX


def _value_bytes(message: Any) -> int:
    """Return the size of an unparsed write's values; 0 for any other or malformed message."""
    try:
        field = _VALUE_FIELDS.get(message[0])
        if field is None or type(message[1]) is not int:
            return 0
        if message[0] == BATCH_PUT:
            return sum([len(write[3] or b"") for write in message[field]])
        return len(message[field] or b"")
    except LookupError, TypeError:
        return 0
