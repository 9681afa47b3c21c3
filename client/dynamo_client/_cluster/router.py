"""Routes requests to nodes and keeps the cluster view up to date."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from dynamo.errors import Code, DynamoError, Failure
from dynamo.messages.kv import CLUSTER_REQUEST, CLUSTER_RESPONSE, ClusterResponse
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.placements import count_in, intersect
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import node_of
from dynamo.ring.hashing import PARTITIONS_MAX
from dynamo.ring.ring import Region
from dynamo.strong.home import rank_by_home
from dynamo.wire import Hello
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.clock import NODES_COMPARED, ClusterClock
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.pauses import TICK_MS
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.rediscovery import rediscover
from dynamo_client._cluster.regions import Regions
from dynamo_client._cluster.relays import Relays
from dynamo_client._cluster.slow_nodes import SlowNodeMonitor
from dynamo_client._cluster.table_history import TableHistory
from dynamo_client._cluster.view import View, parse_view
from dynamo_client._cluster.write_slots import WriteSlots

EAGER_MAX = 16
"""A ring or local region up to this size is fully connected at once; a larger one on demand."""

REFRESH_S = 30.0
"""How often the ring and clock are refreshed. Raising it lets an idle client's view and clock drift
further; each refresh costs a few KiB."""

REFRESH_TIMEOUT_MS = 1000.0
FIRST_REFRESH_TIMEOUT_MS = 200.0
"""A refresh waits only this long for its first silent node, since requests may need the ring."""
REFRESH_ATTEMPTS, STALE_VIEW_PAUSE_S = 20, 0.02
"""Retries, and the pause between them, when a node does not have an announced epoch yet."""
REFRESH_PAUSE_MS = 1000.0
"""The minimum interval between refreshes that rejections trigger."""
CLOCK_POLL_MS = 5.0
"""How often a request that follows a pause checks whether the clocks have been sampled."""
FIT_CANDIDATES, FIT_WAIT_MS = 3, 50.0
"""How many nodes `pick_fit` probes at most, and how long it waits before it tries the next."""
WAN_ROUND_TRIPS = 3
"""The most that a request needs without faults: to its coordinator, and two phases from there."""
CAUSES_SHOWN = 3
"""How many members an error names when none is reachable."""


class Router:
    """Maps partitions to peers."""

    def __init__(
        self, calls: Calls, links: ConnectionPool, clock: ClusterClock, view: View, regions: Regions
    ) -> None:
        self.calls, self.links, self.clock = calls, links, clock
        self.view, self.regions = view, regions
        self.generation = 0
        """Counts the changes of the epoch and of the region in use, either of which reroutes."""
        self.on_regions: Callable[[], None] = lambda: None
        """Called for each view that has regions."""
        self.slots = WriteSlots(calls)
        self.relays = Relays(links, calls)
        self.slow_nodes = SlowNodeMonitor(calls, links, lambda: self.view.ring.epoch)
        self._owners: dict[int, tuple[Peer, ...]] = {}
        """Keyed by N and partition packed into an int, which hashes faster than a tuple."""
        self._owner_sets: dict[int, frozenset[Peer]] = {}
        self._distinct_sets: dict[frozenset[Peer], frozenset[Peer]] = {}
        self._refreshing: asyncio.Task[None] | None = None
        self._comparing: asyncio.Task[None] | None = None
        self._resuming: asyncio.Task[None] | None = None
        self._suspected_ms = 0.0
        self._announced_epoch = 0
        self._is_doubtful = False
        """Whether a node with a new or older disk was linked since the view was installed."""
        self._new_disks = 0
        self.restored = asyncio.Event()
        """Set, then replaced by a new event, when the cluster has returned to an earlier state."""
        self._history = TableHistory()
        self._incarnations: dict[NodeId, str] = {}
        """The disks that the linked nodes had when the view was installed."""
        self._boots = {peer.node: hello.boot for peer, hello in links.collect_hellos().items()}
        calls.on_epoch_announced = self._on_epoch_announced
        links.on_linked, links.on_time = self._on_linked, self._on_time
        for peer in links.peers.values():
            peer.on_slow = self.slow_nodes.note_latency
        self._install_view(view)
        self._rediscovery = asyncio.create_task(rediscover(links, self.refresh), name="rediscovery")

    def owners(self, partition: PartitionId, n: int) -> tuple[Peer, ...]:
        """Return the partition's N owners; while it moves, both the old and the new ones."""
        cache_key = n * PARTITIONS_MAX + partition
        owners = self._owners.get(cache_key)
        if owners is None:
            # The caller's table settings may predate a reduction of N.
            widest = self.view.ring.widest
            nodes = self.view.rings.owners(partition, intersect(n, widest) or widest)
            owners = tuple(self._connect_peer(node) for node in nodes)
            self._owners[cache_key] = owners
        return owners

    def coordinators(self, table: TableConfig, partition: PartitionId) -> tuple[Peer, ...]:
        """Return the owners that may coordinate a table's requests, in the order for writes."""
        owners = self.owners(partition, table.serving)
        if self.regions.nodes is None or not table.is_global:
            return owners
        if table.is_strong:
            return self._put_proposer_first(owners, table)
        return tuple(sorted(owners, key=self.regions.is_local, reverse=True))

    def allow_for_wan_ms(self, table: TableConfig, *, spans_regions: bool = False) -> float:
        """Return the time that distance may add to a coordinated request.

        `spans_regions`: the coordinator consults every region, even for a local table.
        """
        if self.regions.nodes is None:
            return 0.0
        placement, known = table.placement if spans_regions else table.serving, self.regions.rtt_ms
        names = [name for name, slot in self.view.ring.slots if count_in(placement, slot)]
        rtt_ms = max([known.get(name, 0.0) for name in names], default=0.0)
        return rtt_ms * (WAN_ROUND_TRIPS if spans_regions or table.is_global else 1)

    def owner_set(self, partition: PartitionId, n: int) -> frozenset[Peer]:
        """Return the partition's owners in a form that ignores their order."""
        cache_key = n * PARTITIONS_MAX + partition
        owners = self._owner_sets.get(cache_key)
        if owners is None:
            owners = frozenset(self.owners(partition, n))
            # Equal sets share one object, which dictionaries compare faster.
            owners = self._owner_sets[cache_key] = self._distinct_sets.setdefault(owners, owners)
        return owners

    def peer(self, node: NodeId) -> Peer | None:
        """Return a member and start connecting to it; None if its address is unknown."""
        return self._connect_peer(node) if node in self.view.addresses else None

    def list_local_peers(self) -> list[Peer]:
        """Return the nodes of the region in use; all nodes, without regions."""
        return [peer for peer in self.links.peers.values() if self.regions.is_local(peer)]

    def pick_any(self, excluded: Sequence[NodeId] = ()) -> Peer | None:
        """Return the least busy connected node of the region in use. Any can forward a request."""
        return self._pick_among(self.list_local_peers(), excluded)

    async def pick_fit(
        self, pick: Callable[[list[NodeId]], Peer | None] | None = None
    ) -> Peer | None:
        """Choose a node for a request that cannot fail over: it passes a probe first.

        `pick` returns the best node except the given ones; by default `pick_any` does.
        """
        await self.calls.wait_until_resumed()
        pick = pick or self.pick_any
        tried: list[NodeId] = []
        fit: asyncio.Future[Peer] = asyncio.get_running_loop().create_future()

        def offer(peer: Peer, is_fit: bool) -> None:
            if is_fit and not fit.done():
                fit.set_result(peer)

        while len(tried) < FIT_CANDIDATES and (peer := pick(tried)) is not None:
            if self.calls.now_ms() < peer.fit_until_ms:
                return peer
            tried.append(peer.node)
            self.slow_nodes.check(peer, offer)
            await asyncio.wait([fit], timeout=(FIT_WAIT_MS + peer.rtt_ms) / 1000)
            if fit.done():
                return fit.result()
            self.slow_nodes.watch(peer)
        return pick([])

    def pick_for(self, table: TableConfig, excluded: Sequence[NodeId] = ()) -> Peer | None:
        """Like `pick_any`, among the nodes that use the same owners of a table as this client."""
        if self.regions.lost and isinstance(table, RegionalTable):
            for region in self.view.ring.regions:
                if region.slot == table.seen_from:
                    return self._pick_among(self.list_peers(region.name), excluded)
        return self.pick_any(excluded)

    def list_peers(self, name: str) -> list[Peer]:
        """Return the nodes of a region to which this client connects."""
        nodes = [
            node for each in self.view.ring.regions if each.name == name for node in each.members
        ]
        return [self.links.peers[node] for node in nodes if node in self.links.peers]

    def reroute(self) -> None:
        """Apply a change of `regions` to new requests, and to the next attempts of others."""
        self.regions.moves += 1
        self.view = self.regions.follow(self.view)
        self.calls.unaffected_reads.clear()
        self.generation += 1
        self._connect_members()
        self.calls.retry_parked()

    def may_fail_over(self) -> bool:
        """Return whether no local node is linked but another region is; if so, probe at once."""
        regions, ring = self.regions, self.view.ring
        if regions.nodes is None or self.pick_any() is not None:
            return False
        regions.needs_probe.set()
        ranked = regions.rank(self.view)
        usable = {node for each in ring.regions if each.name in ranked for node in each.members}
        return any(
            peer.link is not None for peer in self.links.peers.values() if peer.node in usable
        )

    def set_round_trip(self, region: Region, rtt_ms: float) -> None:
        """Record the distance to a region."""
        self.regions.rtt_ms[region.name] = rtt_ms
        self.calls.distance_ms = WAN_ROUND_TRIPS * max(self.regions.rtt_ms.values())
        for node in region.members:
            if (peer := self.links.peers.get(node)) is not None:
                peer.set_round_trip(rtt_ms)

    def _put_proposer_first(self, owners: tuple[Peer, ...], table: TableConfig) -> tuple[Peer, ...]:
        """Order a strong item's owners: its proposer, then local ones, which can find another."""
        rings = self.view.rings
        ranked = sorted(owners, key=lambda peer: rank_by_home(rings, table, peer.node))
        first = [peer for peer in ranked if peer.link is not None][:1]
        others = [peer for peer in ranked if peer not in first]
        return (*first, *sorted(others, key=self.regions.is_local, reverse=True))

    def _pick_among(self, peers: list[Peer], excluded: Sequence[NodeId]) -> Peer | None:
        linked = [peer for peer in peers if peer.link is not None and peer.node not in excluded]
        now_ms = self.calls.now_ms()
        responsive = [peer for peer in linked if not peer.is_suspect(now_ms)]
        return min(responsive or linked, key=lambda peer: peer.in_flight, default=None)

    def explain_no_node(self, problem: str = "no node is reachable") -> Failure:
        """Return the failure of a request that found no node, with what the last dials found."""
        causes = describe_unreachable([*self.links.peers.values()])[:CAUSES_SHOWN]
        return Failure(Code.NOT_SERVING, problem, causes=causes)

    def has_embedded_store(self) -> bool:
        """Return whether the client is linked to a node that runs inside an application."""
        return self.links.open_socket is not None and self.links.has_link()

    def may_reach_any(self) -> bool:
        """Return whether a node is linked, or may be at any moment."""
        return self.links.has_link() or self.links.is_reconnecting()

    def refresh(self) -> asyncio.Task[None]:
        """Start refreshing the view, or return the refresh in progress."""
        if self._refreshing is None or self._refreshing.done():
            loop = asyncio.get_running_loop()
            self._refreshing = loop.create_task(self._refresh(), name="refresh")
        return self._refreshing

    async def learn(self, epoch: int) -> None:
        """Refresh until the view reaches `epoch` or the attempts run out."""
        self._on_epoch_announced(epoch)
        await self.refresh()

    @property
    def is_behind(self) -> bool:
        """Whether a node has announced a newer epoch than that of the view."""
        return self._announced_epoch > self.view.ring.epoch

    def adopt(self, view: View) -> None:
        """Use a view that was fetched elsewhere, if it is newer."""
        if view.ring.epoch > self.view.ring.epoch:
            self._install_view(view)

    def _on_epoch_announced(self, epoch: int) -> None:
        if type(epoch) is int and epoch > self.view.ring.epoch:
            self._announced_epoch = max(self._announced_epoch, epoch)
            self.refresh()
        elif self._is_doubtful:  # a new cluster knows no user until they are restored
            self.refresh()

    def _on_linked(self, node: NodeId, hello: Hello) -> None:
        self.links.peers[node].on_slow = self.slow_nodes.note_latency
        self.calls.unaffected_reads.clear()
        if hello.epoch >= self.view.ring.epoch:
            self._incarnations.setdefault(node, hello.incarnation)
        has_restarted = self._boots.get(node, hello.boot) != hello.boot
        self._boots[node] = hello.boot
        # Its volume may have been restored, and then even an equal epoch is another one.
        is_suspect = has_restarted or 0 < hello.epoch < self.view.ring.epoch
        if is_suspect or (hello.incarnation and self._incarnations.get(node) != hello.incarnation):
            self._is_doubtful, self._new_disks = True, self._new_disks + 1
            self.refresh()
        if hello.epoch > self.view.ring.epoch:  # the region in use may be evicted, and not know
            self._on_epoch_announced(hello.epoch)

    def recheck_ring(self) -> None:
        """Refresh the view after a replica's rejection, with a rate limit."""
        now_ms = self.calls.now_ms()
        if now_ms - self._suspected_ms > REFRESH_PAUSE_MS:
            self._suspected_ms = now_ms
            self.refresh()

    def recheck_clock(self) -> None:
        """Resample the nodes' clocks after a timestamp was rejected, with a rate limit."""
        if self._comparing is None or self._comparing.done():
            loop = asyncio.get_running_loop()
            self._comparing = loop.create_task(self._compare_clocks(), name="compare clocks")

    async def wait_for_clock(self, deadline_ms: float) -> None:
        """Resample the nodes' clocks after a possible pause, within half of the time left."""
        calls = self.calls
        until_ms = (calls.now_ms() + deadline_ms) / 2
        await calls.wait_until_resumed(deadline_ms - calls.now_ms())
        while self.clock.jumped_ms is not None and calls.now_ms() < until_ms:
            if calls.failure is not None or not self.may_reach_any():
                return
            self._resume_clock()
            await calls.sleep(CLOCK_POLL_MS)

    def _resume_clock(self) -> None:
        if self._resuming is None or self._resuming.done():
            loop = asyncio.get_running_loop()
            self._resuming = loop.create_task(self.sample_clocks(), name="resume clock")

    def _on_time(self, node: NodeId, time_ms: int) -> None:
        if self.clock.follow_report(node, time_ms, self.calls.now_ms()):
            self.recheck_clock()

    async def keep_fresh(self) -> None:
        """Periodically refresh the view and decay latency estimates, until cancelled."""
        while True:
            for _ in range(int(REFRESH_S)):
                await asyncio.sleep(TICK_MS / 1000)
                self.calls.pauses.check(self.calls.now_ms())
                for peer in self.links.peers.values():
                    peer.decay_latency()
                if self.clock.may_have_paused(self.calls.now_ms()):
                    self._resume_clock()
            self.refresh().add_done_callback(self._recheck_doubtful_clock)  # ticks must not wait

    def _recheck_doubtful_clock(self, refresh: asyncio.Task[None]) -> None:
        if self.clock.is_in_doubt and not refresh.cancelled():
            self.recheck_clock()

    async def close(self) -> None:
        """Stop refreshing and probing."""
        self.slow_nodes.close()
        self.links.on_time = lambda *_: None
        for task in (self._rediscovery, self._refreshing, self._comparing, self._resuming):
            if task is not None:
                task.cancel()
                await asyncio.wait([task])

    async def _compare_clocks(self) -> None:
        await self.sample_clocks()
        await asyncio.sleep(REFRESH_PAUSE_MS / 1000)

    async def sample_clocks(self) -> None:
        """Sample several nodes before updating the clock, because any one of them may be wrong."""
        calls, sent_ms, jumped_ms = self.calls, self.calls.now_ms(), self.clock.jumped_ms
        samples: list[tuple[NodeId, int, float, float, bool]] = []

        async def ask(peer: Peer) -> None:
            with suppress(DynamoError):
                response = await _fetch_cluster(calls, peer, sent_ms + REFRESH_TIMEOUT_MS)
                sample = response.wall_ms, sent_ms, calls.now_ms(), _has_confirmed_time(peer)
                samples.append((peer.node, *sample))

        linked = {node_of(p.node): p for p in self.links.peers.values() if p.link is not None}
        await asyncio.gather(*map(ask, [*linked.values()][:NODES_COMPARED]))
        self.clock.may_have_paused(calls.now_ms())
        if calls.pauses.has_paused_since(sent_ms, calls.now_ms()):
            return
        if samples and self.clock.jumped_ms == jumped_ms:  # otherwise they may predate a pause
            self.clock.jumped_ms = None
            for sample in samples:
                self.clock.learn(*sample)

    async def _refresh(self) -> None:
        """Ask one node after another, because any one of them may be stale or silent."""
        asked: list[NodeId] = []
        is_patient = False  # until a node stays silent, which may be the only sick one
        for _ in range(REFRESH_ATTEMPTS):
            new_disks, everyone = self._new_disks, [*self.links.peers.values()]
            if self.pick_any(asked) is None:
                asked.clear()
            peer = self.links.find_newer(self.view.ring.epoch)
            if peer is None or peer.node in asked or peer.is_suspect(self.calls.now_ms()):
                peer = self.pick_any(asked) or self._pick_among(everyone, ())
            if peer is not None:
                asked.append(peer.node)
                timeout_ms = REFRESH_TIMEOUT_MS if is_patient else FIRST_REFRESH_TIMEOUT_MS
                if not await self._refresh_from(peer, timeout_ms + peer.rtt_ms) and not is_patient:
                    is_patient = True
                    continue
            if self.view.ring.epoch >= self._announced_epoch and new_disks == self._new_disks:
                return
            await asyncio.sleep(STALE_VIEW_PAUSE_S)
        self._announced_epoch = 0

    async def _refresh_from(self, peer: Peer, timeout_ms: float) -> bool:
        """Return whether the node responded."""
        try:
            view = await fetch_view(self.calls, self.clock, peer, timeout_ms)
        except DynamoError:
            self.slow_nodes.watch(peer)
            return False
        finally:
            self.calls.retry_parked()
        if view.ring.epoch >= self.view.ring.epoch:
            self._install_view(view)
        elif (earlier := await self._fetch_earlier_view()) is not None:
            self._announced_epoch = 0
            self._install_view(earlier, is_new_cluster=True)
        elif peer.node not in self.view.rings.members and peer.node in self.links.peers:
            self.links.drop([peer.node])  # a seed that has left the cluster
        else:
            self.slow_nodes.watch(peer)
        return True

    async def _fetch_earlier_view(self) -> View | None:
        """Return the view of a cluster that was founded again, or whose volumes were restored.

        Every linked node must be behind. They must be most of the members that this client dials,
        or all be on disks that it has not seen. One must have a vote, which rules out nodes that
        merely lost their disks and have yet to catch up.
        """
        hellos = self.links.collect_hellos()
        members = [self.links.peers.get(node) for node in self.view.rings.members]
        is_most = 2 * sum(each in hellos for each in members) > len([*filter(None, members)])
        are_new = all(self._incarnations.get(at.node) != hellos[at].incarnation for at in hellos)
        if not ((is_most or are_new) and any(hello.votes for hello in hellos.values())):
            return None
        views: list[View] = []
        for peer in hellos:
            with suppress(DynamoError):
                views.append(await fetch_view(self.calls, self.clock, peer, REFRESH_TIMEOUT_MS))
        epochs = [view.ring.epoch for view in views]
        if len(views) < len(hellos) or max(epochs) >= self.view.ring.epoch:
            return None
        return views[epochs.index(max(epochs))]

    def _install_view(self, view: View, *, is_new_cluster: bool = False) -> None:
        before = self.view
        is_rewound = view.rewinds.latest_ms not in (0, before.rewinds.latest_ms)
        if is_rewound or not view.restored <= before.restored:
            self.restored.set()
            self.restored = asyncio.Event()
        is_new_cluster |= is_rewound and view.rewinds.needs_resets
        self.view = self.regions.follow(self._history.link(view, is_new_cluster=is_new_cluster))
        self.calls.unaffected_reads.clear()
        if is_rewound or (before.ring.epoch, before.region) != (view.ring.epoch, self.view.region):
            self.generation += 1
        self._is_doubtful = False
        hellos = self.links.collect_hellos()
        for peer, hello in hellos.items():
            self._incarnations[peer.node] = hello.incarnation
        self._owners.clear()
        self._owner_sets.clear()
        self._distinct_sets.clear()
        members = {node for node in view.rings.members if node in view.addresses}
        # A seed with a newer epoch may be the only way to the current members.
        members |= {peer.node for peer, hello in hellos.items() if hello.epoch > view.ring.epoch}
        self.links.announce_epoch(view.ring.epoch)
        self.links.drop(node for node in list(self.links.peers) if node not in members)
        self._connect_members()
        if view.ring.regions:
            self.on_regions()

    def _connect_members(self) -> None:
        view, local = self.view, self.regions.nodes or frozenset()
        members = {node for node in view.rings.members if node in view.addresses}
        for node in sorted(members):
            is_eager = len(local if node in local else members) <= EAGER_MAX
            if is_eager or node in self.links.peers:
                self.links.keep(node, view.addresses[node])

    def _connect_peer(self, node: NodeId) -> Peer:
        peer = self.links.peers.get(node)
        if peer is not None and self.links.is_kept(node):
            return peer
        peer = self.links.keep(node, self.view.addresses[node])
        region = self.view.ring.region_of(node)
        if region is not None:
            peer.set_round_trip(self.regions.rtt_ms.get(region.name, 0.0))
        return peer


