"""A simulated process's peer links and client connections.

The node with the lower name dials, with backoff. The higher one dials only a peer that does not
know it yet. The handshake runs the production disk rollback detection. A new link replaces the old
one, which delivers nothing further.

The real daemon also sends reconnect probes to lower names, so it reconnects sooner than this.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Protocol

from dynamo.config import ClusterConfig
from dynamo.kernel.node_core import NodeCore
from dynamo.membership.upgrade import ACTIVE_PROTOCOL
from dynamo.messages.events import ClientGone, Event, PeerDown, PeerUp, Received, Source
from dynamo.model.cluster_time import ClockReading
from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_MAX
from dynamo.repair.recovery.boot import ROLLED_BACK, Boot
from dynamo.repair.recovery.progress_marks import Mark
from dynamo.repair.recovery.rollback_detection import (
    KnownBoots,
    decode_known_boots,
    encode_known_boots,
    observe_boot,
)
from dynamo.testing.cluster.network import ACCEPTOR, DIALER, Connection, Endpoint, Messages, Network
from dynamo.testing.cluster.store import Store
from dynamo.testing.cluster.world import World

HELLO = 1
"""Kind of the first message from an acceptor: (HELLO, incarnation, boot, boot history, whether
the dialer's disk was rolled back, the dialer's last progress mark, clock reading)."""
PEER_BOOTS = "boots"
"""The metadata name under which a node stores its peers' boot histories."""


class LinkEnvironment(Protocol):
    """The part of the cluster that links need."""

    world: World
    network: Network
    config: ClusterConfig
    compares_marks: bool

    def accepting(self, name: NodeId) -> "LinkOwner | None":
        """Return the machine's process if it is accepting connections."""


