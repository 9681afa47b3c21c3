"""Shaped links delay frames as configured and lose none."""

import asyncio
import time
from functools import partial
from random import Random
from statistics import mean, median

import pytest

from dynamo.config import Shaping
from dynamo.wire import Callbacks, FrameDecoder, FrameEncoder, Hello, LinkLimits, LinkSet, Message
from dynamo.wire.shaping import RETRANSMIT_MS, DelayLine, Shape, ShapedTransport, shape_to

NODE = Hello("node", "n2", b"\x01", incarnation="a", boot=1, durability="fsync")
CLIENT = Hello("client", "cart", b"")


def line_of(shape: Shape) -> DelayLine:
    return DelayLine(shape, 1 << 20, Random(1))


def test_shape_is_chosen_per_peer() -> None:
    shaping = Shaping({"n2": 35, "near": 0}, clients_ms=70, lost_share=0.5)
    assert shape_to(NODE, shaping) == Shape(35, 0, 0.5)
    assert shape_to(CLIENT, shaping) == Shape(70)
    assert shape_to(CLIENT._replace(name="near"), shaping) is None
    assert shape_to(NODE, Shaping({"n3": 35}, clients_ms=70)) is None


def test_lost_frame_delays_those_after_it() -> None:
    line = line_of(Shape(10, lost_share=0.5))  # this seed loses the first of three
    for frames, now_ms in ((b"one", 0), (b"two", 100), (b"three", 300)):
        line.push(frames, now_ms)
    assert line.take(9 + RETRANSMIT_MS) == []
    assert line.take(10 + RETRANSMIT_MS) == [b"one", b"two"]
    assert (line.deadline(), line.waiting_bytes) == (310, 5)


def test_scattered_messages_take_exponential_times_overtake_and_keep_their_stamp() -> None:
    line, decoder = line_of(Shape(scatter_ms=50)), FrameDecoder()
    sent = [(10, number) for number in range(2000)]
    line.push(b"".join(FrameEncoder().frames(sent, False, 77)), 0)
    arrived = {}
    while (due_ms := line.deadline()) is not None:
        (message,) = decoder.feed(b"".join(line.take(due_ms)))
        arrived[message] = due_ms
        assert decoder.stamp == 77
    assert sorted(arrived) == sent != list(arrived)
    assert mean(arrived.values()) == pytest.approx(50, rel=0.1)
    assert median(arrived.values()) == pytest.approx(50 * 0.693, rel=0.1)


async def send_and_close(messages: list[Message]) -> tuple[list[Message], list[str | None]]:
    """Send over a 20 ms link with a 1,000-byte limit; return the messages and close reasons."""
    arrived, reasons = list[Message](), asyncio.Queue[str | None]()
    callbacks = Callbacks(
        lambda theirs: NODE if theirs else CLIENT,
        lambda *_: None,
        lambda _, some: arrived.extend(some),
        lambda _, reason: reasons.put_nowait(reason),
    )
    async with LinkSet(callbacks, LinkLimits(1000, 1000, 64)) as links:
        link = await links.dial("127.0.0.1", await links.listen())
        link.send_through(partial(ShapedTransport, line_of(Shape(20))))
        for message in messages:
            link.send(message, weight=100)
        link.close("done")
        return arrived, [await reasons.get(), await reasons.get()]


async def test_eof_follows_delayed_frames() -> None:
    began, messages = time.monotonic(), [(10, number) for number in range(5)]
    arrived, reasons = await send_and_close(messages)
    assert time.monotonic() - began >= 0.019
    assert arrived == messages
    assert set(reasons) == {"done", "goodbye: done"}


async def test_delayed_bytes_count_against_the_send_limit() -> None:
    _, reasons = await send_and_close([(10, bytes(100))] * 20)
    assert "send budget exceeded" in reasons
