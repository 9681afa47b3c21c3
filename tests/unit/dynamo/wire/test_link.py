"""Links over loopback sockets: delivery, timeouts and misbehaving peers."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress

import pytest
import uvloop
from drivers.frames_client import framed

from dynamo.errors import IncompatiblePeer, ValueTooLarge, WrongCluster
from dynamo.metrics import Histogram
from dynamo.protocol import PROTOCOL_MAX
from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire import Callbacks, Hello, HelloDecoder, Link, LinkLimits, LinkSet, Message
from dynamo.wire.frames import FrameDecoder, FrameEncoder, pack_message
from dynamo.wire.handshake import Refusal, encode_hello

NODE = Hello("node", "n1", b"\x01", incarnation="a", boot=1, durability="fsync")
CLIENT = Hello("client", "cart", b"")
QUICK = LinkLimits(goodbye_timeout_ms=200)


class Side:
    """One endpoint, with its link events in queues."""

    def __init__(self, hello: Hello, limits: LinkLimits = QUICK) -> None:
        self.hello, self.seen_messages = hello, list[Hello | None]()
        self.opened: asyncio.Queue[Link] = asyncio.Queue()
        self.received: asyncio.Queue[Message] = asyncio.Queue()
        self.lost: asyncio.Queue[str | None] = asyncio.Queue()
        self.echo = False
        self.links = LinkSet(
            Callbacks(
                self.say_hello,
                lambda link, _: self.opened.put_nowait(link),
                self.on_messages,
                lambda _, reason: self.lost.put_nowait(reason),
            ),
            limits,
        )

    def say_hello(self, theirs: Hello | None) -> Hello:
        self.seen_messages.append(theirs)
        return self.hello

    def on_messages(self, link: Link, messages: list[Message]) -> None:
        for message in messages:
            self.received.put_nowait(message)
            if self.echo:
                link.send(message)


Make = Callable[..., Awaitable[Side]]


@pytest.fixture
async def side() -> AsyncIterator[Make]:
    async with AsyncExitStack() as stack:

        async def make(hello: Hello, limits: LinkLimits = QUICK) -> Side:
            endpoint = Side(hello, limits)
            await stack.enter_async_context(endpoint.links)
            return endpoint

        yield make


async def soon(awaitable: Awaitable[object]) -> object:
    return await asyncio.wait_for(awaitable, 30)


async def test_messages_arrive_in_order_and_are_counted(side: Make) -> None:
    no_pings = LinkLimits(ping_interval_ms=600_000, idle_timeout_ms=1_200_000)
    node, client = await side(NODE, no_pings), await side(CLIENT, no_pings)
    node.echo = True
    link = await client.links.dial("127.0.0.1", await node.links.listen())
    assert (link.their_hello, link.version, node.seen_messages) == (NODE, PROTOCOL_MAX, [CLIENT])
    for number in range(600):  # more than OUTBOX_MAX
        if number % 3:
            link.send((10, number))
        else:
            link.send_packed(pack_message((10, number)))
    got = [await soon(client.received.get()) for _ in range(600)]
    assert got == [(10, number) for number in range(600)]
    there = await node.opened.get()
    assert (link.messages_out, there.messages_in, link.messages_in) == (600, 600, 600)
    assert (link.frames_out, link.bytes_out) == (there.frames_in, there.bytes_in - HELLO_BYTES)
    assert link.queued_bytes == 0


HELLO_BYTES = len(encode_hello(CLIENT))


async def test_what_one_tick_sends_is_one_frame(side: Make) -> None:
    node, client = await side(NODE), await side(CLIENT)
    link = await client.links.dial("127.0.0.1", await node.links.listen())
    for number in range(100):
        link.send((10, number))
    while (await soon(node.received.get())) != (10, 99):
        pass
    assert link.frames_out == 1


async def test_a_large_message_arrives(side: Make) -> None:
    node, client = await side(NODE), await side(CLIENT)
    link = await client.links.dial("127.0.0.1", await node.links.listen())
    link.send((10, bytes(3 << 20)))
    assert await soon(node.received.get()) == (10, bytes(3 << 20))


async def test_a_goodbye_arrives_after_what_was_sent(side: Make) -> None:
    node, client = await side(NODE), await side(CLIENT)
    link = await client.links.dial("127.0.0.1", await node.links.listen())
    link.send((10, "last words"))
    link.close("leaving")
    link.send((10, "unheard"))
    assert await soon(node.received.get()) == (10, "last words")
    assert await soon(node.lost.get()) == "goodbye: leaving"
    assert await soon(client.lost.get()) == "leaving"
    assert node.received.empty()
    assert not client.links.dialed
    link.send((10, "nobody"))  # no error, as on a network


async def test_close_without_a_reason(side: Make) -> None:
    node = await side(NODE)
    _, writer = await connect_raw(await node.links.listen())
    await soon(node.opened.get())
    writer.close()
    assert await soon(node.lost.get()) is None


async def test_failed_dial_reports_the_reason(side: Make) -> None:
    node = await side(NODE)
    port = await node.links.listen()
    other = await side(NODE._replace(name="n2", cluster=b"\x02"))
    with pytest.raises(ConnectionError, match="refused: node 'n2' belongs to cluster 02, not 01"):
        await other.links.dial("127.0.0.1", port)
    newer = await side(CLIENT._replace(version_min=PROTOCOL_MAX + 1, version_max=PROTOCOL_MAX + 2))
    span = f"protocol {PROTOCOL_MAX + 1}-{PROTOCOL_MAX + 2}"
    with pytest.raises(ConnectionError, match=f"speaks {span}, we speak"):
        await newer.links.dial("127.0.0.1", port)
    assert "to cluster 02" in str(await soon(node.lost.get()))
    assert span in str(await soon(node.lost.get()))
    assert node.opened.empty()
    with pytest.raises(OSError, match=r"[Cc]onnect"):
        await newer.links.dial("127.0.0.1", reserve_port())


@pytest.mark.parametrize(
    ("theirs", "error"),
    [
        (NODE._replace(cluster=b"\x02"), WrongCluster),
        (
            NODE._replace(version_min=PROTOCOL_MAX + 1, version_max=PROTOCOL_MAX + 1),
            IncompatiblePeer,
        ),
    ],
)
async def test_dialer_validates_the_hello(
    side: Make, theirs: Hello, error: type[Exception]
) -> None:
    """The dialer rejects an acceptor that skipped the checks."""
    dialer = await side(NODE)
    goodbye: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(encode_hello(theirs))
        goodbye.set_result(await reader.read())
        writer.close()

    async with await asyncio.start_server(accept, "127.0.0.1") as server:
        with pytest.raises(error):
            await dialer.links.dial("127.0.0.1", server.sockets[0].getsockname()[1])
        words = FrameDecoder().feed((await goodbye)[len(encode_hello(NODE)) :])
        assert words[0][0] == 0


@pytest.mark.parametrize(
    ("garbage", "words"),
    [
        (b"\x16\x03\x01\x02\x00", "this port speaks dynamo frames in the clear, not TLS"),
        (b"\x00" * 4000, "not with a hello"),
    ],
)
async def test_other_protocols_are_refused(side: Make, garbage: bytes, words: str) -> None:
    node = await side(NODE)
    reader, writer = await asyncio.open_connection("127.0.0.1", await node.links.listen())
    writer.write(garbage)
    refusal = HelloDecoder().feed(await soon(reader.read()))  # type: ignore[arg-type]
    assert isinstance(refusal, Refusal)
    assert words in refusal.reason
    writer.close()
    assert words in str(await soon(node.lost.get()))
    assert node.opened.empty()


@pytest.mark.parametrize(
    ("garbage", "words"),
    [
        (b"\xff" * 100, "frame format 255"),
        (framed(b"\xc1"), "not msgpack"),
        (framed(b"\x91\x91\x07"), "unknown control message kind 7"),
    ],
)
async def test_garbage_on_an_open_link_ends_it_with_a_goodbye(
    side: Make, garbage: bytes, words: str
) -> None:
    node = await side(NODE)
    reader, writer = await connect_raw(await node.links.listen())
    writer.write(garbage)
    data = await soon(reader.read())
    assert isinstance(data, bytes)
    [(kind, reason)] = FrameDecoder().feed(data)
    assert kind == 0
    assert words in reason
    writer.close()
    assert words in str(await soon(node.lost.get()))


async def test_slow_handshake_times_out(side: Make) -> None:
    node = await side(NODE, LinkLimits(handshake_timeout_ms=20, goodbye_timeout_ms=20))
    reader, writer = await asyncio.open_connection("127.0.0.1", await node.links.listen())
    writer.write(b"DYN")
    refusal = HelloDecoder().feed(await soon(reader.read()))  # type: ignore[arg-type]
    assert refusal == Refusal("no handshake within 20 ms")
    assert await soon(node.lost.get()) == "no handshake within 20 ms"  # though it stays connected
    assert not node.links.accepted
    writer.close()


def test_a_dial_cancelled_as_it_connects_leaves_no_link() -> None:
    async def dial_and_cancel(port: int) -> None:
        client, lost = Side(CLIENT), list[str | None]()

        def cancel(_: Hello | None) -> Hello:
            asyncio.get_running_loop().call_soon(dialing.cancel)
            return CLIENT

        callbacks = Callbacks(cancel, print, print, lambda _, reason: lost.append(reason))
        await client.links.__aenter__()
        dialing = asyncio.create_task(client.links.dial("127.0.0.1", port, callbacks=callbacks))
        await asyncio.wait([dialing])
        await soon(client.links.close("the test ends"))
        await asyncio.sleep(0)
        assert (len(lost), client.links.dialed) == (1, {})

    with socket.create_server(("127.0.0.1", 0)) as mute:
        for run in (asyncio.run, uvloop.run):
            run(dial_and_cancel(mute.getsockname()[1]))


@pytest.mark.parametrize("turns", range(6))
async def test_a_dial_does_not_outlive_its_set(side: Make, turns: int) -> None:
    node, client = await side(NODE), await side(CLIENT)
    dialing = asyncio.create_task(client.links.dial("127.0.0.1", await node.links.listen()))
    for _ in range(turns):
        await asyncio.sleep(0)
    await client.links.close("the test ends")
    with suppress(ConnectionError):
        assert not (await dialing).is_open
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert not client.links.dialed


async def test_a_closed_set_hangs_up_on_a_local_socket(side: Make) -> None:
    node = await side(NODE, LinkLimits(handshake_timeout_ms=600_000))
    await node.links.close("the test ends")
    ours, theirs = socket.socketpair()
    with theirs:
        await node.links.accept(ours)
        await soon(node.lost.get())
        assert not node.links.accepted


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
@pytest.mark.parametrize("cancel_after_turns", [1, 2, 3, None])
def test_a_failed_dial_gives_up_the_descriptor_of_a_local_socket(run, cancel_after_turns) -> None:
    """Otherwise collecting the socket would close whichever file has that number by then."""

    async def dial() -> None:
        callbacks = Callbacks(lambda _: CLIENT, *[lambda *_: None] * 3)
        async with LinkSet(callbacks, QUICK, open_socket=lambda: ours) as links:
            dialing = asyncio.create_task(links.dial("embedded", 0))
            if cancel_after_turns is not None:
                for _ in range(cancel_after_turns):
                    await asyncio.sleep(0)
                dialing.cancel()
            with pytest.raises((ConnectionError, asyncio.CancelledError)):
                await dialing

    ours, theirs = socket.socketpair()
    theirs.close()
    run(dial())
    assert ours.detach() == -1


async def test_a_cancelled_close_releases_the_sockets(side: Make) -> None:
    node, client = await side(NODE), await side(CLIENT, LinkLimits(goodbye_timeout_ms=60_000))
    await client.links.dial("127.0.0.1", await node.links.listen())
    (await node.opened.get())._transport.pause_reading()  # so that it ignores the goodbye
    closing = asyncio.create_task(client.links.close("the test ends"))
    await asyncio.sleep(0)
    closing.cancel()
    await asyncio.wait([closing])
    await asyncio.sleep(0)
    left_open = list(client.links.dialed)
    await node.links.close("the test ends")
    assert not left_open


async def test_dialing_a_silent_server_times_out(side: Make) -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        for timeout_ms in (20, 200, 2000, 20_000):  # under load, it can precede the connection
            limits = LinkLimits(handshake_timeout_ms=timeout_ms, goodbye_timeout_ms=20)
            client = await side(CLIENT, limits)
            with pytest.raises(TimeoutError) as error:
                await client.links.dial("127.0.0.1", mute.getsockname()[1])
            if "no handshake" in str(error.value):
                break
        await soon(client.lost.get())
    assert not client.links.dialed


@pytest.mark.parametrize("host", ["n1..local", "a" * 70, "a" * 300])
async def test_invalid_host_name_raises_os_error(side: Make, host: str) -> None:
    client = await side(CLIENT)
    with pytest.raises(OSError, match="invalid host name"):
        await client.links.dial(host, 7400)
    assert not client.links.dialed


async def test_peer_that_never_reads_is_disconnected(side: Make) -> None:
    limits = LinkLimits(
        outgoing_bytes_max=1 << 20, frame_bytes_max=1 << 19, frame_bytes_target=1 << 16
    )
    node = await side(NODE, limits)
    _, writer = await connect_raw(await node.links.listen())
    link = await node.opened.get()
    most = 0
    while link.is_open:
        for _ in range(8):
            link.send((10, bytes(1 << 14)))
        await asyncio.wait([asyncio.ensure_future(tick())])
        most = max(most, link.queued_bytes)
    assert await soon(node.lost.get()) == "send budget exceeded"
    assert 0 < most <= limits.outgoing_bytes_max
    assert link.bytes_out < 32 << 20  # the rest is in the kernel's buffers
    writer.close()


async def test_burst_over_the_send_limit_aborts_the_link(side: Make) -> None:
    limits = LinkLimits(
        outgoing_bytes_max=1 << 20, frame_bytes_max=1 << 19, frame_bytes_target=1 << 16
    )
    node, client = await side(NODE, limits), await side(CLIENT)
    await client.links.dial("127.0.0.1", await node.links.listen())
    link = await node.opened.get()
    data = pack_message((10, bytes(1 << 15)))
    for _ in range(10_000):
        link.send_packed(data)
        assert link.queued_bytes <= limits.outgoing_bytes_max + limits.frame_bytes_target
    assert not link.is_open
    assert await soon(node.lost.get()) == "send budget exceeded"


async def test_oversized_message_is_reported_to_the_sender(side: Make) -> None:
    limits = LinkLimits(frame_bytes_max=1 << 12, frame_bytes_target=1 << 10)
    node, client = await side(NODE, limits), await side(CLIENT, limits)
    link = await client.links.dial("127.0.0.1", await node.links.listen())
    with pytest.raises(ValueTooLarge):
        link.send_packed(pack_message((10, bytes(1 << 12))))
    reported: list[str] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _, about: reported.append(about["message"])
    )
    link.send((10, "before"))
    link.send((10, bytes(1 << 12)))
    link.send((10, object()))
    link.send((10, "after"))
    assert await soon(node.received.get()) == (10, "before")
    assert await soon(node.received.get()) == (10, "after")
    assert ["dropped" in words for words in reported] == [True, True]


async def test_connection_over_the_limit_is_refused(side: Make) -> None:
    node = await side(NODE, LinkLimits(connections_max=1, goodbye_timeout_ms=200))
    port, client = await node.links.listen(), await side(CLIENT)
    link = await client.links.dial("127.0.0.1", port)
    with pytest.raises(ConnectionError, match="refused: too many connections"):
        await client.links.dial("127.0.0.1", port)
    assert link.is_open
    assert await soon(node.lost.get()) == "too many connections"


async def test_a_full_node_admits_a_few_administrative_connections(side: Make) -> None:
    node = await side(NODE, LinkLimits(connections_max=1, handshakes_max=8))
    port, client = await node.links.listen(), await side(CLIENT)
    command = CLIENT._replace(is_administrative=True)
    links = [await client.links.dial("127.0.0.1", port, at) for at in (CLIENT, command, command)]
    with pytest.raises(ConnectionError, match="too many connections"):
        await client.links.dial("127.0.0.1", port, command)
    assert all(link.is_open for link in links)


async def test_only_silent_peers_time_out(side: Make) -> None:
    limits = LinkLimits(ping_interval_ms=10, idle_timeout_ms=50)
    node, client = await side(NODE, limits), await side(CLIENT)
    port = await node.links.listen()
    living = await client.links.dial("127.0.0.1", port)
    _, writer = await connect_raw(port)  # never answers a ping
    reason = await soon(node.lost.get())
    assert isinstance(reason, str)
    assert reason.startswith("silent for ")
    assert living.is_open
    assert living.frames_in >= 1  # pings
    writer.close()


async def test_local_pause_does_not_time_out_peers(side: Make) -> None:
    """A long pause counts as one interval, because peers' messages are still unread."""
    node, client = await side(NODE), await side(CLIENT)
    await client.links.dial("127.0.0.1", await node.links.listen())
    link = await node.opened.get()
    node.links._last_heartbeat_at -= 3600
    node.links._heartbeat()
    node.links._last_heartbeat_at -= 3600
    node.links._heartbeat()
    assert link.is_open