class LinkOwner(Endpoint, Protocol):
    """The process that owns the links."""

    name: NodeId
    alive: bool
    draining: bool
    boot: Boot | None
    core: NodeCore | None
    store: Store
    links: "Links"

    def feed(self, event: Event) -> None:
        """Hand an event to the kernel."""

    def report_clock(self) -> ClockReading:
        """Return the clock reading for a handshake."""

    def knows(self, name: NodeId) -> bool:
        """Return whether `name` is a member in this node's topology."""

    def admits(self, name: NodeId, epoch: int) -> bool:
        """Return whether a peer at `epoch` may connect."""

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
        self._rolled_back_peers: set[NodeId] = set()
        """Dialed peers found to have a rolled-back disk; the next hello informs them."""
        self._clients = 0

    def connect_all(self) -> None:
        """Dial every member that has no link, or wait for it."""
        for peer in self._environment.config.members:
            self._connect(peer.name)

    def defer_dialing(self) -> None:
        """Dial nobody until `adopt_all`. Call it before the process starts."""
        self._reconnecting.update(peer.name for peer in self._environment.config.members)

    def adopt_all(self, links: dict[NodeId, Connection], boots: dict[str, KnownBoots]) -> None:
        """Open the links of a first start without handshakes, with one write and one event.

        `boots` has those of all members. The components compare the connected peers with those
        that they know, so one PeerUp makes them greet all.
        """
        owner = self._owner
        assert owner.core is not None, "only a started node has links"
        self._reconnecting.clear()
        known: dict[str, KnownBoots] = {peer: boots[peer] for peer in links}
        owner.store.engine.put_meta(PEER_BOOTS, encode_known_boots(known))
        state = owner.core.kernel.state
        state.versions.active = PROTOCOL_MAX  # saves a second message on each link
        owner.store.engine.put_meta(ACTIVE_PROTOCOL, b"%d" % PROTOCOL_MAX)
        for peer, connection in links.items():
            self._register(connection, connection.names.index(owner.name), peer)
            state.peers.linked(peer)
            state.versions.links[peer] = PROTOCOL_MAX
            owner.core.reconfiguration.incarnations[peer] = boots[peer].incarnation
        if links:
            first = next(iter(links))
            owner.feed(PeerUp(first, incarnation=boots[first].incarnation))

    def source(self, connection: Connection) -> Source | None:
        """Return the connection's peer or client, or None if it is not registered."""
        return self._sources.get(connection)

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

    def accept_peer(
        self,
        connection: Connection,
        name: NodeId,
        peer_boot: Boot,
        is_rolled_back: bool,
        mark: Mark | None,
        clock: ClockReading,
    ) -> None:
        """Answer a hello and open the link, or restart if the peer reports a rollback here."""
        own_boot = self._owner.boot
        assert own_boot is not None, "only a started node accepts"
        if is_rolled_back or self._core.marks.is_rolled_back(mark):
            self._restart_after_rollback()
            return
        known = self._load_peer_boots().get(name)
        start = peer_boot.incarnation, peer_boot.number, peer_boot.history
        rolled_back = known is not None and known.is_rolled_back(*start)
        own_start = own_boot.incarnation, own_boot.number, own_boot.history
        reading = tuple(self._owner.report_clock())
        answer = (HELLO, *own_start, rolled_back, self._get_mark(name), reading)
        connection.send(ACCEPTOR, (answer,), reliable=True)
        self._open(connection, ACCEPTOR, name, start, clock)

    def finish_handshake(self, connection: Connection, messages: Messages) -> None:
        """Handle messages on an unregistered connection, which may complete a handshake."""
        kind, *fields = messages[0]
        if kind != HELLO or connection.names[DIALER] != self._owner.name:
            return  # from a link that a newer one has replaced
        incarnation, number, history, rolled_back, mark, clock = fields
        if rolled_back or self._core.marks.is_rolled_back(mark):
            self._restart_after_rollback()
            return
        peer = NodeId(connection.names[ACCEPTOR])
        self._open(connection, DIALER, peer, (incarnation, number, history), ClockReading(*clock))

    @property
    def _core(self) -> NodeCore:
        assert self._owner.core is not None, "only a started node has links"
        return self._owner.core

    def _get_mark(self, peer: NodeId) -> Mark | None:
        return self._core.marks.get_witnessed(peer) if self._environment.compares_marks else None

    def _check_reachable(self, peer: NodeId) -> None:
        """Stop waiting for a witness that the daemon would fail to dial."""
        wait = self._core.witness_wait
        if peer in wait.awaited and not (
            self._environment.accepting(peer) and self._network.reaches(self._owner.name, peer)
        ):
            wait.stop_awaiting([peer])

    def _connect(self, peer: NodeId) -> None:
        if peer == self._owner.name or peer in self._reconnecting:
            return
        self._reconnecting.add(peer)
        if self._owner.name < peer:
            self._dial_after(peer, float(self._timing.reconnect_delay_ms_min))
        else:
            self._wait_for(peer)

    def _wait_for(self, peer: NodeId) -> None:
        """Wait for a lower-named peer to dial; dial it if it does not know this node."""
        owner, other = self._owner, self._environment.accepting(peer)
        if owner.draining or peer in self._by_source or not owner.knows(peer):
            self._reconnecting.discard(peer)
            return
        self._check_reachable(peer)
        is_dialing = self._dialing.get(peer) in self._network.connections
        if other is not None and not other.knows(owner.name) and not is_dialing:
            self._deliver_hello(peer)
        delay_ms = float(self._timing.reconnect_delay_ms_max)
        self._environment.world.at(delay_ms, owner.post, self._wait_for, peer)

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
        if other is None or not owner.alive or owner.boot is None or owner.core is None:
            return
        if other.admits(owner.name, owner.core.topology.epoch):
            connection = self._network.connect((owner.name, peer), (owner, other))
            self._dialing[peer] = connection
            is_rolled_back = peer in self._rolled_back_peers
            self._rolled_back_peers.discard(peer)
            mark, clock = self._get_mark(peer), owner.report_clock()
            other.links.accept_peer(connection, owner.name, owner.boot, is_rolled_back, mark, clock)
        elif other.core is not None and other.core.topology.is_evicted(owner.name):
            self._learn_eviction(peer, other.core)

    def _learn_eviction(self, peer: NodeId, theirs: NodeCore) -> None:
        """Like the daemon, a peer sends its epoch before it closes the connection."""
        owner = self._owner
        if self._network.reaches(peer, owner.name) and owner.admits(peer, theirs.topology.epoch):
            message = tuple(theirs.reconfiguration.current_epoch_message())
            owner.post(owner.feed, Received(peer, (message,)))

    def _open(
        self,
        connection: Connection,
        side: int,
        name: NodeId,
        start: tuple[str, int, tuple[int, ...]],
        clock: ClockReading,
    ) -> None:
        """Register a peer link in place of any older one, unless the peer was rolled back."""
        peer_boots = self._load_peer_boots()
        known = observe_boot(peer_boots.get(name), *start)
        if known is None:
            if side == DIALER:
                self._rolled_back_peers.add(name)
            connection.close(side, f"the disk of {name} was rolled back")
            return
        if known != peer_boots.get(name):
            value = encode_known_boots({**peer_boots, name: known})
            self._owner.store.engine.put_meta(PEER_BOOTS, value)
        older = self._by_source.get(name)
        if older is not None:
            del self._sources[older[0]]
            older[0].abort(older[1])
        self._register(connection, side, name)
        if older is not None:
            self._owner.feed(PeerDown(name, "replaced by a newer link"))
        self._owner.feed(PeerUp(name, clock=clock, incarnation=known.incarnation))

    def _restart_after_rollback(self) -> None:
        """Stop, so that the next start takes a new incarnation."""
        self._owner.store.engine.put_meta(ROLLED_BACK, b"1")
        self._owner.drain()

    def _register(self, connection: Connection, side: int, source: Source) -> None:
        self._by_source[source] = (connection, side)
        self._sources[connection] = source

    def _load_peer_boots(self) -> dict[str, KnownBoots]:
        return decode_known_boots(self._owner.store.engine.get_meta(PEER_BOOTS))
