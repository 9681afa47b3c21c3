"""Maintains one connection (link) to each node.

    lost ──▶ dial at once ──refused──▶ wait (jittered, doubling) ──▶ dial …
      ▲                   ──open─────▶ up ──┐
      └─────────────────────────────────────┘

A short-lived link is redialed only after the backoff, to avoid a tight loop against a node that
accepts connections and then closes them. When a node shuts down or a stable link is lost, the
backoff of the others ends: in a rolling restart, the previous node has just returned.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from math import inf
from random import Random
from types import TracebackType
from typing import Protocol

from dynamo.errors import DynamoError, ProtocolViolation, WrongCluster
from dynamo.messages.membership import CLIENT_EPOCH
from dynamo.model.types import NodeId
from dynamo.operations.backoff import Backoff
from dynamo.security.access_keys import AccessKey
from dynamo.util.addresses import format_address
from dynamo.wire import Callbacks, Hello, Link, LinkLimits, LinkSet, Message, reason_of
from dynamo.wire.embedded import Attachment
from dynamo.wire.endpoints import SHUTTING_DOWN
from dynamo.wire.tls import Credentials
from dynamo_client._cluster.clones import CloneGuard
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.seeds import Seed

RECONNECT_MS_MIN = 20.0
RECONNECT_MS_MAX = 1000.0
TAKEOVER_POLL_MS, TAKEOVER_PAUSE_MS = 10.0, 200.0
"""The pause between dials of a shared store: during a takeover, and after a lasting problem."""
SHORT_LIVED_S = 1.0
SLOW_DIAL_S = 0.2
"""How long requests wait for a dial before they use another node. Raising it adds delay behind a
firewall that drops packets; lowering it sends more requests over an extra hop."""

JITTER = Random()
"""Separate from the global generator, which the application may have seeded."""

is_administrative = ContextVar("is_administrative", default=False)
"""Set by the `dynamo` command, whose connections a full node still admits."""


class ConnectionListener(Protocol):
    """Receives connection events."""

    def on_messages(self, peer: Peer, messages: list[Message]) -> None:
        """Handle one frame's messages."""

    def on_link_lost(self, peer: Peer, reason: str) -> None:
        """Handle a lost link, whose pending requests will get no response."""

    def retry_parked(self) -> None:
        """Handle a link that opened or a dial that failed."""