async def fetch_view(calls: Calls, clock: ClusterClock, peer: Peer, timeout_ms: float) -> View:
    """Fetch a node's cluster view and sample its clock. Raises DynamoError."""
    sent_ms = calls.now_ms()
    response = await _fetch_cluster(calls, peer, sent_ms + timeout_ms)
    if not calls.pauses.has_paused_since(sent_ms, calls.now_ms()):
        clock.learn(peer.node, response.wall_ms, sent_ms, calls.now_ms(), _has_confirmed_time(peer))
    view = parse_view(response)
    region = view.ring.region_of(peer.node)
    return view if region is None else view._replace(region=region.name)


def _fetch_cluster(calls: Calls, peer: Peer, deadline_ms: float) -> Awaitable[ClusterResponse]:
    call = DirectCall(calls, peer, CLUSTER_REQUEST, CLUSTER_RESPONSE, deadline_ms)
    return call.fetch(may_hold=False)


def _has_confirmed_time(peer: Peer) -> bool:
    hello = None if peer.link is None else peer.link.their_hello
    return hello is not None and hello.time_ms > 0


def pick_available(
    peers: Sequence[Peer],
    tried: Sequence[NodeId],
    now_ms: float,
    *,
    to_write: bool,
    partition: PartitionId | None = None,
) -> Peer | None:
    """Return the first untried peer with a link and a free slot, or None.

    Ejected peers come after the others, then silent ones, and if `to_write` is set, peers that
    reject writes last. A write passes its `partition` to follow the client's turn in a queue.
    """
    ejected = silent = rejecting = None
    for peer in peers:
        if peer.link is not None and peer.in_flight < IN_FLIGHT_MAX and peer.node not in tried:
            if peer.refusal_ms and to_write and peer.rejects_writes(now_ms):
                rejecting = rejecting or peer
            elif peer.waiting_since_ms and peer.is_silent(now_ms):
                silent = silent or peer
            elif peer.is_ejected and not peer.has_turn(partition, now_ms):
                ejected = ejected or peer
            else:
                return peer
    return ejected or silent or rejecting


def describe_unreachable(peers: Sequence[Peer]) -> tuple[tuple[str, str], ...]:
    """Return (node, reason) for each peer without a link."""
    return tuple(
        (peer.node, f"unreachable: {peer.reason or 'no link yet'}")
        for peer in peers
        if peer.link is None
    )
