"""Probes the regions, and moves the client between them (design/regions.md#client-failover).

    in use ──no quorum for LOST_AFTER_MS, or no link──▶ the best region that has one
       ▲                                                        │
       └───── healthy for the hold time, and has caught up ─────┘

A region is healthy if one of its nodes says so. That verdict ignores the other regions, so a client
inside an isolated region stays there. A client also stays if no other region is healthy.

A local table that the region in use does not store moves among its own regions by the same rules.
"""

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import Iterable
from contextlib import suppress

from dynamo.errors import Code, Failure
from dynamo.messages.region_health import REGION_HEALTH, REGION_PROBE, RegionHealth
from dynamo.model.effective_tables import NO_SLOT
from dynamo.ring.ring import Region
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router

PROBE_S = 0.5
"""How often one node of the region in use is probed. Raising it delays a failover."""
PROBE_S_MIN = 0.05
"""The pause between probes that a waiting request has asked for."""
PROBE_TIMEOUT_MS = 500.0
"""Added to the region's round trip."""
PROBED_MAX = 8
"""Further nodes that are asked at once if the first reports no quorum."""
LOST_AFTER_MS = 2000.0
"""Raising it: requests fail for longer; lowering it: a brief pause moves clients to the WAN."""
HOLD_MS_MIN, HOLD_MS_MAX = 10_000.0, 300_000.0
"""How long a better region must stay healthy before the client returns. The time doubles whenever
a region fails within HOLD_MS_MAX of a return."""
CATCH_UP_MS_MAX = 60_000.0
"""How much longer a return waits for the writes that the region has missed."""
SURVEY_S = 30.0
"""How often the round trip to every region is measured."""
RTT_SAMPLES = 4
NEARBY_MS = 5.0
"""A shorter round trip needs no allowance in timeouts."""

log = logging.getLogger("dynamo_client")


