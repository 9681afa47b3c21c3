"""Links that are slower than their network, for experiments: what is sent waits here first.

    link ── stamped frames ──▶ delay line ── when their time has come ──▶ socket

    in order     leaves(i) = max(sent(i) + delay + again(i), leaves(i-1))
    scattered    leaves(i) = sent(i) + delay + again(i) + exponential(scatter)

`again` is RESENT_MS for what was lost, else 0. In order it is as TCP has it: all wait behind what
is sent again. Scattered it is as models have it: each message takes its own time and may overtake.

Laws: frames keep their stamps, so the receiver notes the delay as part of the journey. What waits
counts against the link's budget. The end of the stream follows all that was sent. A link that is
not shaped has nothing of this in its way.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Final, NamedTuple

from dynamo.config import Shaping
from dynamo.wire.frames import FrameDecoder, FrameEncoder
from dynamo.wire.handshake import Hello

RESENT_MS: Final = 200.0
"""The least time after which Linux sends again what nobody has acknowledged."""
HALF_A_TICK_MS: Final = 0.5
"""uvloop's timers know whole milliseconds: what is due within half of one is due now."""


class Shape(NamedTuple):
    """Of one link, in the direction in which this side sends."""

    delay_ms: float = 0
    scatter_ms: float = 0
    lost_share: float = 0


def shape_to(other: Hello, shaping: Shaping) -> Shape | None:
    """That of a link to who has introduced itself so; None: it is left alone."""
    if other.role == "client":
        shape = Shape(shaping.delays_ms.get(other.name, shaping.clients_ms))
    else:
        shape = Shape(shaping.delays_ms.get(other.name, 0), shaping.scatter_ms, shaping.lost_share)
    return shape if any(shape) else None


class DelayLine:
    """The frames of one link whose time has not come yet."""

    def __init__(self, shape: Shape, frame_bytes_max: int, random: Random) -> None:
        self._shape, self._random = shape, random
        self._decoder = FrameDecoder(frame_bytes_max)
        self._encoder = FrameEncoder(frame_bytes_max, frame_bytes_max)
        self._waiting: list[tuple[float, int, bytes]] = []
        self._numbers = count()
        self._last_ms = 0.0
        self.waiting_bytes = 0

    def push(self, frames: bytes, now_ms: float) -> None:
        """Whole frames are sent."""
        shape, random = self._shape, self._random
        due_ms = now_ms + shape.delay_ms + (RESENT_MS if random.random() < shape.lost_share else 0)
        if shape.scatter_ms:
            for frame in self._apart(frames):
                self._hold(frame, due_ms + random.expovariate(1 / shape.scatter_ms))
        else:
            self._last_ms = max(self._last_ms, due_ms)
            self._hold(frames, self._last_ms)

    def take(self, now_ms: float) -> list[bytes]:
        """What leaves now."""
        taken = []
        while self._waiting and self._waiting[0][0] <= now_ms:
            taken.append(heappop(self._waiting)[2])
        self.waiting_bytes -= sum(map(len, taken))
        return taken

    def deadline(self) -> float | None:
        """When the next leaves; None: nothing waits."""
        return self._waiting[0][0] if self._waiting else None

    def _hold(self, frames: bytes, due_ms: float) -> None:
        self.waiting_bytes += len(frames)
        heappush(self._waiting, (due_ms, next(self._numbers), frames))

    def _apart(self, frames: bytes) -> Iterator[bytes]:
        """A frame for each message; what is sent together has one stamp."""
        for message in self._decoder.feed(frames):
            yield b"".join(self._encoder.frames([message], False, self._decoder.stamp))


class ShapedTransport(asyncio.Transport):
    """A delay line before a transport, with as much of one as an open link uses."""

    def __init__(self, line: DelayLine, inner: asyncio.Transport) -> None:
        super().__init__()
        self._line, self._inner = line, inner
        self._timer: asyncio.Handle | None = None
        self._is_ending = False

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        """Whole frames."""
        before = self._line.deadline()
        self._line.push(b"".join(list_of_data), time.monotonic() * 1000)
        if self._line.deadline() != before:
            self._pass_on()

    def get_write_buffer_size(self) -> int:
        """What waits here and there."""
        return self._line.waiting_bytes + self._inner.get_write_buffer_size()

    def can_write_eof(self) -> bool:
        """Whether one direction can be closed alone."""
        return self._inner.can_write_eof()

    def write_eof(self) -> None:
        """After all that waits."""
        self._is_ending = True
        self._pass_on()

    def is_closing(self) -> bool:
        """Whether the connection ends or has ended."""
        return self._inner.is_closing()

    def close(self) -> None:
        """The other side has said goodbye: nobody wants what waits here."""
        self._inner.close()

    def abort(self) -> None:
        """End at once."""
        self._inner.abort()

    def _pass_on(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._inner.is_closing():
            return
        now_ms = time.monotonic() * 1000
        if frames := self._line.take(now_ms + HALF_A_TICK_MS):
            self._inner.writelines(frames)
        if (due_ms := self._line.deadline()) is not None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later((due_ms - now_ms) / 1000, self._pass_on)
        elif self._is_ending:
            try:
                self._inner.write_eof()
            except OSError:  # the other side has reset the connection meanwhile
                self._inner.abort()