class ConnectionPool:
    """A client's connection pool."""

    def __init__(
        self,
        listener: ConnectionListener,
        cluster: bytes,
        dial_timeout_ms: int,
        credentials: Credentials | None = None,
        access_key: AccessKey | None = None,
        region: str = "",
        embedded: Attachment | None = None,
    ) -> None:
        """`cluster` is the expected fingerprint; if empty, the first node's is adopted. `region`
        is where the client says that it runs."""
        self.embedded, self.is_shared = embedded, embedded is not None and embedded.is_shared
        self.open_socket = open_socket = None if embedded is None else embedded.open_socket
        self.cluster, self.credentials, self.access_key = cluster, credentials, access_key
        self.peers: dict[NodeId, Peer] = {}
        self.relayed: dict[NodeId, Peer] = {}
        """Members that are linked through another node (`dynamo_client._cluster.relays`)."""
        self.seeds: dict[Seed, NodeId | None] = {}
        """Every seed that was dialed, with the node that last answered there."""
        self.seed_clusters: dict[Seed, bytes] = {}
        """The fingerprint with which each seed last answered."""
        self.prepare_link: Callable[[Link], None] | None = None
        """Called for each new link to a member."""
        self.on_linked: Callable[[NodeId, Hello], None] = lambda *_: None
        """Called with the name and handshake of each newly linked node."""
        self.on_time: Callable[[NodeId, int], None] = lambda *_: None
        """Called with each confirmed cluster time that a node reports."""
        self._clones = CloneGuard()
        self._last_hello: Hello | None = None
        """That of a node with the expected fingerprint."""
        self._slow: set[Peer] = set()
        self._changed = asyncio.Event()
        self._epoch = 0
        self._is_closed = False
        self._listener = listener
        self._redial_tasks: dict[NodeId, asyncio.Task[None]] = {}
        self._undecided: set[NodeId] = set()
        """Members whose first dial since `keep`, or since their link was lost, has not ended."""
        self.is_administrative = is_administrative.get()
        limits = LinkLimits(handshake_timeout_ms=dial_timeout_ms, goodbye_timeout_ms=200)
        self._build_hello: Callable[[object], Hello] = lambda _: client_hello(access_key)._replace(
            region=region, is_administrative=self.is_administrative
        )
        callbacks = Callbacks(
            self._build_hello,
            self._on_open,
            self._on_messages,
            self._on_lost,
            on_time=self._on_time,
        )
        self._set = LinkSet(callbacks, limits, credentials, open_socket)

    async def __aenter__(self) -> ConnectionPool:
        self._loop = asyncio.get_running_loop()
        await self._set.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._is_closed = True
        tasks = list(self._redial_tasks.values())
        self._redial_tasks.clear()
        for task in tasks:
            task.cancel()
        try:
            if tasks:
                await asyncio.wait(tasks)
        finally:
            await self._set.close("the client closes")

    async def connect_seed(self, seed: Seed) -> Peer:
        """Connect to a seed and return the node behind it. Raises OSError, ProtocolViolation."""
        self.seeds.setdefault(seed, None)
        peer = await self._dial(seed.host, seed.port)
        self.seeds[seed] = peer.node
        if self.is_kept(peer.node) and peer.route == seed:
            self._restart_redial(peer)
        return peer

    async def identify_seed(self, seed: Seed) -> None:
        """Add a seed to `seed_clusters` if it answers, without keeping a link to it."""
        callbacks = Callbacks(
            self._build_hello,
            lambda link, _: link.close("the seed is identified"),
            lambda *_: None,
            lambda *_: None,
        )
        with suppress(OSError, DynamoError):
            if hello := (await self.dial_with(seed, callbacks)).their_hello:
                self.seed_clusters[seed] = hello.cluster

    def keep(self, node: NodeId, address: tuple[str, int]) -> Peer:
        """Keep a link to the node from now on. A changed address is dialed at once."""
        peer = self.peers.setdefault(node, Peer(node))
        has_moved, peer.address = peer.address != address, address
        if has_moved and peer.link is None:
            peer.reason, peer.route = "", None  # neither was about this address
            self._undecided.add(node)
            self._restart_redial(peer)
        elif node not in self._redial_tasks:
            self._restart_redial(peer)
        return peer

    def drop(self, nodes: Iterable[NodeId]) -> None:
        """Disconnect from nodes that have left the ring."""
        for node in list(nodes):
            peer = self.peers.pop(node)
            self._clones.forget(node)
            self._undecided.discard(node)
            if (task := self._redial_tasks.pop(node, None)) is not None:
                task.cancel()
            if peer.link is not None:
                peer.link.close("the node left the ring")
            self._notify()

    def announce_epoch(self, epoch: int) -> None:
        """Announce the ring epoch of this client's replica reads on current and future links."""
        self._epoch = epoch
        for peer in (*self.peers.values(), *self.relayed.values()):
            if peer.link is not None:
                self.send_epoch(peer.link)

    def send_epoch(self, link: Link) -> None:
        """Tell the node which ring epoch this client uses, once there is one."""
        if self._epoch:
            link.send((CLIENT_EPOCH, self._epoch))

    async def dial_with(self, address: tuple[str, int], callbacks: Callbacks) -> Link:
        """Open a link that belongs to no peer. Raises OSError, ProtocolViolation."""
        return await self._set.dial(*address, callbacks=callbacks)

    def has_link(self) -> bool:
        """Return whether any node is linked."""
        return any(peer.link is not None for peer in self.peers.values())

    def collect_hellos(self) -> dict[Peer, Hello]:
        """Return the handshake of each linked node."""
        links = {peer: peer.link for peer in self.peers.values() if peer.link is not None}
        return {peer: link.their_hello for peer, link in links.items() if link.their_hello}

    def find_newer(self, epoch: int) -> Peer | None:
        """Return the linked node whose handshake has the newest epoch after this one."""
        epochs = {at: it.epoch for at, it in self.collect_hellos().items() if it.epoch > epoch}
        return max(epochs, key=epochs.__getitem__, default=None)

    def is_reconnecting(self) -> bool:
        """Return whether no node is linked, but a dial may succeed at any moment."""
        return not self.has_link() and any(peer.is_undecided for peer in self.peers.values())

    def unreachable(self) -> set[NodeId]:
        """Return the members whose latest dial failed or is slow."""
        peers = [self.peers[node] for node in self._redial_tasks]
        unlinked = [peer for peer in peers if peer.link is None]
        return {peer.node for peer in unlinked if peer.reason or peer in self._slow}

    async def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait until a condition on the state of the links holds."""
        while not condition():
            await self._changed.wait()

    async def wait_for_any(self) -> None:
        """Wait until some node is linked or every dial has failed."""
        await self.wait_until(lambda: not self.is_reconnecting())

    async def wait_for_takeover(self) -> None:
        """Wait for a link to a shared store, for as long as a dial may take."""
        if self.is_shared:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._set.limits.handshake_timeout_ms / 1000):
                    await self.wait_until(self.has_link)

    async def wait_for_dial(self, peer: Peer) -> None:
        """Wait for the end of the first attempt to link this peer."""
        await self.wait_until(lambda: peer.link is not None or peer.node not in self._undecided)

    def is_dialing(self, peer: Peer) -> bool:
        """Return whether the first attempt to link this peer is still under way."""
        return peer.is_undecided and peer.node in self._undecided

    def abandon(self) -> None:
        """Release all sockets without using them; see `LinkSet.abandon`."""
        self._set.abandon()

    def reset(self) -> None:
        """Redial all links, which may have lost part of a frame. Follows `Calls.reset`."""
        for peer in self.peers.values():
            peer.in_flight, peer.linked_since_s = 0, -inf  # a stable link is redialed at once
        for link in list(self._set.dialed):
            link.abort("a request was interrupted")

    def forget_failures(self) -> None:
        """After a pause, dial without a backoff: unlinked members now, and others when lost."""
        for node, peer in self.peers.items():
            peer.linked_since_s = -inf
            if peer.link is None and peer.reason and self.is_kept(node):
                peer.reason = ""
                self._undecided.add(node)
                self._restart_redial(peer)

    def advance_stamps(self, missed_ms: float) -> None:
        """Add time that the monotonic clock has missed to the send times of the current links."""
        for link in self._set.dialed:
            link.missed_ms += missed_ms

    def is_kept(self, node: NodeId) -> bool:
        """Whether `keep` was called for the node."""
        return node in self._redial_tasks

    async def _maintain(self, peer: Peer) -> None:
        """Keep the peer connected until cancelled."""
        backoff = Backoff(
            RECONNECT_MS_MIN, TAKEOVER_PAUSE_MS if self.is_shared else RECONNECT_MS_MAX
        )
        while True:
            if peer.link is None:
                await self._try_dial(peer)
            if peer.link is not None:
                await self.wait_until(lambda: peer.link is None)
                if peer.is_undecided:
                    backoff.reset()
                    continue
            await asyncio.sleep(backoff.draw_s(JITTER))

    def _restart_redial(self, peer: Peer) -> None:
        """Start the peer's redial loop, abandoning any dial or backoff under way."""
        if self._is_closed:
            peer.reason = "the client was closed"
            self._undecided.discard(peer.node)
            return
        if peer.node in self._redial_tasks:
            self._redial_tasks[peer.node].cancel()
        name = f"link to {peer.node}"
        self._redial_tasks[peer.node] = self._loop.create_task(self._maintain(peer), name=name)

    async def _try_dial(self, peer: Peer) -> None:
        """Dial the address that worked last, once; after that the advertised one."""
        assert peer.address is not None, "set by keep"
        host, port = peer.route or peer.address
        peer.route = None
        timer = self._loop.call_later(SLOW_DIAL_S, self._mark_slow, peer)
        try:
            other = await self._dial(host, port)
            reason = f"{other.node} answers at {format_address(host, port)}"
        except (OSError, ProtocolViolation) as error:
            reason = reason_of(error)
        finally:
            timer.cancel()
            self._slow.discard(peer)
        if peer.link is None:
            peer.reason = reason
        self._undecided.discard(peer.node)
        self._notify()

    def _mark_slow(self, peer: Peer) -> None:
        self._slow.add(peer)
        self._notify()

    def _notify(self) -> None:
        """Wake whatever waits for a link. Slow dials hold up no request once a member is linked.

        A seed that has left the cluster does not count, because it cannot serve the request.
        """
        for peer in self._slow:
            if peer.is_undecided and any(self.peers[node].link for node in self._redial_tasks):
                peer.reason = "no link yet"
        self._changed.set()
        self._changed.clear()
        self._listener.retry_parked()

    async def _dial(self, host: str, port: int) -> Peer:
        """Outlast the takeover of a shared store, during which dials are refused or reset."""
        until_s = self._loop.time() + self._set.limits.handshake_timeout_ms / 1000
        while self.is_shared and self._loop.time() < until_s:
            with suppress(ConnectionError):
                return await self._dial_once(host, port)
            await asyncio.sleep(TAKEOVER_POLL_MS / 1000)
        return await self._dial_once(host, port)

    async def _dial_once(self, host: str, port: int) -> Peer:
        link = await self._set.dial(host, port)
        hello = link.their_hello
        if hello is not None and (seed := Seed(host, port)) in self.seeds:
            self.seed_clusters[seed] = hello.cluster
        if hello is not None and hello.cluster != self.cluster:
            raise WrongCluster(self._explain_other_cluster(hello))
        if isinstance(link.tag, Peer) and link.tag.link is not None:
            if link.tag.link is link:
                link.tag.route = host, port
            return link.tag
        raise ConnectionError(link.reason or "the node closed the connection")

    def _explain_other_cluster(self, other: Hello) -> str:
        problem = f"{other.name} belongs to cluster {other.cluster.hex()}, not {self.cluster.hex()}"
        ours = self._last_hello
        if ours is None or ours.cluster != self.cluster:
            return f"{problem}; check the seeds"
        if not (ours.partitions and other.partitions):
            difference = "its id, its number of partitions or its founding limits differ"
        elif other.partitions != ours.partitions:
            difference = f"it has {other.partitions} partitions instead of {ours.partitions}"
        elif other.founding_limits != ours.founding_limits:
            difference = "it was founded with other limits"
        else:
            difference = "it has another cluster id"
        return f"{problem}: {difference}; check the seeds, or restart this client to use it"

    def _on_open(self, link: Link, hello: Hello) -> None:
        if self.cluster and hello.cluster != self.cluster:
            link.close("this client expects another cluster")
            return
        self.cluster = hello.cluster
        self._last_hello = hello
        if reason := self._clones.admit(hello, link.address, [*self.collect_hellos().values()]):
            link.close(reason)
            return
        node = NodeId(hello.name)
        link.tag = peer = self.peers.setdefault(node, Peer(node))
        if peer.link is not None:
            # Keep the existing link and its in-flight requests.
            link.close("linked already")
            return
        peer.link, peer.reason, peer.waiting_since_ms = link, "", 0.0
        peer.linked_since_s, peer.is_awaited = self._loop.time(), self.is_shared
        if self.prepare_link is not None:
            self.prepare_link(link)
        self._undecided.discard(node)
        if hello.clock_ms:
            link.subscribe_to_time()
        self.send_epoch(link)
        self.on_linked(node, hello)
        self._notify()

    def _on_messages(self, link: Link, messages: list[Message]) -> None:
        peer = link.tag
        assert isinstance(peer, Peer), "an open link has a peer"
        self._listener.on_messages(peer, messages)

    def _on_time(self, link: Link, time_ms: int) -> None:
        if isinstance(link.tag, Peer):
            self.on_time(link.tag.node, time_ms)

    def _on_lost(self, link: Link, reason: str | None) -> None:
        peer = link.tag
        if not isinstance(peer, Peer) or peer.link is not link:
            return
        peer.link = None
        cause = reason or "the link was lost"
        # A stable link is redialed at once, so the node does not count as unreachable yet.
        was_stable = self._loop.time() - peer.linked_since_s > SHORT_LIVED_S
        peer.reason = "" if was_stable and self.is_kept(peer.node) else cause
        if peer.is_undecided:
            self._undecided.add(peer.node)
        if was_stable or cause.endswith(SHUTTING_DOWN):
            self._redial_others(peer)
        self._listener.on_link_lost(peer, cause)
        self._notify()

    def _redial_others(self, stopped: Peer) -> None:
        """Dial the other unreachable members now. Requests wait for that only without any link."""
        has_link = self.has_link()
        for node in sorted(self.unreachable() - {stopped.node}):
            if not has_link:
                self.peers[node].reason = ""
                self._undecided.add(node)
            self._restart_redial(self.peers[node])


def client_hello(access_key: AccessKey | None = None) -> Hello:
    """Return this client's Hello. It has no fingerprint: the pool checks the node's instead."""
    key = "" if access_key is None else access_key.reveal()
    return Hello("client", f"python {os.getpid()}", b"", access_key=key)