async def test_shutting_down_says_goodbye_to_all(side: Make) -> None:
    node, client = await side(NODE), await side(CLIENT)
    port = await node.links.listen()
    for _ in range(3):
        await client.links.dial("127.0.0.1", port)
    await soon(node.links.close("shutting down"))
    assert [await soon(client.lost.get()) for _ in range(3)] == ["goodbye: shutting down"] * 3
    with pytest.raises(OSError, match=r"[Cc]onnect"):
        await client.links.dial("127.0.0.1", port)


async def test_sending_before_the_handshake_fails(side: Make) -> None:
    node = await side(NODE)
    link = Link(node.links._callbacks, QUICK, dialing=True)
    with pytest.raises(AssertionError, match="before on_open"):
        link.send((10,))


@pytest.mark.parametrize(
    "limits",
    [
        {"outgoing_bytes_max": 1 << 20},
        {"frame_bytes_target": 1 << 30},
        {"idle_timeout_ms": 999},
        {"handshake_timeout_ms": 0},
        {"connections_max": 0},
    ],
)
def test_invalid_limits_are_rejected(limits: dict[str, int]) -> None:
    with pytest.raises(ValueError, match="must"):
        LinkLimits(**limits)


async def connect_raw(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a raw connection and complete the handshake."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1024)
    writer.write(encode_hello(CLIENT))
    await reader.readexactly(len(encode_hello(NODE)))
    return reader, writer


async def tick() -> None:
    """Run one event loop iteration."""


async def test_members_measure_transit_times(side: Make) -> None:
    limits = LinkLimits(ping_interval_ms=5)
    one, other = await side(NODE, limits), await side(NODE._replace(name="n2"), limits)
    dialed = await one.links.dial("127.0.0.1", await other.links.listen())
    accepted = await other.opened.get()
    for link in (dialed, accepted):
        link.journeys = Histogram((0.0, 2000.0))
    one.echo = other.echo = True
    dialed.send((10,))
    async with asyncio.timeout(30):
        while not (dialed.journeys.count and accepted.journeys.count):
            await one.received.get()
    for link in (dialed, accepted):
        assert not link.journeys.counts[2], "a loopback frame takes under 2 s"


async def test_an_unchanged_transit_time_is_reported_once(side: Make) -> None:
    limits = LinkLimits(ping_interval_ms=60_000, idle_timeout_ms=120_000)
    one, other = await side(NODE, limits), await side(NODE._replace(name="n2"), limits)
    dialed = await one.links.dial("127.0.0.1", await other.links.listen())
    accepted = await other.opened.get()
    accepted.journeys = Histogram((0.0, 2000.0))
    dialed.send((10,))
    await other.received.get()
    for _ in range(3):
        accepted.bytes_in += 1  # a silent peer would be pinged
        accepted.beat(1)
    accepted.send_now((10,))
    assert accepted.messages_out == 2


async def test_delayed_frames_are_delivered_with_their_own_ages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One prompt frame, then a single read with two delayed frames and a prompt one."""
    inbox: asyncio.Queue[tuple[list[Message], int]] = asyncio.Queue()
    callbacks = Callbacks(
        lambda _: NODE,
        lambda link, hello: None,
        lambda link, messages: inbox.put_nowait(([*messages], link.age_ms)),
        lambda link, reason: None,
    )
    now_s, encoder = float(int(time.monotonic())), FrameEncoder()

    def frame(number: int, before_ms: float) -> bytes:
        stamp = int((now_s * 1000 - before_ms) * 1000)
        return b"".join(encoder.frames([(10, number)], False, stamp))

    async with LinkSet(callbacks, QUICK) as links:
        reader, writer = await asyncio.open_connection("127.0.0.1", await links.listen())
        writer.write(encode_hello(CLIENT))
        await reader.read(100)
        monkeypatch.setattr(time, "monotonic", lambda: now_s)
        writer.write(frame(1, 0))
        assert await soon(inbox.get()) == ([(10, 1)], 0)
        writer.write(frame(2, 900) + frame(3, 500) + frame(4, 0))
        ages = []
        for number in (2, 3, 4):
            messages, age_ms = await inbox.get()
            assert messages == [(10, number)]
            ages.append(age_ms)
        monkeypatch.undo()
        writer.close()
        await writer.wait_closed()
    assert ages == [900, 500, 0]


async def test_a_standing_queue_does_not_become_the_minimum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """For 20 s, each read finds many frames that have waited for 1.5 s."""
    links, ages = asyncio.Queue(), []
    callbacks = Callbacks(
        lambda _: NODE,
        lambda link, hello: links.put_nowait(link),
        lambda link, messages: ages.append(link.age_ms),
        lambda link, reason: None,
    )
    encoder = FrameEncoder()
    async with LinkSet(callbacks, QUICK) as listener:
        _, writer = await asyncio.open_connection("127.0.0.1", await listener.listen())
        writer.write(encode_hello(CLIENT))
        link = await soon(links.get())

        def read(now_s: float, waited_ms: float, frames: int) -> None:
            stamp = int((now_s * 1000 - waited_ms) * 1000)
            parts = [encoder.frames([(10, bytes(1024))], False, stamp) for _ in range(frames)]
            with monkeypatch.context() as patch:
                patch.setattr(time, "monotonic", lambda: now_s)
                link.data_received(b"".join(map(b"".join, parts)))

        read(1000, 0, 1)
        for second in range(1, 21):
            read(1000 + second, 1500, 20)
        writer.close()
        await writer.wait_closed()
    assert ages == [0] + [1500] * 400
