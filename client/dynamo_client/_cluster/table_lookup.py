"""Makes a table usable by every client as soon as `create_table` returns.

The creator waits until the nodes have the new epoch; by then they have announced it to their
clients. A client that misses a name fetches the table list before it raises UnknownTable.

See design/clients.md#processes-and-event-loops.
"""

import asyncio
import selectors
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from dynamo.errors import Code, DynamoError, Failure
from dynamo.model.majorities import is_majority
from dynamo.model.workers import one_per_node
from dynamo.toolkit.process import real_time as time
from dynamo.util.addresses import split_address
from dynamo.wire import Link
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.clock import ClusterClock
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.discovery import fetch_first_view
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import STALE_VIEW_PAUSE_S, Router, fetch_view
from dynamo_client._cluster.seeds import Seed
from dynamo_client._cluster.view import View

LOOKUP_TIMEOUT_MS = 500
"""How long to wait for a node. Raising it lets a hung node delay the caller longer; lowering it
makes UnknownTable more likely just after a table is created on a slow cluster."""
MAJORITY_PAUSE_S = 0.1
"""The pause between attempts to reach a majority. Raising it delays a call after an outage."""
STALL_SHARE, STALL_BURST_MS = 0.1, 250.0
"""Blocking lookups that find nothing new may take this share of the time, and this long in a burst.
Raising them lets wrong table names stall a busy event loop more; lowering them lets such names use
up the lookup of a new table."""


class TableLookup:
    """Fetches the table list of one connection on demand."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._loop = asyncio.get_running_loop()
        self._repaid_ms = 0.0
        """When the fruitless lookups so far will have taken only their share of the time."""

    async def wait_for_propagation(self) -> None:
        """Wait until the responsive nodes have this client's epoch, or the timeout passes."""
        epoch = self._router.view.ring.epoch
        if len(self._router.view.rings.members) == 1 and not self._router.is_behind:
            return  # the view came from that member

        async def poll(peer: Peer) -> None:
            while (view := await self._fetch(peer)) is not None and view.ring.epoch < epoch:
                await asyncio.sleep(STALE_VIEW_PAUSE_S)

        with suppress(TimeoutError):
            async with asyncio.timeout(LOOKUP_TIMEOUT_MS / 1000):
                await asyncio.gather(*map(poll, self._responsive_links()))

    async def refresh(self) -> bool:
        """Adopt the newest view that any responsive node has; return whether a majority replied."""
        links = self._router.links
        await self._router.calls.wait_until_resumed()
        if links.is_shared:  # A takeover may interrupt the first attempt.
            if await self._ask([*links.peers.values()]):
                return True
            await links.wait_for_takeover()
            return await self._ask([*links.peers.values()])
        return await self._ask([*self._responsive_links()])

    async def refresh_through_relays(self) -> bool:
        """Like `refresh`, but also ask the members that only other nodes can reach."""
        router = self._router
        members = filter(None, map(router.peer, router.view.rings.members))
        reached = await asyncio.gather(
            *(router.relays.reach(peer, LOOKUP_TIMEOUT_MS) for peer in members)
        )
        return await self._ask([peer for peer in reached if peer.link is not None])

    async def refresh_from_majority(self, timeout_ms: float) -> None:
        """Refresh until a majority has replied. Raises Unavailable after the timeout."""
        calls = self._router.calls
        deadline_ms = calls.now_ms() + timeout_ms
        while not (await self.refresh() or await self.refresh_through_relays()):
            if calls.now_ms() >= deadline_ms:
                problem = "no majority of the nodes has listed its tables; check that they are up"
                raise Failure(Code.NOT_SERVING, problem).error()
            await asyncio.sleep(MAJORITY_PAUSE_S)
            calls.require_usable()

    @property
    def is_on_loop(self) -> bool:
        return asyncio._get_running_loop() is self._loop

    def refresh_if_stale(self) -> bool:
        """Refresh without `await`, if a new epoch is announced or unread data may announce one.

        Return False if that was needed but not possible. It blocks the event loop, so the request
        needs its own thread and connection.
        """
        if self._loop.is_running() and not self.is_on_loop:
            return False  # another thread is using the router
        router = self._router
        links = [link for link in self._responsive_links().values() if link.address]
        started_ms = time.monotonic() * 1000  # uvloop's clock stands still while it is blocked
        addresses: list[tuple[str, int]] = []
        if router.calls.pauses.check(router.calls.now_ms()) and router.links.embedded is None:
            # The announcement may have been lost with the links.
            routes = [peer.route or peer.address for peer in router.list_local_peers()]
            addresses = [route for route in routes if route is not None]
        elif not router.is_behind:
            if not (links := _find_readable(links)):
                return True
            if (self._repaid_ms - started_ms) * STALL_SHARE > STALL_BURST_MS:
                return False
        if not (addresses := addresses or [split_address(link.address) for link in links]):
            return False
        seeds = tuple(Seed(*address) for address in addresses)
        before, is_current = router.view, False
        # RuntimeError: no thread could be started.
        with suppress(DynamoError, OSError, RuntimeError), ThreadPoolExecutor(1) as pool:
            fetched = pool.submit(lambda: asyncio.run(_fetch_once(seeds, router.links)))
            router.adopt(fetched.result())
            is_current = not router.is_behind
        if router.view is before:
            took_ms = time.monotonic() * 1000 - started_ms
            self._repaid_ms = max(self._repaid_ms, started_ms) + took_ms / STALL_SHARE
        return is_current

    def _responsive_links(self) -> dict[Peer, Link]:
        now_ms, peers = self._router.calls.now_ms(), self._router.links.peers.values()
        return {
            peer: peer.link
            for peer in peers
            if peer.link is not None and not peer.is_suspect(now_ms)
        }

    async def _ask(self, peers: list[Peer]) -> bool:
        views = await asyncio.gather(*map(self._fetch, peers))
        replied = {peer.node for peer, view in zip(peers, views, strict=True) if view is not None}
        rings = self._router.view.rings
        groups = [each.members for each in rings.ring.regions] or [rings.members]
        return is_majority([one_per_node(members) for members in groups], replied)

    async def _fetch(self, peer: Peer) -> View | None:
        router = self._router
        try:
            view = await fetch_view(router.calls, router.clock, peer, LOOKUP_TIMEOUT_MS)
        except DynamoError:
            return None
        router.adopt(view)
        return view


def _find_readable(links: list[Link]) -> list[Link]:
    with selectors.DefaultSelector() as selector:
        for link in links:
            if link.fileno() >= 0:
                selector.register(link.fileno(), selectors.EVENT_READ, link)
        return [key.data for key, _ in selector.select(0)]


async def _fetch_once(seeds: tuple[Seed, ...], like: ConnectionPool) -> View:
    calls = Calls()
    async with ConnectionPool(
        calls,
        like.cluster,
        LOOKUP_TIMEOUT_MS,
        like.credentials,
        like.access_key,
        embedded=like.embedded,
    ) as links:
        return await fetch_first_view(seeds, links, calls, ClusterClock(), LOOKUP_TIMEOUT_MS)
