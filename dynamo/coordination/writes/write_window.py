"""Admission control by size: large writes queue until earlier ones are answered (decision 071).

Invariant: the admitted, unanswered large writes exceed the window by at most two messages. A
coordinator sends each value to every replica, and a link that exceeds its send buffer is closed, so
without the window a burst of large values would disconnect healthy peers.

One write forwarded by a peer is admitted even when the window is full. Otherwise two nodes whose
windows are full of writes forwarded to each other would wait until those writes time out.

To the rest of the node a queued write is one that spent longer in the network: it is released with
its age, and `dynamo.coordination.deadlines` rejects it if its deadline has passed.
"""

from typing import Any, Final, NamedTuple

from dynamo.coordination.admission import RETRY_AFTER_MS
from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_PUT, BATCH_RESPONSE, BatchPut
from dynamo.messages.events import Effect, Received, Send, Source
from dynamo.messages.kv import FAILED, PUT, PUT_RESPONSE, Put, failed
from dynamo.messages.strong import STRONG_PUT, STRONG_RESPONSE, StrongPut

LARGE_WRITE_BYTES: Final = 4096
"""Smaller writes bypass the window; the limits on operations in flight bound them."""
QUEUED_BYTES_MAX: Final = 128 << 20
"""Raising it: more memory; lowering it: clients must send more of a burst a second time."""

_VALUE_FIELDS: Final = {
    PUT: Put._fields.index("payload"),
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


class WriteWindow:
    """The large writes of one node, by connection and request id."""

    def __init__(self, window_bytes: int) -> None:
        self._free_bytes = window_bytes
        self._admitted: dict[tuple[Source, int], int] = {}
        self._queue: dict[tuple[Source, int], _QueuedWrite] = {}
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
        return event, []

    def complete(self, effects: list[Effect]) -> None:
        """Free the space of the writes that these effects answer."""
        if not self._admitted:
            return
        for effect in effects:
            if type(effect) is Send and effect.message[0] in _RESPONSES:
                response: Any = effect.message
                self._free_bytes += self._admitted.pop((effect.to, response.id), 0)

    def disconnect(self, source: Source) -> None:
        """Forget the writes of a closed connection."""
        for request in [each for each in self._admitted if each[0] == source]:
            self._free_bytes += self._admitted.pop(request)
        for request in [each for each in self._queue if each[0] == source]:
            self._queued_bytes -= self._queue.pop(request).size
            self._forwarded.pop(request, None)

    def release(self, now_ms: float) -> Received | None:
        """Admit and return the next queued write, if one may start."""
        if not self._queue:
            return None
        if self._free_bytes > 0:
            request = next(iter(self._queue))
        elif self._forwarded and self._overdraft not in self._admitted:
            request = self._overdraft = next(iter(self._forwarded))
        else:
            return None
        self._forwarded.pop(request, None)
        write = self._queue.pop(request)
        self._queued_bytes -= write.size
        self._reserve(request, write.size)
        return Received(request[0], (write.message,), now_ms - write.sent_ms)

    def _admit_large(self, event: Received, now_ms: float) -> tuple[Received, list[Effect]]:
        admitted: list[tuple[Any, ...]] = []
        rejections: list[Effect] = []
        for message in event.messages:
            size = _value_bytes(message)
            if size < LARGE_WRITE_BYTES:
                admitted.append(message)
                continue
            request = event.source, message[1]
            if request in self._admitted or request in self._queue:
                continue  # A duplicate: the response to the original answers both.
            if self._free_bytes > 0 and not self._queue:
                self._reserve(request, size)
                admitted.append(message)
            elif self._queued_bytes + size <= QUEUED_BYTES_MAX:
                self._queue[request] = _QueuedWrite(message, size, now_ms - event.age_ms)
                self._queued_bytes += size
                if not isinstance(event.source, int):
                    self._forwarded[request] = None
            else:
                rejections.append(Send(event.source, failed(message[1], _QUEUE_FULL)))
        return Received(event.source, admitted, event.age_ms), rejections

    def _reserve(self, request: tuple[Source, int], size: int) -> None:
        self._admitted[request] = size
        self._free_bytes -= size


def _value_bytes(message: Any) -> int:
    """Return the size of an unparsed write's values; 0 for any other or malformed message."""
    try:
        field = _VALUE_FIELDS.get(message[0])
        if field is None or type(message[1]) is not int:
            return 0
        if message[0] == BATCH_PUT:
            return sum([len(write[3] or b"") for write in message[field]])
        return len(message[field] or b"")
    except (LookupError, TypeError):
        return 0
