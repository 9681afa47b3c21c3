"""A shaped link is late, as late as it was told to be, and loses nothing."""

import asyncio
import time
from functools import partial
from random import Random
from statistics import mean, median

import pytest

from dynamo.config import Shaping
from dynamo.wire import Callbacks, FrameDecoder, FrameEncoder, Hello, LinkLimits, LinkSet, Message
from dynamo.wire.shaping import RESENT_MS, DelayLine, Shape, ShapedTransport, shape_to

NODE = Hello("node", "n2", b"\x01", incarnation="a", boot=1, durability="fsync")
CLIENT = Hello("client", "cart", b"")


def line_of(shape: Shape) -> DelayLine:
    return DelayLine(shape, 1 << 20, Random(1))


def test_each_link_has_its_own_shape_and_most_have_none() -> None:
    shaping = Shaping({"n2": 35, "near": 0}, clients_ms=70, lost_share=0.5)
    assert shape_to(NODE, shaping) == Shape(35, 0, 0.5)
    assert shape_to(CLIENT, shaping) == Shape(70)
    assert shape_to(CLIENT._replace(name="near"), shaping) is None
    assert shape_to(NODE, Shaping({"n3": 35}, clients_ms=70)) is None


def test_what_is_lost_comes_later_and_all_behind_it_waits() -> None:
    line = line_of(Shape(10, lost_share=0.5))  # this seed loses the first of three
    for frames, now_ms in ((b"one", 0), (b"two", 100), (b"three", 300)):
        line.push(frames, now_ms)
    assert line.take(9 + RESENT_MS) == []
    assert line.take(10 + RESENT_MS) == [b"one", b"two"]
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


async def sent_and_closed(messages: list[Message]) -> tuple[list[Message], list[str | None]]:
    """Over a link of 20 ms with a budget of 1,000 bytes: what arrives, and why both sides end."""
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


async def test_the_end_of_a_link_follows_all_that_was_sent() -> None:
    began, messages = time.monotonic(), [(10, number) for number in range(5)]
    arrived, reasons = await sent_and_closed(messages)
    assert time.monotonic() - began >= 0.019
    assert arrived == messages
    assert set(reasons) == {"done", "goodbye: done"}


async def test_what_waits_counts_against_the_budget() -> None:
    _, reasons = await sent_and_closed([(10, bytes(100))] * 20)
    assert "send budget exceeded" in reasons
