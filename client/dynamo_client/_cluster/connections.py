"""Links to the nodes: one each, redialed when lost.

    lost ──▶ dial at once ──refused──▶ wait (jittered, doubling) ──▶ dial …
      ▲                   ──open─────▶ up ──┐
      └─────────────────────────────────────┘

A link that dies young is redialed only after the wait, so that a node which accepts and then hangs
up is not besieged.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from random import Random
from types import TracebackType
from typing import Protocol

from dynamo.errors import ProtocolViolation, WrongCluster
from dynamo.messages.membership import CLIENT_EPOCH
from dynamo.model.types import NodeId
from dynamo.wire import Callbacks, Hello, Link, LinkLimits, LinkSet, Message, reason_of
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.seeds import Seed

RECONNECT_MS_MIN = 20.0
RECONNECT_MS_MAX = 1000.0
YOUNG_S = 1.0
SLOW_DIAL_S = 0.2
"""Requests wait so long for a dial; then they go through a linked node, if there is one. Raising
it: a firewall that drops packets delays them longer; lowering it: more take an extra hop."""

JITTER = Random()
"""Not the application's own `random`, which it may have seeded for a purpose."""


class Listener(Protocol):
    """Who is told what happens on the links."""

    def received(self, peer: Peer, messages: list[Message]) -> None:
        """One frame's messages."""

    def lost(self, peer: Peer, reason: str) -> None:
        """Nothing asked of this peer before will be answered."""

    def changed(self) -> None:
        """A link came up, or it is now known that it will not for a while."""


