"""A link: one native protocol connection, from handshake to close.

    GREETING --handshake--> OPEN --close(), goodbye, end of stream--> CLOSING --> LOST
        '------- refusal, bad input, timeout ------------------------^           ^
    any state --abort(): send buffer full, silence ------------------------------'

Invariants: every connection ends with exactly one `on_lost`, preceded by at most one `on_open`, and
`on_messages` is called only between them. Bad input never raises: it closes the link with a reason
that both sides see. A lost link is in no reference cycle, so its buffers are freed at once.

`dynamo.wire.sender` has the sending half. The hot path here is `data_received`, which calls
`on_messages` once per read.
"""

import asyncio
from collections.abc import Callable
from copy import copy
from typing import Final, NamedTuple

from dynamo.errors import ProtocolViolation, TlsFailed
from dynamo.messages.hello import Hello
from dynamo.metrics import Histogram
from dynamo.toolkit.process import real_time as time
from dynamo.util.addresses import format_address
from dynamo.wire.frames import KIND_APPLICATION_MIN, FrameDecoder, Message, pack_message
from dynamo.wire.handshake import REASON_MAX, HelloDecoder, Refusal, agree, encode_hello
from dynamo.wire.limits import LinkLimits
from dynamo.wire.sender import CLOSING, GREETING, LOST, OPEN, Sender
from dynamo.wire.sigpipe import suppress_sigpipe
from dynamo.wire.tls.identity import CertificateIdentity, identity_of
from dynamo.wire.transit_time import TransitTimes

KIND_GOODBYE: Final = 0
KIND_PING: Final = 1
KIND_PONG: Final = 2
KIND_QUICKEST: Final = 3
"""Sent between nodes at a ping interval in which `TransitTimes.quickest_us` has changed."""
KIND_TIME: Final = 4
"""Without a field it subscribes to the peer's time; with one it reports that in ms."""
TIME_CHECK_S: Final = 0.01
"""How far the wall clock moves before a busy link reads the cluster time again."""
TIME_REPORT_MS: Final = 250
"""A report precedes the next responses once the time has changed by this much. Raising it: a client
notices a short pause later; lowering it: more reports."""

OLD_MS: Final = 50
"""If a read's first frame is this old, its frames are delivered separately, each with its own age.
Must not exceed the threshold in dynamo.coordination.deadlines."""
MEASURED_ONE_IN: Final = 4
"""Transit times are sampled for one in this many reads, at about 1 µs each. Raising it: less work
under load; lowering it: rare delays show up sooner."""
BACKLOG_BYTES: Final = 1 << 16
"""From this many unsent bytes, a client that keeps reading them is not silent."""

_PING: Final = pack_message((KIND_PING,))
_PONG: Final = pack_message((KIND_PONG,))


def _ignore(*_: object) -> None:
    """Drop an event that this side has no use for."""


class Callbacks(NamedTuple):
    """A link's event handlers. They must not raise or block."""

    hello: Callable[[Hello | None], Hello]
    """Return this side's Hello. An acceptor receives the peer's, a dialer None."""
    on_open: Callable[[Link, Hello], None]
    """Called after the handshake. The handler may send on the link or close it."""
    on_messages: Callable[[Link, list[Message]], None]
    """Called with one or more application messages, in order."""
    on_lost: Callable[[Link, str | None], None]
    """Called once at the end, with the reason or None if the peer gave none."""
    read_time_ms: Callable[[], int] = int
    """Return the time to report to a subscriber, or 0 while it is unknown."""
    on_time: Callable[[Link, int], None] = _ignore
    """Called with each report after `subscribe_to_time`, before the messages that follow it."""


_DETACHED: Final = Callbacks(lambda _: Hello("client", "", b""), _ignore, _ignore, _ignore)
"""The callbacks of a lost link. Its owner's may refer to the link, and so form a cycle."""


