"""Which nodes a request goes to: the cluster's view joined with the links."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from dynamo.errors import DynamoError, Failure
from dynamo.messages.kv import CLUSTER_REQUEST, CLUSTER_RESPONSE, ClusterResponse
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.hashing import PARTITIONS_MAX
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.clock import NODES_COMPARED, ClusterClock
from dynamo_client._cluster.connections import Links
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.rediscovery import rediscover
from dynamo_client._cluster.relays import Relays
from dynamo_client._cluster.view import View, view_from
from dynamo_client._requests.single import Single

EAGER_MAX = 16
"""In a ring of so many members or fewer every node is linked at once, else when it is needed."""

REFRESH_S = 30.0
"""How often the ring and the clock are asked for anew. Raising it: a client that writes little
learns of changes later and its clock drifts further; lowering it costs a few KiB each time."""

REFRESH_TIMEOUT_MS = 1000.0
ATTEMPTS, BEHIND_S = 20, 0.02
"""Who is asked for an epoch that was just decided may not have it yet: so often, and after such a
pause, others are asked."""
SUSPICION_MS = 1000.0
"""So often at most does a refusal lead to a refresh."""


class Router:
    """View and links of one client."""

    def __init__(self, calls: Calls, links: Links, clock: ClusterClock, view: View) -> None:
        self.calls, self.links, self.clock = calls, links, clock
        self.view = view
        self.relays = Relays(links, calls)
        self._owners: dict[int, tuple[Peer, ...]] = {}
        """By N and partition in one number, which is found sooner than a pair."""
        self._refreshing: asyncio.Task[None] | None = None
        self._comparing: asyncio.Task[None] | None = None
        self._suspected_ms = 0.0
        self._newest = 0
        """The newest epoch heard of."""
        calls.heard_of_epoch = self._heard_of_epoch
        self._follow(view)
        self._rediscovery = asyncio.create_task(rediscover(links, self.refresh), name="rediscovery")

    def owners(self, partition: PartitionId, n: int) -> tuple[Peer, ...]:
        """The preference list's first N, linked or not; while the partition moves, those before and
        after."""
        where = n * PARTITIONS_MAX + partition
        owners = self._owners.get(where)
        if owners is None:
            # Who asks may have found its table when that, or another, had more owners.
            nodes = self.view.rings.owners(partition, min(n, self.view.ring.n_max))
            owners = tuple(self._kept(node) for node in nodes)
            self._owners[where] = owners
        return owners

    def peer(self, node: NodeId) -> Peer | None:
        """A member, linked or soon to be; None if nobody knows where it is."""
        return self._kept(node) if node in self.view.addresses else None

    def extra(self, partition: PartitionId, n: int) -> int:
        """How many owners more than R must answer while the partition moves."""
        return self.view.rings.extra(partition, n)

    def anyone(self, but: Sequence[NodeId] = ()) -> Peer | None:
        """The least busy linked node but for these; any node passes requests on to owners."""
        peers = self.links.peers.values()
        linked = [peer for peer in peers if peer.link is not None and peer.node not in but]
        now_ms = self.calls.now_ms()
        responsive = [peer for peer in linked if not peer.is_suspect(now_ms)]
        return min(responsive or linked, key=lambda peer: peer.in_flight, default=None)

    def may_reach_anyone(self) -> bool:
        """Return whether a node is linked, or may be at any moment."""
        return self.links.has_link() or self.links.is_reconnecting()

    def refresh(self) -> "asyncio.Task[None]":
        """Learn the newest ring from somebody; one inquiry at a time."""
        if self._refreshing is None or self._refreshing.done():
            loop = asyncio.get_running_loop()
            self._refreshing = loop.create_task(self._refresh(), name="refresh")
        return self._refreshing

    async def learn(self, epoch: int) -> None:
        """Know this epoch or a later one, if anybody soon tells it."""
        self._heard_of_epoch(epoch)
        await self.refresh()

    @property
    def is_behind(self) -> bool:
        """Whether a node has announced a newer epoch than that of the view."""
        return self._newest > self.view.ring.epoch

    def adopt(self, view: View) -> None:
        """Use a view that was fetched elsewhere, if it is newer."""
        if view.ring.epoch > self.view.ring.epoch:
            self._follow(view)

    def _heard_of_epoch(self, epoch: int) -> None:
        if type(epoch) is int and epoch > self.view.ring.epoch:
            self._newest = max(self._newest, epoch)
            self.refresh()

    def suspect_ring(self) -> None:
        """A replica refused, perhaps because the ring has changed: look, but not all the time."""
        now_ms = self.calls.now_ms()
        if now_ms - self._suspected_ms > SUSPICION_MS:
            self._suspected_ms = now_ms
            self.refresh()

    def suspect_clock(self) -> None:
        """A node found a stamp too far ahead: learn the clock anew, but not all the time."""
        if self._comparing is None or self._comparing.done():
            loop = asyncio.get_running_loop()
            self._comparing = loop.create_task(self._compare_clocks(), name="compare clocks")

    async def keep_fresh(self) -> None:
        """Refresh now and then, and let old opinions about nodes fade, until cancelled."""
        while True:
            for _ in range(int(REFRESH_S)):
                await asyncio.sleep(1.0)
                for peer in self.links.peers.values():
                    peer.fade()
            await self.refresh()

    async def close(self) -> None:
        """Stop refreshing."""
        for task in (self._rediscovery, self._refreshing, self._comparing):
            if task is not None:
                task.cancel()
                await asyncio.wait([task])

    async def _compare_clocks(self) -> None:
        """Several are asked and learned in one step: who refused may be the one that is wrong."""
        calls, sent_ms = self.calls, self.calls.now_ms()
        told: list[tuple[NodeId, int, float, float]] = []

        async def ask(peer: Peer) -> None:
            question = Single(
                calls, peer, CLUSTER_REQUEST, CLUSTER_RESPONSE, sent_ms + REFRESH_TIMEOUT_MS
            )
            with suppress(DynamoError):
                if isinstance(
                    answer := await calls.run(question, sent_ms, ahead=True), ClusterResponse
                ):
                    told.append((peer.node, answer.wall_ms, sent_ms, calls.now_ms()))

        linked = [peer for peer in self.links.peers.values() if peer.link is not None]
        await asyncio.gather(*map(ask, linked[:NODES_COMPARED]))
        for reading in told:
            self.clock.learn(*reading)
        await asyncio.sleep(SUSPICION_MS / 1000)

    async def _refresh(self) -> None:
        """Ask, and ask again while who answers knows less than was heard of."""
        for _ in range(ATTEMPTS):
            await self._ask_for_view()
            if self.view.ring.epoch >= self._newest:
                return
            await asyncio.sleep(BEHIND_S)
        self._newest = 0

    async def _ask_for_view(self) -> None:
        peer = self.anyone()
        if peer is None:
            return
        try:
            view = await ask_cluster(self.calls, self.clock, peer, REFRESH_TIMEOUT_MS)
        except DynamoError:
            return  # the next refresh asks again, perhaps somebody else
        finally:
            self.calls.changed()
        if view.ring.epoch >= self.view.ring.epoch:
            self._follow(view)
        elif peer.node not in self.view.rings.members and peer.node in self.links.peers:
            self.links.drop([peer.node])  # a seed that has left the cluster

    def _follow(self, view: View) -> None:
        self.view = view
        self._owners.clear()
        members = {node for node in view.rings.members if node in view.addresses}
        self.links.speak_for(view.ring.epoch)
        self.links.drop(node for node in list(self.links.peers) if node not in members)
        for node in sorted(members):
            if len(members) <= EAGER_MAX or node in self.links.peers:
                self.links.keep(node, view.addresses[node])

    def _kept(self, node: NodeId) -> Peer:
        """The peer, from now on linked if it can be."""
        peer = self.links.peers.get(node)
        if peer is not None and self.links.is_kept(node):
            return peer
        return self.links.keep(node, self.view.addresses[node])


async def ask_cluster(calls: Calls, clock: ClusterClock, peer: Peer, timeout_ms: float) -> View:
    """The cluster as a node sees it; its clock is learned by the way. Raises DynamoError."""
    sent_ms = calls.now_ms()
    question = Single(calls, peer, CLUSTER_REQUEST, CLUSTER_RESPONSE, sent_ms + timeout_ms)
    answer = await calls.run(question, sent_ms, ahead=True)
    if isinstance(answer, Failure):
        raise answer.error()
    assert isinstance(answer, ClusterResponse), "asked for the cluster"
    clock.learn(peer.node, answer.wall_ms, sent_ms, calls.now_ms())
    return view_from(answer)


def first_linked(
    peers: Sequence[Peer], tried: Sequence[NodeId], now_ms: float, *, to_write: bool
) -> Peer | None:
    """The first one that can be asked, last those that are suspect or, if it is `to_write`, take no
    writes. None: nobody has a link and a slot."""
    doubtful = None
    for peer in peers:
        if peer.link is not None and peer.in_flight < IN_FLIGHT_MAX and peer.node not in tried:
            if not (peer.is_suspect(now_ms) or (to_write and peer.refuses(now_ms))):
                return peer
            doubtful = doubtful or peer
    return doubtful


def unreachable(peers: Sequence[Peer]) -> tuple[tuple[str, str], ...]:
    """(node, why) for each that has no link."""
    return tuple(
        (peer.node, f"unreachable: {peer.reason or 'no link yet'}")
        for peer in peers
        if peer.link is None
    )