class RegionMonitor:
    """Runs only while the cluster has regions."""

    def __init__(self, router: Router) -> None:
        self._router, self._regions, self._calls = router, router.regions, router.calls
        self._tasks: list[asyncio.Task[None]] = []
        self._samples: defaultdict[int, deque[float]] = defaultdict(
            lambda: deque(maxlen=RTT_SAMPLES)
        )
        self._failing_since_ms: dict[str, float] = {}
        self._healthy_since_ms: dict[str, float] = {}
        self._hold_ms = HOLD_MS_MIN
        self._returned_ms: float | None = None

    async def choose_region(self) -> None:
        """Take the best healthy region, without a hold time. Call it only before `start`."""
        if not (ranked := self._regions.rank(self._router.view)):
            return
        if self._regions.current != ranked[0]:
            self._regions.current = ranked[0]
            self._router.reroute()
        self._spawn_survey()
        if len(ranked) > 1:
            await self._check(is_first=True)

    def start(self) -> None:
        """Start probing, now or when the cluster gains regions."""
        self._router.on_regions = self._start
        if self._regions.current:
            self._start()

    async def close(self) -> None:
        self._router.on_regions = lambda: None
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _start(self) -> None:
        self._router.on_regions = lambda: None
        self._spawn_survey()
        self._tasks.append(asyncio.create_task(self._monitor(), name="region monitor"))

    def _spawn_survey(self) -> None:
        if not self._tasks:
            self._tasks.append(asyncio.create_task(self._survey(), name="region survey"))

    async def _survey(self) -> None:
        while True:
            names = [region.name for region in self._router.view.ring.regions]
            await self._probe_all(names)
            is_complete = self._regions.rtt_ms.keys() >= set(names)
            await asyncio.sleep(SURVEY_S if is_complete else SURVEY_S / 10)

    async def _monitor(self) -> None:
        wanted = self._regions.needs_probe
        while True:
            await asyncio.sleep(PROBE_S_MIN)
            with suppress(TimeoutError):
                async with asyncio.timeout(PROBE_S - PROBE_S_MIN):
                    await wanted.wait()
            wanted.clear()
            await self._calls.wait_until_resumed(LOST_AFTER_MS)
            await self._check()

    async def _check(self, *, is_first: bool = False) -> None:
        """Probe the regions in use and the better ones, and act on the result."""
        regions, view, began_ms = self._regions, self._router.view, self._calls.now_ms()
        current, ranked = regions.current, regions.rank(view)
        if current not in ranked:
            return
        better, homes = ranked[: ranked.index(current)], regions.list_remote_homes(view)
        awaited = [name for name, slot in view.ring.slots if slot in regions.awaited]
        regions.awaited.clear()
        watched = [current, *better, *homes]
        healthy = await self._probe_all([*watched, *awaited])
        failing, now_ms = self._failing_since_ms, self._calls.now_ms()
        since_ms = min(failing.values(), default=began_ms)
        if not is_first and self._calls.pauses.has_paused_since(since_ms, now_ms):
            failing.clear()  # the client was absent, which says nothing about the regions
            return
        down = {
            name
            for name in watched
            if name not in healthy
            and (
                is_first
                or not any(peer.link for peer in self._router.list_peers(name))
                or now_ms - failing.get(name, now_ms) >= LOST_AFTER_MS
            )
        }
        self._failing_since_ms = {
            name: failing.get(name, began_ms) for name in watched if name not in healthy
        }
        self._healthy_since_ms = {
            name: self._healthy_since_ms.get(name, now_ms) for name in watched if name in healthy
        }
        self._replace_homes(homes, down)
        if current in down:
            await self._fail_over([name for name in ranked if name != current])
        elif name := next((each for each in better if self._is_stable(each, [current])), ""):
            log.warning("region %s has recovered; using it again", name)
            self._returned_ms, regions.current = now_ms, name
            self._router.reroute()  # Requests in flight finish where they are.

    async def _fail_over(self, candidates: list[str]) -> None:
        for name in candidates:
            if await self._probe(name):
                break
        else:
            return
        lost, now_ms = self._regions.current, self._calls.now_ms()
        is_flapping = self._returned_ms is not None and now_ms - self._returned_ms < HOLD_MS_MAX
        self._hold_ms = min(2 * self._hold_ms, HOLD_MS_MAX) if is_flapping else HOLD_MS_MIN
        log.warning("region %s has no quorum; using region %s", lost, name)
        self._regions.current = name
        self._regions.lost.discard(name)
        if lost in self._regions.list_remote_homes(self._router.view):
            self._regions.lost.add(lost)
        self._router.reroute()
        self._disconnect(lost)

    def _replace_homes(self, homes: list[str], down: set[str]) -> None:
        """Move the tables that are stored elsewhere to their next region, or back."""
        before, others = self._regions.lost, [name for name, _ in self._router.view.ring.slots]
        lost = {
            name
            for name in homes
            if name in down or (name in before and not self._is_stable(name, others))
        }
        if lost != before:
            self._regions.lost = lost
            self._router.reroute()
        for name in sorted(lost - before):
            log.warning("region %s has no quorum; using the other regions of its tables", name)
            self._disconnect(name)

    def _disconnect(self, name: str) -> None:
        """Make the requests in flight follow their rules for a lost connection."""
        for peer in self._router.list_peers(name):
            if peer.link is not None:
                peer.link.abort(f"region {name} has no quorum")

    def _is_stable(self, name: str, origins: list[str]) -> bool:
        """Return whether a region has stayed healthy, and has caught up with one of `origins`."""
        slots, now_ms = dict(self._router.view.ring.slots), self._calls.now_ms()
        waited_ms = now_ms - self._healthy_since_ms.get(name, now_ms) - self._hold_ms
        if waited_ms < 0 or name not in slots:
            return False
        marks = dict(enumerate(self._regions.watermarks.get(slots[name], ())))
        latest_ms = max(marks.get(slots.get(origin, NO_SLOT), 0) for origin in origins)
        is_recent = latest_ms >= self._router.clock.wall_ms(now_ms) - HOLD_MS_MIN / 2
        return is_recent or waited_ms >= CATCH_UP_MS_MAX

    async def _probe_all(self, names: Iterable[str]) -> set[str]:
        """Return the healthy ones among these regions."""
        distinct = list(dict.fromkeys(names))
        verdicts = await asyncio.gather(*map(self._probe, distinct))
        return {name for name, is_healthy in zip(distinct, verdicts, strict=True) if is_healthy}

    async def _probe(self, name: str) -> bool:
        """Return whether a region is healthy. One node is asked, and others only if it fails."""
        router, now_ms = self._router, self._calls.now_ms()
        region = next((each for each in router.view.ring.regions if each.name == name), None)
        if region is None:
            return False
        known = router.list_peers(name)
        responsive = [peer for peer in known if peer.link and not peer.is_silent(now_ms)]
        first = min(responsive, key=lambda peer: peer.score, default=None)
        if first is not None and await self._ask(region, first):
            return True
        nodes = [node for node in region.members if first is None or node != first.node]
        linked = {peer.node for peer in responsive}
        nodes.sort(key=lambda node: node not in linked)
        peers = filter(None, map(router.peer, nodes[:PROBED_MAX]))
        asking = [asyncio.create_task(self._ask(region, peer)) for peer in peers]
        try:
            for verdict in asyncio.as_completed(asking):
                if await verdict:
                    return True
            return False
        finally:
            for task in asking:
                task.cancel()

    async def _ask(self, region: Region, peer: Peer) -> bool:
        router, calls = self._router, self._calls
        timeout_ms = PROBE_TIMEOUT_MS + self._regions.rtt_ms.get(region.name, 0.0)
        if peer.link is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(2 * timeout_ms / 1000):
                    await router.links.wait_for_dial(peer)
        sent_ms, epoch = calls.now_ms(), router.view.ring.epoch
        call = DirectCall(calls, peer, REGION_PROBE, REGION_HEALTH, sent_ms + timeout_ms)
        health = await calls.run(call, sent_ms, ahead=True)
        if isinstance(health, Failure):
            # Load is no reason to move: it would follow the client to the next region.
            is_busy = not 0 < peer.waiting_since_ms <= sent_ms
            is_late = health.code is Code.DEADLINE_EXCEEDED
            return (is_late and is_busy) or health.code is Code.RATE_LIMITED
        assert isinstance(health, RegionHealth), "expected a RegionHealth"
        samples = self._samples[region.slot]
        samples.append(calls.now_ms() - sent_ms)
        router.set_round_trip(region, min(samples) if min(samples) >= NEARBY_MS else 0.0)
        self._regions.watermarks[region.slot] = health.watermarks
        # A node that has missed an epoch refuses this client's requests.
        return health.has_quorum and health.epoch >= epoch