class Link(Sender):
    """One connection; the same class dials and accepts, in nodes and in clients."""

    __slots__ = (
        "_bytes_in_at_beat",
        "_callbacks",
        "_controls_in",
        "_dialing",
        "_has_handshake",
        "_hello_decoder",
        "_idle_ms",
        "_my_hello",
        "_registry",
        "_reported_ms",
        "_reported_quickest_us",
        "_requests_at_beat",
        "_sent_at_beat",
        "_silent_ms",
        "_time_checked_s",
        "_transit_times",
        "age_ms",
        "bytes_in",
        "collected",
        "decoder",
        "identity",
        "is_encrypted",
        "journeys",
        "messages_in",
        "tag",
        "their_hello",
        "version",
        "violation",
    )

    def __init__(
        self,
        callbacks: Callbacks,
        limits: LinkLimits,
        *,
        dialing: bool,
        among: dict[Link, None] | None = None,
    ) -> None:
        """The link registers itself in `among` while it is connected."""
        super().__init__(limits)
        self._callbacks, self._dialing = callbacks, dialing
        self._registry: dict[Link, None] = {} if among is None else among
        self._has_handshake = False
        self._hello_decoder = HelloDecoder()
        self.decoder = FrameDecoder(limits.frame_bytes_max)
        self._transit_times = TransitTimes()
        self._time_checked_s = 0.0
        self._reported_ms: int | None = None
        """The time that the peer was last sent; None unless it has subscribed."""
        self._reported_quickest_us: int | None = None
        self.age_ms = 0
        """The queueing delay of the messages being delivered."""
        self.journeys: Histogram | None = None
        """An optional histogram that receives transit times in ms."""
        self._silent_ms = 0.0
        self._bytes_in_at_beat = self._controls_in = self._requests_at_beat = 0
        self._sent_at_beat: int | None = None
        self._idle_ms = 0.0
        self.bytes_in = self.messages_in = 0
        self.their_hello: Hello | None = None
        self.is_encrypted = False
        self.identity: CertificateIdentity | None = None
        """The holder of the peer's verified certificate, if it presented one."""
        self.version = 0
        """The protocol version agreed on."""
        self.violation: ProtocolViolation | None = None
        """The peer's protocol violation, if that closed the link."""
        self.collected: list[Message] | None = None
        """While it is set, application messages are added to it instead of being delivered."""
        self.tag: object = None
        """For the owner's use."""

    @property
    def held_bytes(self) -> int:
        """The size of the send and receive buffers."""
        return self.queued_bytes + self.decoder.buffered_bytes

    @property
    def is_dialing(self) -> bool:
        """Whether this side made the connection."""
        return self._dialing

    @property
    def is_client(self) -> bool:
        """Whether the other side has introduced itself as a client."""
        return self.their_hello is not None and self.their_hello.role == "client"

    @property
    def frames_in(self) -> int:
        """Frames received."""
        return self.decoder.frames

    def fileno(self) -> int:
        """Return the socket's file descriptor, or -1 once it is closing."""
        if self._transport.is_closing():
            return -1
        return int(self._transport.get_extra_info("socket").fileno())

    def receive_with(self, on_messages: Callable[[Link, list[Message]], None]) -> None:
        """Deliver all further messages to `on_messages` instead of the owner's callback."""
        self._callbacks = self._callbacks._replace(on_messages=on_messages)

    def limit_frames(self, frame_bytes_max: int | None) -> None:
        """Refuse frames above a size below the usual limit, or with None restore that limit."""
        usual = self._limits.frame_bytes_max
        self.decoder.limit_frames(min(frame_bytes_max or usual, usual))

    # Closing and keepalive

    def close(self, reason: str | None = None) -> None:
        """Flush pending messages, send the reason and close."""
        if self._state >= CLOSING:
            return
        self.reason = reason
        if self._dialing or self._has_handshake:
            self.send_now((KIND_GOODBYE, (reason or "")[:REASON_MAX]))
            if self._state == CLOSING:  # the send buffer overflowed
                return
        else:
            self._transport.write(self._hello_decoder.refusal(reason or ""))
        self._begin_closing()
        self._half_close()

    def subscribe_to_time(self) -> None:
        """Ask the peer to keep reporting its time."""
        self.send((KIND_TIME,))

    def report_time(self) -> None:
        """Tell a subscriber of a changed time now, instead of ahead of the next response."""
        if self._reported_ms is not None:
            self._report_time(self._reported_ms)

    def beat(self, elapsed_ms: float) -> None:
        """Run one keepalive interval: ping a silent peer, or close the link on a timeout."""
        if self._state != OPEN:
            return
        if self.is_client and self._is_idle(elapsed_ms):
            self.close(f"no request within {self._limits.client_idle_timeout_ms} ms")
            return
        quickest_us = self._transit_times.quickest_us
        if self.journeys is not None and quickest_us != self._reported_quickest_us:
            self._reported_quickest_us = quickest_us
            self.send((KIND_QUICKEST, quickest_us))
        is_draining = self.is_client and self._is_draining()
        if is_draining or self.bytes_in != self._bytes_in_at_beat:
            self._bytes_in_at_beat, self._silent_ms = self.bytes_in, 0.0
            return
        self._silent_ms += elapsed_ms
        if self._silent_ms >= self._limits.idle_timeout_ms:
            self.abort(f"silent for {self._silent_ms:.0f} ms")
        elif not self.is_client or 2 * self._silent_ms >= self._limits.idle_timeout_ms:
            # Idle clients ping by themselves. Pinging thousands at once would stall the node.
            self.send_packed(_PING)

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = suppress_sigpipe(transport, is_dialing=self._dialing)
        self._loop = asyncio.get_running_loop()
        self.address = _address(transport.get_extra_info("peername"))
        acceptor = transport.get_extra_info("peername" if self._dialing else "sockname")
        self._hello_decoder.port = int(_address(acceptor).rpartition(":")[2] or 0)
        self._timer = self._loop.call_later(
            self._limits.handshake_timeout_ms / 1000, self._on_handshake_timeout
        )
        self._registry[self] = None
        if self._dialing:
            self._my_hello = self._callbacks.hello(None)
            self._transport.write(encode_hello(self._my_hello))
        else:
            self._make_room()

    def data_received(self, data: bytes) -> None:
        size = len(data)
        self.bytes_in += size
        if self._state != OPEN:
            if self._state == GREETING:
                self._receive_handshake(data)
            return
        decoder = self.decoder
        try:
            messages = decoder.feed(data)
        except ProtocolViolation as error:
            self._refuse(error)
            return
        self.messages_in += len(messages)
        if self.collected is not None and not decoder.has_control:
            self.collected += messages
            return
        if not messages:
            return
        now_ms = time.monotonic() * 1000
        self.age_ms = self._transit_times.age_ms(decoder.stamp, now_ms, size)
        if self.journeys is not None and not decoder.frames % MEASURED_ONE_IN:
            self._sample_transit_time(self.journeys, decoder.stamp, now_ms)
            for _, stamp in decoder.cuts:  # the first frame has waited longer than the last
                self._sample_transit_time(self.journeys, stamp, now_ms)
        # Responses to this read leave when it has been handled, which saves a turn of the loop.
        is_scheduled = self._flushing
        self._flushing = True
        try:
            if (
                self._reported_ms is not None
                and abs(time.time() - self._time_checked_s) >= TIME_CHECK_S
            ):
                self._report_time(self._reported_ms)
            if decoder.cuts and self.age_ms >= OLD_MS:
                self._receive_per_frame(messages, decoder.cuts, now_ms, size)
            elif decoder.has_control:
                self._receive_control(messages)
            else:
                self._callbacks.on_messages(self, messages)
        finally:
            self._flushing = is_scheduled
            if self._outbox and not is_scheduled:
                self._flush()

    def eof_received(self) -> None:
        self._begin_closing()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._state == LOST:  # after a cancelled dial, both the loop and `LinkSet` may report it
            return
        self._begin_closing()
        self._state = LOST
        self._timer.cancel()
        self._registry.pop(self, None)
        if isinstance(exc, TlsFailed):
            self.violation = exc
        if self.reason is None and exc is not None:
            self.reason = str(exc) or type(exc).__name__
        callbacks = self._callbacks
        self._callbacks = _DETACHED
        callbacks.on_lost(self, self.reason)

    def _make_room(self) -> None:
        """At the bound, reset the oldest accepted connection that is not open."""
        capacity = self._limits.connections_max + self._limits.handshakes_max
        if len(self._registry) <= capacity:
            return
        pending = [link for link in self._registry if not link.is_open]
        if len(pending) + self._count_clients() > capacity:
            del self._registry[pending[0]]
            pending[0].abort("too many connections")

    def _is_full(self, hello: Hello) -> bool:
        capacity = self._limits.connections_max
        if hello.is_administrative:
            capacity += self._limits.handshakes_max // 4
        return len(self._registry) > capacity and self._count_clients() >= capacity

    def _count_clients(self) -> int:
        return sum([link.is_open and link.is_client for link in self._registry])

    def _is_idle(self, elapsed_ms: float) -> bool:
        requests = self.messages_in - self._controls_in
        if requests != self._requests_at_beat:
            self._requests_at_beat, self._idle_ms = requests, 0.0
            return False
        self._idle_ms += elapsed_ms
        return self._idle_ms >= self._limits.client_idle_timeout_ms

    def _is_draining(self) -> bool:
        """Return whether the peer took bytes of a backlog, behind which a ping would wait."""
        unsent, before = self._transport.get_write_buffer_size(), self._sent_at_beat
        sent = self.bytes_out - unsent
        self._sent_at_beat = sent if unsent >= BACKLOG_BYTES else None
        return before is not None and sent > before

    def _half_close(self) -> None:
        """Half-close: a full close with unread data sends a reset, which can overtake the goodbye.

        The peer or the goodbye timer completes the close.
        """
        transport = self._transport
        if transport.is_closing() or not transport.can_write_eof():
            transport.close()
            return
        try:
            transport.write_eof()
        except OSError:  # the peer has already reset the connection
            transport.abort()

    def _receive_handshake(self, data: bytes) -> None:
        try:
            hello = self._hello_decoder.feed(data)
            if hello is None:
                return
            if isinstance(hello, Refusal):
                self.reason = f"refused: {hello.reason}"
                self._begin_closing()
                self._transport.close()
                return
            self._verify_identity(hello)
            if not self._dialing:
                self._my_hello = self._callbacks.hello(hello)
            self.version = agree(self._my_hello, hello)
        except ProtocolViolation as error:
            self._refuse(error)
            return
        if hello.role == "client" and self._is_full(hello):
            self.close("too many connections")
        else:
            self._open(hello)

    def _verify_identity(self, hello: Hello) -> None:
        """Over TLS, only a node's own certificate lets the peer introduce itself as that node."""
        self.is_encrypted = self._transport.get_extra_info("ssl_object") is not None
        if not self.is_encrypted:
            return
        self.identity = identity = identity_of(self._transport)
        if hello.role == "node" and (identity is None or not identity.is_node(hello.name)):
            held = "no certificate" if identity is None else f"the certificate of {identity}"
            raise TlsFailed(f"node {hello.name!r} presented {held}; it needs its own")

    def _open(self, hello: Hello) -> None:
        self._timer.cancel()
        if not self._dialing:
            self._transport.write(encode_hello(self._my_hello))
        self._has_handshake = True
        self._state = OPEN
        self.their_hello = hello
        self._callbacks.on_open(self, hello)
        rest, self._hello_decoder.rest = self._hello_decoder.rest, b""
        if rest:
            self.bytes_in -= len(rest)
            self.data_received(rest)

    def _refuse(self, error: ProtocolViolation) -> None:
        self.violation = copy(error)  # without its traceback, which refers to this link
        self.close(str(error))

    def _on_handshake_timeout(self) -> None:
        self.close(f"no handshake within {self._limits.handshake_timeout_ms} ms")

    def _sample_transit_time(self, histogram: Histogram, stamp: int, now_ms: float) -> None:
        if (one_way_ms := self._transit_times.one_way_ms(stamp, now_ms)) is not None:
            histogram.observe(one_way_ms)

    def _receive_per_frame(
        self, messages: list[Message], cuts: list[tuple[int, int]], now_ms: float, size: int
    ) -> None:
        """Deliver delayed frames one by one, each with its own age."""
        begin = 0
        for end, stamp in (*cuts, (len(messages), 0)):
            if self._state != OPEN:
                return
            self._receive_control(messages[begin:end])
            begin = end
            self.age_ms = self._transit_times.age_ms(stamp, now_ms, size)

    def _report_time(self, reported_ms: int) -> None:
        time_ms = self._callbacks.read_time_ms()
        self._time_checked_s = time.time() if time_ms else 0.0
        if time_ms and abs(time_ms - reported_ms) >= TIME_REPORT_MS:
            self._reported_ms = time_ms
            self.send((KIND_TIME, time_ms))

    def _receive_control(self, messages: list[Message]) -> None:
        application: list[Message] = []
        ending: Message | None = None
        for message in messages:
            kind = message[0]
            if kind >= KIND_APPLICATION_MIN:
                application.append(message)
            elif kind == KIND_PING:
                self.send_packed(_PONG)
            elif kind == KIND_QUICKEST and len(message) == 2 and type(message[1]) is int:
                self._transit_times.back_us = message[1]
            elif kind == KIND_TIME and len(message) == 2 and type(message[1]) is int:
                self._callbacks.on_time(self, message[1])
            elif kind == KIND_TIME and len(message) == 1 and self._reported_ms is None:
                self._reported_ms = 0
                self._report_time(0)
            elif kind != KIND_PONG:
                ending = message
                break
        self._controls_in += len(messages) - len(application)
        if self.collected is not None:
            self.collected += application
        elif application:
            self._callbacks.on_messages(self, application)
        if ending is not None and self._state == OPEN:
            self._close_on_control(ending)

    def _close_on_control(self, message: Message) -> None:
        if message[0] != KIND_GOODBYE:
            self._refuse(ProtocolViolation(f"unknown control message kind {message[0]}"))
            return
        reason = message[1] if len(message) > 1 and type(message[1]) is str else ""
        self.reason = f"goodbye: {reason[:REASON_MAX]}" if reason else None
        self._begin_closing()
        self._transport.close()


def _address(peername: object) -> str:
    match peername:
        case (str(host), int(port), *_):
            return format_address(host, port)
        case _:
            return ""
