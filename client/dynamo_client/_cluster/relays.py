"""Reach a member through another node, for requests that only that member can answer.

Reads and writes never need this, because any node coordinates them. Status, repair, snapshot and
restore do. The node's side is `dynamo_node.network.relay`.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress

from dynamo.errors import ProtocolViolation
from dynamo.model.types import NodeId
from dynamo.wire import Callbacks, Link, Message
from dynamo.wire.handshake import RELAY_READY
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.connections import SLOW_DIAL_S, ConnectionPool, client_hello
from dynamo_client._cluster.peer import Peer

NODES_TRIED = 3
"""Nodes asked for a relay before a member counts as unreachable."""


class Relays:
    """One client's relayed connections. They are opened on demand and carry no reads or writes."""

    def __init__(self, links: ConnectionPool, calls: Calls) -> None:
        self._links, self._calls = links, calls
        self._opening: defaultdict[NodeId, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def reach(self, peer: Peer, timeout_ms: float) -> Peer:
        """Return `peer`, or the same node behind a relay. It has no link if both ways fail.

        An open relay is preferred, because a node ties a snapshot to the connection that began it.
        """
        await self._calls.wait_until_resumed(timeout_ms)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000), self._opening[peer.node]:
                await self._connect(peer)
        return self._links.relayed.get(peer.node, peer)

    def _is_reachable(self, peer: Peer) -> bool:
        return peer.link is not None or peer.node in self._links.relayed

    async def _connect(self, peer: Peer) -> None:
        if self._is_reachable(peer):
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(SLOW_DIAL_S if peer.is_undecided else 0):
                await self._links.wait_for_dial(peer)
        await self._links.wait_for_any()
        for address in self._relay_addresses():
            if not self._is_reachable(peer):
                with suppress(OSError, ProtocolViolation):
                    await self._open(peer.node, address)
        if not self._is_reachable(peer):
            await self._links.wait_for_dial(peer)

    def _relay_addresses(self) -> list[tuple[str, int]]:
        now_ms, addresses = self._calls.now_ms(), []
        for peer in sorted(self._links.peers.values(), key=lambda peer: peer.is_suspect(now_ms)):
            hello = None if peer.link is None else peer.link.their_hello
            if hello is not None and hello.relays and peer.route is not None:
                addresses.append(peer.route)
        return addresses[:NODES_TRIED]

    async def _open(self, node: NodeId, address: tuple[str, int]) -> None:
        """Ask the node at `address` for a relay to `node`, and wait for its answer."""
        peer, answered = Peer(node), asyncio.Event()

        def on_messages(link: Link, messages: list[Message]) -> None:
            if peer.link is not None:
                self._calls.on_messages(peer, messages)
            elif messages[0][0] == RELAY_READY:
                peer.link = link
                self._links.relayed[node] = peer
                self._links.send_epoch(link)
                answered.set()

        def on_lost(link: Link, reason: str | None) -> None:
            answered.set()
            if peer.link is not None:
                peer.link = None
                del self._links.relayed[node]
                self._calls.on_link_lost(peer, reason or "the relay was lost")

        hello = client_hello(self._links.access_key)
        hello = hello._replace(is_administrative=self._links.is_administrative)
        hello = hello._replace(cluster=self._links.cluster, relay_to=node)
        callbacks = Callbacks(lambda _: hello, lambda *_: None, on_messages, on_lost)
        link = await self._links.dial_with(address, callbacks)
        try:
            await answered.wait()
        finally:
            if peer.link is None:
                link.close("the relay did not open in time")
