"""The simulated network: TCP-like connections over routes with injectable faults.

Connections are FIFO in each direction, and messages pass through msgpack. A break loses a suffix of
what each side sent, and each side notices after its own delay. A silent route buffers messages.
Unlike TCP, faults can also duplicate and reorder messages within a connection.

The network never duplicates a Put or a strong put, even a forwarded one. Nodes do not store
refusals, so reporting a refused put as not applied relies on TCP's at-most-once delivery.
"""

from collections import Counter
from collections.abc import Callable, Collection
from random import Random
from typing import Any, Protocol

from msgpack import Packer, unpackb

from dynamo.messages.kv import PUT
from dynamo.messages.strong import (
    STRONG_EXPIRE,
    STRONG_INCREMENT,
    STRONG_POP,
    STRONG_PUT,
    STRONG_PUTS,
)
from dynamo.testing.cluster.world import World

Messages = tuple[Any, ...]

DIALER, ACCEPTOR = 0, 1
WAN_MS = 40.0

_pack = Packer().pack
"""Shared, because creating a packer costs more than packing a message."""

_NEVER_DUPLICATED = (PUT, STRONG_PUT, STRONG_PUTS, STRONG_INCREMENT, STRONG_POP, STRONG_EXPIRE)


class Endpoint(Protocol):
    """One end of a connection."""

    def received(self, connection: Connection, messages: Messages, sent_ms: float) -> None:
        """Receive the decoded messages of one send, in order."""

    def lost(self, connection: Connection, reason: str) -> None:
        """Called once when the connection ends; nothing arrives afterwards."""


class Route:
    """The current conditions from one machine to another."""

    __slots__ = (
        "blocked",
        "bytes",
        "delay_ms",
        "duplicate",
        "echo_ms",
        "messages",
        "reorder",
        "rng",
        "silent",
        "wan_ms",
    )

    def __init__(self, rng: Random, wan_ms: float = 0.0) -> None:
        self.rng = rng
        self.wan_ms = wan_ms
        """The constant delay between two regions."""
        self.delay_ms = 0.0
        """Mean extra delay."""
        self.duplicate = self.reorder = 0.0
        """Probabilities per message."""
        self.echo_ms = 0.0
        """The longest extra delay of a duplicate."""
        self.messages = self.bytes = 0
        """What has been sent so far."""
        self.blocked = 0
        """The number of active faults that prevent new connections."""
        self.silent = 0
        """The number of active faults that hold messages back."""


class Network:
    """All routes and connections between machines, clients included."""

    def __init__(self, world: World, base_ms: float) -> None:
        """`base_ms` is the mean one-way latency without faults."""
        self.world, self._base_ms = world, base_ms
        self._routes: dict[tuple[str, str], Route] = {}
        self.regions: dict[str, str] = {}
        """The region of each machine. Set it before the machine sends anything."""
        self.wan_ms = WAN_MS
        """The one-way delay between regions, likewise."""
        self.shared_rng: Random | None = None
        """If set, new routes draw from it: a stream of its own takes 2.5 kB per route."""
        self.uncounted: Collection[int] = ()
        """Kinds of message that the routes do not count, unless they are sent with others."""
        self.connections: dict[Connection, None] = {}
        self.counts: Counter[str] = Counter()
        """Messages that were duplicated, reordered or lost."""

    def route(self, sender: str, receiver: str) -> Route:
        """The one-way path between two machines."""
        route = self._routes.get((sender, receiver))
        if route is None:
            is_wan = self.regions.get(sender) != self.regions.get(receiver)
            rng = self.shared_rng or self.world.rng(f"route {sender} {receiver}")
            route = self._routes[sender, receiver] = Route(rng, self.wan_ms if is_wan else 0.0)
        return route

    def count_traffic(self, names: Collection[str]) -> tuple[int, int]:
        """Return the messages and bytes that these machines have sent to each other."""
        routes = [at for (a, b), at in self._routes.items() if a in names and b in names]
        return sum(route.messages for route in routes), sum(route.bytes for route in routes)

    def reaches(self, sender: str, receiver: str) -> bool:
        """Whether packets go both ways."""
        there, back = self.route(sender, receiver), self.route(receiver, sender)
        return not (there.blocked or back.blocked)

    def silence(self, sender: str, receiver: str) -> None:
        """Buffer messages in this direction and prevent new connections."""
        route = self.route(sender, receiver)
        route.blocked += 1
        route.silent += 1

    def unsilence(self, sender: str, receiver: str) -> None:
        """Undo one `silence`; after the last, deliver the buffered messages."""
        route = self.route(sender, receiver)
        route.blocked -= 1
        route.silent -= 1
        if not route.silent:
            for connection in self.between(sender, receiver):
                connection.retransmit()

    def latency_ms(self, route: Route) -> float:
        """Draw the latency of one message."""
        latency_ms = self._base_ms * (0.5 + route.rng.random()) + route.wan_ms
        if route.delay_ms:
            return latency_ms + route.delay_ms * 2 * route.rng.random()
        return latency_ms

    def connect(self, names: tuple[str, str], ends: tuple[Endpoint, Endpoint]) -> Connection:
        """Open a connection. Any handshake is up to the endpoints."""
        connection = Connection(self, names, ends)
        self.connections[connection] = None
        return connection

    def between(self, one: str, other: str) -> list[Connection]:
        """The connections between two machines that are not broken."""
        pairs = (one, other), (other, one)
        return [c for c in self.connections if c.names in pairs]

    def of(self, name: str) -> list[Connection]:
        """All connections of a machine that are not broken."""
        return [c for c in self.connections if name in c.names]


