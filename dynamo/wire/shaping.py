"""Artificial delay and loss on outgoing frames, for experiments.

    ordered      departs(i) = max(sent(i) + delay + retransmit(i), departs(i-1))
    scattered    departs(i) = sent(i) + delay + retransmit(i) + exponential(scatter)

`retransmit` is RETRANSMIT_MS for a lost frame, else 0. Ordered links model TCP's head-of-line
blocking; scattered links delay each message independently, as analytical models assume.

Frames keep their stamps, so receivers measure the delay. Delayed bytes count against the send
buffer limit, and EOF follows all of them. Unshaped links bypass this module.
"""

import asyncio
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Final, NamedTuple

from dynamo.config import Shaping
from dynamo.messages.hello import Hello
from dynamo.toolkit.process import real_time as time
from dynamo.wire.frames import FrameDecoder, FrameEncoder

RETRANSMIT_MS: Final = 200.0
"""Linux's minimum retransmission timeout."""
HALF_A_TICK_MS: Final = 0.5
"""Frames due within this time are sent now, because uvloop's timers have 1 ms resolution."""


class Shape(NamedTuple):
    """The impairments of a link's outgoing direction."""

    delay_ms: float = 0
    scatter_ms: float = 0
    lost_share: float = 0


def shape_to(other: Hello, shaping: Shaping) -> Shape | None:
    """Return the shape for the link to a peer, or None if it is unshaped."""
    if other.role == "client":
        default_ms = shaping.delays_ms.get(other.region, shaping.clients_ms)
        shape = Shape(shaping.delays_ms.get(other.name, default_ms))
    else:
        shape = Shape(shaping.delays_ms.get(other.name, 0), shaping.scatter_ms, shaping.lost_share)
    return shape if any(shape) else None


class DelayLine:
    """One link's delayed frames, ordered by departure time."""

    def __init__(self, shape: Shape, frame_bytes_max: int, random: Random) -> None:
        self._shape, self._random = shape, random
        self._decoder = FrameDecoder(frame_bytes_max)
        self._encoder = FrameEncoder(frame_bytes_max, frame_bytes_max)
        self._waiting: list[tuple[float, int, bytes]] = []
        self._numbers = count()
        self._last_ms = 0.0
        self.waiting_bytes = 0

    def push(self, frames: bytes, now_ms: float) -> None:
        """Schedule complete frames."""
        shape, random = self._shape, self._random
        due_ms = (
            now_ms + shape.delay_ms + (RETRANSMIT_MS if random.random() < shape.lost_share else 0)
        )
        if shape.scatter_ms:
            for frame in self._split_messages(frames):
                self._enqueue(frame, due_ms + random.expovariate(1 / shape.scatter_ms))
        else:
            self._last_ms = max(self._last_ms, due_ms)
            self._enqueue(frames, self._last_ms)

    def take(self, now_ms: float) -> list[bytes]:
        """Remove and return the frames that are due."""
        taken = []
        while self._waiting and self._waiting[0][0] <= now_ms:
            taken.append(heappop(self._waiting)[2])
        self.waiting_bytes -= sum(map(len, taken))
        return taken

    def deadline(self) -> float | None:
        """Return the next departure time in ms, or None."""
        return self._waiting[0][0] if self._waiting else None

    def _enqueue(self, frames: bytes, due_ms: float) -> None:
        self.waiting_bytes += len(frames)
        heappush(self._waiting, (due_ms, next(self._numbers), frames))

    def _split_messages(self, frames: bytes) -> Iterator[bytes]:
        """Yield one frame per message, keeping the original stamp."""
        for message in self._decoder.feed(frames):
            yield b"".join(self._encoder.frames([message], False, self._decoder.stamp))


class ShapedTransport(asyncio.Transport):
    """A transport behind a delay line. Implements only the methods that an open link uses."""

    def __init__(self, line: DelayLine, inner: asyncio.Transport) -> None:
        super().__init__()
        self._line, self._inner = line, inner
        self._timer: asyncio.Handle | None = None
        self._eof_requested = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.writelines((data,))

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        """Schedule the data, which must consist of complete frames."""
        before = self._line.deadline()
        self._line.push(b"".join(list_of_data), time.monotonic() * 1000)
        if self._line.deadline() != before:
            self._send_due()

    def get_write_buffer_size(self) -> int:
        return self._line.waiting_bytes + self._inner.get_write_buffer_size()

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self._inner.get_extra_info(name, default)

    def can_write_eof(self) -> bool:
        return self._inner.can_write_eof()

    def write_eof(self) -> None:
        """Send EOF after all delayed frames."""
        self._eof_requested = True
        self._send_due()

    def is_closing(self) -> bool:
        return self._inner.is_closing()

    def close(self) -> None:
        """Close and drop delayed frames; links call this only after the peer's goodbye."""
        self._inner.close()

    def abort(self) -> None:
        self._inner.abort()

    def _send_due(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._inner.is_closing():
            return
        now_ms = time.monotonic() * 1000
        if frames := self._line.take(now_ms + HALF_A_TICK_MS):
            self._inner.writelines(frames)
        if (due_ms := self._line.deadline()) is not None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later((due_ms - now_ms) / 1000, self._send_due)
        elif self._eof_requested:
            try:
                self._inner.write_eof()
            except OSError:  # the other side has reset the connection meanwhile
                self._inner.abort()
