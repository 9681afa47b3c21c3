"""A simulated process's peer links and client connections.

As in the daemon, the node with the lower name dials with backoff, the higher one sends reconnect
probes, and `Handshake` judges both. Unlike there, a probe does not end the peer's backoff.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Protocol

from dynamo.config import ClusterConfig
from dynamo.kernel.handshake import Handshake, Linked, PeerRefused, Refused, RolledBack
from dynamo.kernel.node_core import NodeCore
from dynamo.membership.upgrade import ACTIVE_PROTOCOL
from dynamo.messages.events import ClientGone, Event, PeerDown, PeerUp, Source
from dynamo.messages.hello import Hello
from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.network import ACCEPTOR, DIALER, Connection, Endpoint, Messages, Network
from dynamo.testing.cluster.store import Store
from dynamo.testing.cluster.world import WallClock, World

HELLO = 1
"""Kind of the first message from an acceptor, which has the fields of a `Hello`."""


class LinkEnvironment(Protocol):
    """The part of the cluster that links need."""

    world: World
    network: Network
    config: ClusterConfig
    compares_marks: bool

    def accepting(self, name: NodeId) -> LinkOwner | None:
        """Return the machine's process if it is accepting connections."""


class LinkOwner(Endpoint, Protocol):
    """The process that owns the links."""

    name: NodeId
    alive: bool
    draining: bool
    clock: WallClock
    handshake: Handshake
    core: NodeCore | None
    store: Store
    links: Links

    def feed(self, event: Event) -> None:
        """Hand an event to the kernel."""

    def knows(self, name: NodeId) -> bool:
        """Return whether `name` is a member in this node's topology."""

    def post(self, call: Callable[..., None], *arguments: Any) -> None:
        """Run a call in the process's loop."""

    def drain(self) -> None:
        """Shut down gracefully."""