class Links:
    """Every link of one client."""

    def __init__(self, listener: Listener, cluster: bytes, dial_timeout_ms: int) -> None:
        """`cluster`: its fingerprint; empty: that of the first node that answers."""
        self.cluster = cluster
        self.peers: dict[NodeId, Peer] = {}
        self.relayed: dict[NodeId, Peer] = {}
        """Members that are linked through another node (`dynamo_client._cluster.relays`)."""
        self.seeds: dict[Seed, NodeId | None] = {}
        """Every seed that was dialed, with the node that last answered there."""
        self._slow: set[Peer] = set()
        self._changed = asyncio.Event()
        self._epoch = 0
        self._listener = listener
        self._keepers: dict[NodeId, asyncio.Task[None]] = {}
        self._undecided: set[NodeId] = set()
        """Members whose first dial since `keep`, or since their link was lost, has not ended."""
        limits = LinkLimits(handshake_timeout_ms=dial_timeout_ms, goodbye_timeout_ms=200)
        callbacks = Callbacks(
            lambda _: client_hello(), self._on_open, self._on_messages, self._on_lost
        )
        self._set = LinkSet(callbacks, limits)

    async def __aenter__(self) -> "Links":
        self._loop = asyncio.get_running_loop()
        await self._set.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        keepers = list(self._keepers.values())
        self._keepers.clear()
        for keeper in keepers:
            keeper.cancel()
        if keepers:
            await asyncio.wait(keepers)
        await self._set.close("the client closes")

    async def greet(self, seed: Seed) -> Peer:
        """Link whoever is there. Raises OSError, ProtocolViolation."""
        self.seeds.setdefault(seed, None)
        peer = await self._dial(seed.host, seed.port)
        self.seeds[seed] = peer.node
        if self.is_kept(peer.node) and peer.route == seed:
            self._restart_keeper(peer)
        return peer

    def keep(self, node: NodeId, address: tuple[str, int]) -> Peer:
        """Keep a link to the node from now on. A changed address is dialed at once."""
        peer = self.peers.setdefault(node, Peer(node))
        has_moved, peer.address = peer.address != address, address
        if has_moved and peer.link is None:
            peer.reason, peer.route = "", None  # neither was about this address
            self._undecided.add(node)
            self._restart_keeper(peer)
        elif node not in self._keepers:
            self._restart_keeper(peer)
        return peer

    def drop(self, nodes: Iterable[NodeId]) -> None:
        """These nodes are no members any more."""
        for node in list(nodes):
            peer = self.peers.pop(node)
            self._undecided.discard(node)
            if (keeper := self._keepers.pop(node, None)) is not None:
                keeper.cancel()
            if peer.link is not None:
                peer.link.close("no member of the ring")
            self._notify()

    def speak_for(self, epoch: int) -> None:
        """Say on every link, now and when it is opened, by which ring replicas are read."""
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

    def is_reconnecting(self) -> bool:
        """Return whether no node is linked, but a dial may succeed at any moment."""
        return not self.has_link() and any(peer.is_undecided for peer in self.peers.values())

    def unreachable(self) -> set[NodeId]:
        """Return the members whose latest dial failed or is slow."""
        peers = [self.peers[node] for node in self._keepers]
        unlinked = [peer for peer in peers if peer.link is None]
        return {peer.node for peer in unlinked if peer.reason or peer in self._slow}

    async def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait until a condition on the state of the links holds."""
        while not condition():
            await self._changed.wait()

    async def wait_for_any(self) -> None:
        """Wait until some node is linked or every dial has failed."""
        await self.wait_until(lambda: not self.is_reconnecting())

    async def decided(self, peer: Peer) -> None:
        """Wait for the end of the first attempt to link this peer."""
        await self.wait_until(lambda: peer.link is not None or peer.node not in self._undecided)

    def abandon(self) -> None:
        """Release all sockets without using them; see `LinkSet.abandon`."""
        self._set.abandon()

    def is_kept(self, node: NodeId) -> bool:
        """Whether `keep` was called for the node."""
        return node in self._keepers

    async def _keep(self, peer: Peer) -> None:
        """Have a link to the peer, until cancelled."""
        delay_ms = RECONNECT_MS_MIN
        while True:
            if peer.link is None:
                await self._try(peer)
            if peer.link is not None:
                await self.wait_until(lambda: peer.link is None)
                if peer.is_undecided:
                    delay_ms = RECONNECT_MS_MIN
                    continue
            await asyncio.sleep(JITTER.uniform(0.5, 1.0) * delay_ms / 1000)
            delay_ms = min(delay_ms * 2, RECONNECT_MS_MAX)

    def _restart_keeper(self, peer: Peer) -> None:
        """Start the peer's redial loop, abandoning any dial or backoff under way."""
        if peer.node in self._keepers:
            self._keepers[peer.node].cancel()
        name = f"link to {peer.node}"
        self._keepers[peer.node] = self._loop.create_task(self._keep(peer), name=name)

    async def _try(self, peer: Peer) -> None:
        """Dial the address that worked last, once; after that the advertised one."""
        assert peer.address is not None, "set by keep"
        host, port = peer.route or peer.address
        peer.route = None
        timer = self._loop.call_later(SLOW_DIAL_S, self._mark_slow, peer)
        try:
            other = await self._dial(host, port)
            reason = f"{other.node} answers at {host}:{port}"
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
        """Wake whatever waits for a link. Slow dials hold up no request once a node is linked."""
        for peer in self._slow:
            if peer.is_undecided and self.has_link():
                peer.reason = "no link yet"
        self._changed.set()
        self._changed.clear()
        self._listener.changed()

    async def _dial(self, host: str, port: int) -> Peer:
        link = await self._set.dial(host, port)
        theirs = link.their_hello
        if theirs is not None and theirs.cluster != self.cluster:
            mine = self.cluster.hex()
            raise WrongCluster(f"{theirs.name} is of cluster {theirs.cluster.hex()}, not {mine}")
        if isinstance(link.tag, Peer) and link.tag.link is not None:
            if link.tag.link is link:
                link.tag.route = host, port
            return link.tag
        raise ConnectionError(link.reason or "the node hung up")

    def _on_open(self, link: Link, hello: Hello) -> None:
        if self.cluster and hello.cluster != self.cluster:
            link.close("this client is of another cluster")
            return
        self.cluster = hello.cluster
        node = NodeId(hello.name)
        link.tag = peer = self.peers.setdefault(node, Peer(node))
        if peer.link is not None:
            # The other one is the same node; its requests in flight are not disturbed.
            link.close("linked already")
            return
        peer.link, peer.reason, peer.waiting_since_ms = link, "", 0.0
        peer.linked_since_s = self._loop.time()
        self._undecided.discard(node)
        self.send_epoch(link)
        self._notify()

    def _on_messages(self, link: Link, messages: list[Message]) -> None:
        peer = link.tag
        assert isinstance(peer, Peer), "an open link has a peer"
        self._listener.received(peer, messages)

    def _on_lost(self, link: Link, reason: str | None) -> None:
        peer = link.tag
        if not isinstance(peer, Peer) or peer.link is not link:
            return
        peer.link = None
        told = reason or "the link was lost"
        # An old link is redialed at once: until then nobody knows whether the node is there.
        old = self._loop.time() - peer.linked_since_s > YOUNG_S
        peer.reason = "" if old and self.is_kept(peer.node) else told
        if peer.is_undecided:
            self._undecided.add(peer.node)
        self._listener.lost(peer, told)
        self._notify()


def client_hello() -> Hello:
    """Return this client's Hello. It has no fingerprint: `Links` checks the node's instead."""
    return Hello("client", f"python {os.getpid()}", b"")
