"""Find out which regions are away, and wait for the watermarks between the others."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from dynamo.errors import Unavailable
from dynamo.messages.region_health import REGION_HEALTH, REGION_PROBE
from dynamo.model.types import NodeId
from dynamo.ring.ring import Region, Ring
from dynamo_client._cluster.statuses import Statuses
from dynamo_client.database import Database

WATERMARK_WAIT_S = 5.0
"""Raising it delays a backup while a region lags; lowering it reads more over the WAN."""
POLL_S = 0.1
PROBE_TIMEOUT_MS = 1000.0

Route = tuple[int, int]
"""The slots of the region that acknowledged a write, and of one that receives it."""


class Arrivals(NamedTuple):
    """The watermarks that were known some time after `since_ms`."""

    since_ms: int
    watermarks: dict[Route, int]

    def is_current(self, route: Route) -> bool:
        """Return whether all writes from before `since_ms` have arrived."""
        return self.watermarks.get(route, 0) >= self.since_ms


def find_preferred_region(db: Database) -> str:
    """Return the region that the client is taken to be in, even after a failover."""
    view = db.view()
    return next(iter(db._require_router().regions.rank(view)), view.region)


def find_own_region(db: Database) -> str:
    """Like `find_preferred_region`, but even if that region is no longer in the cluster.

    A process must not copy another region's tables because its own has been removed.
    """
    return next(iter(db._require_router().regions.listed), "") or find_preferred_region(db)


def list_away(ring: Ring, statuses: Statuses) -> list[Region]:
    """Return the regions in which no member has responded."""
    return [region for region in ring.regions if not _list_reachable(region, statuses)]


async def wait_for_arrivals(
    db: Database, statuses: Statuses, routes: Collection[Route]
) -> Arrivals:
    """Wait a bounded time for the writes from before `statuses`, unless their region is away."""
    router, ring, loop = db._require_router(), db.ring(), asyncio.get_running_loop()
    clocks_ms = [
        lag.watermark_ms + lag.lag_ms for node in statuses.values() for lag in node.regions.values()
    ]
    arrivals = Arrivals(max(clocks_ms, default=router.clock.wall_ms(router.calls.now_ms())), {})
    away = {region.slot for region in list_away(ring, statuses)}
    awaited = [route for route in routes if away.isdisjoint(route)]

    def record(origin: int, slot: int, watermark_ms: int) -> None:
        known_ms = arrivals.watermarks.get((origin, slot), 0)
        arrivals.watermarks[origin, slot] = max(known_ms, watermark_ms)

    async def probe(node: NodeId, slot: int) -> None:
        with suppress(Unavailable):
            health = await db.ask(node, REGION_PROBE, REGION_HEALTH, timeout_ms=PROBE_TIMEOUT_MS)
            for origin, watermark_ms in enumerate(health.watermarks):
                record(origin, slot, watermark_ms)

    for region in ring.regions:
        for node in _list_reachable(region, statuses):
            for name, origin in ring.slots:
                lag = statuses[node].regions.get(name)
                record(origin, region.slot, 0 if lag is None else lag.watermark_ms)
    deadline_s = loop.time() + WATERMARK_WAIT_S
    while slots := {route[1] for route in awaited if not arrivals.is_current(route)}:
        if loop.time() >= deadline_s:
            break
        await asyncio.sleep(POLL_S)
        regions = [region for region in ring.regions if region.slot in slots]
        await asyncio.gather(
            *(
                probe(node, each.slot)
                for each in regions
                for node in _list_reachable(each, statuses)
            )
        )
    return arrivals


def _list_reachable(region: Region, statuses: Statuses) -> list[NodeId]:
    return [n for n in region.members if n in statuses and statuses[n].is_reachable]