class Links:
    """Maps peers and clients to connections, and back."""

    def __init__(self, environment: LinkEnvironment, owner: LinkOwner, rng: Random) -> None:
        self._environment, self._owner, self._rng = environment, owner, rng
        self._network, self._timing = environment.network, environment.config.timing
        self._by_source: dict[Source, tuple[Connection, int]] = {}
        self._sources: dict[Connection, Source] = {}
        self._dialing: dict[NodeId, Connection] = {}
        self._reconnecting: set[NodeId] = set()
        self._peers: dict[Source, Linked] = {}
        """The latest link of each peer. A frame counts as one byte."""
        self._clients = 0

    def connect_all(self) -> None:
        """Dial every member that has no link, or wait for it."""
        for peer in self._environment.config.members:
            self._connect(peer.name)

    def defer_dialing(self) -> None:
        """Dial nobody until `adopt_all`. Call it before the process starts."""
        self._reconnecting.update(peer.name for peer in self._environment.config.members)

    def adopt_all(self, links: dict[NodeId, Connection], hellos: dict[NodeId, Hello]) -> None:
        """Open the links of a first start without handshakes, with one write and one event.

        `hellos` has those of all members. The components compare the connected peers with those
        that they know, so one PeerUp makes them greet all.
        """
        owner = self._owner
        assert owner.core is not None, "only a started node has links"
        self._reconnecting.clear()
        owner.handshake.record_boots([hellos[peer] for peer in links])
        state = owner.core.kernel.state
        upgrades = owner.core.reconfiguration.upgrades
        upgrades.stored = state.versions.active = PROTOCOL_MAX  # saves a message on each link
        owner.store.engine.put_meta(ACTIVE_PROTOCOL, b"%d" % PROTOCOL_MAX)
        for peer, connection in links.items():
            self._register(connection, connection.names.index(owner.name), peer)
            state.peers.linked(peer)
            state.versions.links[peer] = PROTOCOL_MAX
            owner.core.reconfiguration.incarnations[peer] = hellos[peer].incarnation
        if links:
            first = next(iter(links))
            owner.feed(PeerUp(first, incarnation=hellos[first].incarnation))

    def source(self, connection: Connection) -> Source | None:
        """Return the connection's peer or client, or None if it is not registered."""
        return self._sources.get(connection)

    def find_link(self, peer: NodeId) -> Linked | None:
        """Return a peer's open link, if it began with a handshake."""
        return self._peers.get(peer) if peer in self._by_source else None

    def count_frame(self, source: Source) -> None:
        """Count a frame. A peer's first one shows that it has accepted this node."""
        if (link := self._peers.get(source)) is not None:
            self._peers[source] = Linked(link.hello, link.bytes_in + 1)
            if not link.bytes_in:
                self._owner.handshake.confirm(link.hello)

    def send(self, to: Source, messages: Messages) -> None:
        """Send to a peer or client; drop the messages if it is not connected."""
        link = self._by_source.get(to)
        if link is not None:
            link[0].send(link[1], messages)

    def is_fully_connected(self) -> bool:
        """Whether a link to every other member is open."""
        names = (member.name for member in self._environment.config.members)
        unlinked = (name for name in names if name not in self._by_source)
        return all(name == self._owner.name or not self._owner.knows(name) for name in unlinked)

    def close_former_members(self) -> None:
        for source, (connection, side) in list(self._by_source.items()):
            if isinstance(source, str) and not self._owner.knows(source):
                del self._by_source[source]
                del self._sources[connection]
                connection.close(side, f"{source} is no member any more")
                self._owner.feed(PeerDown(source, "no member any more"))

    def accept_client(self, connection: Connection) -> None:
        """Register a client connection under a new number."""
        self._clients += 1
        self._register(connection, ACCEPTOR, self._clients)

    def close(self, reason: str) -> None:
        """Close every connection; messages already sent still arrive."""
        for connection, side in self._by_source.values():
            connection.close(side, reason)
        self._by_source.clear()
        self._sources.clear()

    def lost(self, connection: Connection, reason: str) -> None:
        """Report a closed connection to the core, and reconnect if it led to a peer."""
        source = self._sources.pop(connection, None)
        if source is None:
            return
        del self._by_source[source]
        if isinstance(source, int):
            self._owner.feed(ClientGone(source))
        else:
            self._owner.feed(PeerDown(source, reason))
            self._connect(source)

    def finish_handshake(self, connection: Connection, messages: Messages) -> None:
        """Handle messages on an unregistered connection, which may complete a handshake."""
        kind, *fields = messages[0]
        if kind == HELLO:  # anything else is from a link that was refused or replaced
            self._judge(connection, DIALER, Hello(*fields))

    def _complete_hello(self, hello: Hello) -> Hello:
        node = self._environment.config.node(hello.name)
        mark = hello.mark if self._environment.compares_marks else None
        return hello._replace(address=(node.address, node.port), mark=mark)

    def _check_reachable(self, peer: NodeId) -> None:
        """Report a peer that the daemon would fail to dial."""
        owner = self._owner
        if not (self._environment.accepting(peer) and self._network.reaches(owner.name, peer)):
            owner.handshake.record_failed_dial(peer, "unreachable")

    def _connect(self, peer: NodeId) -> None:
        if peer == self._owner.name or peer in self._reconnecting:
            return
        self._reconnecting.add(peer)
        if self._owner.name < peer and self._owner.knows(self._owner.name):
            self._dial_after(peer, float(self._timing.reconnect_delay_ms_min))
        else:
            self._dial(peer, float(self._timing.reconnect_delay_ms_max))

    def _dial_after(self, peer: NodeId, delay_ms: float) -> None:
        wait_ms = self._rng.uniform(0.5, 1.0) * delay_ms
        self._environment.world.at(wait_ms, self._owner.post, self._dial, peer, delay_ms)

    def _dial(self, peer: NodeId, delay_ms: float) -> None:
        """Dial once and schedule the next attempt."""
        owner, network = self._owner, self._network
        if owner.draining or peer in self._by_source or not owner.knows(peer):
            self._reconnecting.discard(peer)
            return
        self._check_reachable(peer)
        if self._dialing.get(peer) not in network.connections:
            delay_ms = min(delay_ms * 2, float(self._timing.reconnect_delay_ms_max))
            if network.reaches(owner.name, peer):
                latency = network.latency_ms(network.route(owner.name, peer))
                self._environment.world.at(latency, self._deliver_hello, peer)
        self._dial_after(peer, delay_ms)

    def _deliver_hello(self, peer: NodeId) -> None:
        owner, other = self._owner, self._environment.accepting(peer)
        if not self._network.reaches(owner.name, peer):
            return  # partitioned while the hello was in flight
        if other is None or not owner.alive:
            return
        hello = self._complete_hello(owner.handshake.build_hello_to(peer, owner.clock.instant()))
        try:
            reply = self._complete_hello(other.handshake.build_hello(hello, other.clock.instant()))
        except PeerRefused as refusal:
            owner.post(owner.handshake.record_failed_dial, peer, str(refusal))
            return
        connection = self._network.connect((owner.name, peer), (owner, other))
        self._dialing[peer] = connection
        connection.send(ACCEPTOR, ((HELLO, *reply),), reliable=True)
        other.links._judge(connection, ACCEPTOR, hello)

    def _judge(self, connection: Connection, side: int, hello: Hello) -> None:
        """Carry out the verdict on a peer's hello."""
        owner, name = self._owner, NodeId(hello.name)
        now_ms = self._environment.world.now
        verdict = owner.handshake.judge(hello, now_ms, is_dialing=side == DIALER)
        if isinstance(verdict, RolledBack):
            owner.drain()
        elif isinstance(verdict, Refused):
            if verdict.last_message is not None:
                connection.send(side, (verdict.last_message,))
            connection.close(side, verdict.reason)
        elif verdict.is_probe:
            connection.close(side, "reconnect probe")
        else:
            older = self._by_source.get(name)
            self._register(connection, side, name)
            self._peers[name] = Linked(hello, 0)
            if older is not None:
                del self._sources[older[0]]
                older[0].abort(older[1])
                owner.feed(PeerDown(name, "replaced by a newer link"))
            owner.feed(PeerUp(name, clock=verdict.clock, incarnation=hello.incarnation))

    def _register(self, connection: Connection, side: int, source: Source) -> None:
        self._by_source[source] = (connection, side)
        self._sources[connection] = source