class Connection:
    """One connection; sides are DIALER and ACCEPTOR."""

    __slots__ = (
        "_broken",
        "_buffered",
        "_ends",
        "_last_due_ms",
        "_network",
        "_open",
        "_routes",
        "names",
    )

    def __init__(
        self, network: Network, names: tuple[str, str], ends: tuple[Endpoint, Endpoint]
    ) -> None:
        self._network, self.names, self._ends = network, names, ends
        self._routes = (network.route(*names), network.route(names[1], names[0]))
        self._open = [True, True]
        self._last_due_ms = [0.0, 0.0]
        self._broken = False
        self._buffered: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        """Deliveries held back by a silent route."""

    def send(self, side: int, messages: Messages, *, reliable: bool = False) -> None:
        """Send from `side`; do nothing if the connection has ended.

        `reliable` exempts a handshake from duplication and reordering.
        """
        if not self._open[side] or self._broken:
            return
        packed = _pack(messages)
        messages = unpackb(packed, use_list=False, strict_map_key=False)
        network, route, world = self._network, self._routes[side], self._network.world
        if not (network.uncounted and all(each[0] in network.uncounted for each in messages)):
            route.messages += len(messages)
            route.bytes += len(packed)
        due = max(world.now + network.latency_ms(route), self._last_due_ms[side])
        if route.reorder and not reliable and route.rng.random() < route.reorder:
            network.counts["reordered"] += 1
            due += network.latency_ms(route) * 4
        else:
            self._last_due_ms[side] = due
        world.at(due - world.now, self._arrive, 1 - side, messages, world.now)
        if route.duplicate and not reliable and route.rng.random() < route.duplicate:
            network.counts["duplicated"] += 1
            later = due - world.now + network.latency_ms(route)
            if route.echo_ms:
                later += route.echo_ms * route.rng.random()
            if duplicates := tuple(each for each in messages if each[0] not in _NEVER_DUPLICATED):
                world.at(later, self._arrive, 1 - side, duplicates, world.now)

    def close(self, side: int, reason: str) -> None:
        """Close gracefully: the other side receives earlier messages first."""
        if self._open[side]:
            self._open[side] = False
            world, due = self._network.world, self._last_due_ms[side]
            latency = self._network.latency_ms(self._routes[side])
            world.at(max(due - world.now, 0.0) + latency, self._end, 1 - side, reason)

    def break_(self, reason: str, notice_ms: tuple[float, float]) -> None:
        """Drop the messages in flight, and notify each side after its delay."""
        if self._broken:
            return
        self._broken = True
        self._network.connections.pop(self, None)
        for side in (DIALER, ACCEPTOR):
            if self._open[side]:
                self._network.world.at(notice_ms[side], self._end, side, reason)

    def abort(self, side: int) -> None:
        """Reset the connection; only the other side is notified."""
        self._open[side] = False
        latency = self._network.latency_ms(self._routes[side])
        self.break_("reset by the other side", (latency, latency))

    def retransmit(self) -> None:
        """Deliver the buffered messages in order."""
        waiting, self._buffered = self._buffered, []
        for call, arguments in waiting:
            call(*arguments)

    def time_out_if_silent(self, after_ms: float) -> None:
        """Break the connection if either direction is silent `after_ms` from now."""
        self._network.world.at(after_ms, self._time_out)

    def _time_out(self) -> None:
        if any(route.silent for route in self._routes):
            latencies = [self._network.latency_ms(route) for route in self._routes]
            self.break_("silent for too long", (latencies[0], latencies[1]))

    def _arrive(self, side: int, messages: Messages, sent_ms: float) -> None:
        if self._broken:
            self._network.counts["lost"] += 1
        elif self._routes[1 - side].silent:
            self._buffered.append((self._arrive, (side, messages, sent_ms)))
        elif self._open[side]:
            self._ends[side].received(self, messages, sent_ms)

    def _end(self, side: int, reason: str) -> None:
        """Notify one side that the connection ended."""
        if self._routes[1 - side].silent and not self._broken:
            self._buffered.append((self._end, (side, reason)))
            return
        self._network.connections.pop(self, None)
        if self._open[side]:
            self._open[side] = False
            self._ends[side].lost(self, reason)
