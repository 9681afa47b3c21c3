"""When a read-modify-write waits for a turn, and what it does after a conflict.

    no recent conflict ─▶ attempt ─▶ conflict ─▶ wait for a turn ─▶ attempt ─▶ leave
    a recent conflict or wait ──────────────────────▲

Invariant: callers make the same conditional writes with a turn as without one. If the node has no
queue or does not answer, they retry with jittered backoff.

A client that always wins meets no conflict, and could starve the queue. One that uses an item
continuously therefore takes a turn at intervals, to learn whether others are waiting.

See design/strong-tables.md#contention.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from math import inf
from typing import NamedTuple, TypeAlias

from dynamo.messages.turns import GRANTED_AFTER_WAIT, HEARTBEAT_MS
from dynamo.operations.backoff import Backoff
from dynamo.ring import partition_of, token_of
from dynamo_client._cluster.calls import OPEN_MAX
from dynamo_client._cluster.connections import JITTER
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router, pick_available
from dynamo_client._requests.contention.turn_call import TurnCall
from dynamo_client.errors import Closed

TURN_MS, TURN_REQUESTS = 100.0, 4
SLOW_ATTEMPT_MS_MAX = 300.0
"""A turn lasts at most TURN_MS, plus the usual time of TURN_REQUESTS or, up to this limit, twice
the client's previous attempt. Raising them lets a stopped client delay the others for longer;
lowering them makes slow functions and slow nodes cause conflicts."""
CONTENDED_MS = 1000.0
"""How long after a conflict or a wait an item's calls queue before their first attempt. Raising it
adds a round trip to more uncontended calls; lowering it causes more conflicts."""
STREAK_MS, STREAK_GAP_MS = 100.0, 50.0
"""A client takes a turn after using an item for so long without such a gap. Raising the first
delays waiting clients; lowering it slows a lone one."""
STREAK_ROUND_TRIPS = 10
"""Added to STREAK_MS in a cluster with regions."""
RESERVE_SHARE = 0.125
"""The end of its timeout, in which a call stops waiting and tries out of turn."""
UNWATCHED_SHARE = 0.4
"""A call sends no heartbeat for as long as the previous one has waited, up to this share of its
time. Raising it leaves less time after a node hangs; lowering it costs a long queue more messages.
"""
RECENT_ITEMS_MAX = 1024
PAUSE_MS_MIN, PAUSE_MS_MAX = 2.0, 64.0
"""Bounds of the backoff after a conflict that no queue has prevented."""

ItemName: TypeAlias = tuple[str, bytes, bytes]
"""A strong table's name, a key and a sort key."""


class _Usage(NamedTuple):
    streak_began_ms: float = -inf
    ended_ms: float = -inf
    contended_until_ms: float = -inf
    attempt_ms: float = 0.0
    waited_ms: float = 0.0


_UNUSED = _Usage()


class ContentionHistory:
    """How one connection's latest read-modify-writes have ended, by item."""

    def __init__(self, router: Router) -> None:
        self.router = router
        self._recent: OrderedDict[ItemName, _Usage] = OrderedDict()

    def should_queue(self, item: ItemName) -> bool:
        """Return whether a call should wait for a turn before its first attempt."""
        if (usage := self._recent.get(item)) is None:
            return False
        calls = self.router.calls
        now_ms = calls.now_ms()
        return self.is_contended(item) or (
            now_ms - usage.ended_ms < STREAK_GAP_MS
            and now_ms - usage.streak_began_ms > STREAK_MS + STREAK_ROUND_TRIPS * calls.distance_ms
        )

    def is_contended(self, item: ItemName) -> bool:
        """Return whether a call has recently met another client at the item."""
        return self.router.calls.now_ms() < self._recent.get(item, _UNUSED).contended_until_ms

    def get_attempt_ms(self, item: ItemName) -> float:
        """Return how long the item's latest attempt took, or 0."""
        return self._recent.get(item, _UNUSED).attempt_ms

    def get_waited_ms(self, item: ItemName) -> float:
        """Return how long the item's latest call waited before its last attempt, or 0."""
        return self._recent.get(item, _UNUSED).waited_ms

    def record(
        self,
        item: ItemName,
        began_ms: float,
        *,
        has_queued: bool,
        is_contended: bool,
        waited_ms: float = 0.0,
    ) -> None:
        """Note that a call ends now. Its last attempt started at `began_ms`."""
        now_ms = self.router.calls.now_ms()
        streak_began_ms, ended_ms, until_ms, _, _ = self._recent.pop(item, _UNUSED)
        if has_queued or began_ms - ended_ms >= STREAK_GAP_MS:
            streak_began_ms = began_ms
        until_ms = now_ms + CONTENDED_MS if is_contended else until_ms
        self._recent[item] = _Usage(streak_began_ms, now_ms, until_ms, now_ms - began_ms, waited_ms)
        if len(self._recent) > RECENT_ITEMS_MAX:
            self._recent.popitem(last=False)


class Contender:
    """One call's attempts at an item. It must end with `finish`."""

    def __init__(self, history: ContentionHistory, item: ItemName, began_ms: float = 0.0) -> None:
        """`began_ms` is when the first attempt started, if that was earlier."""
        self.item, self._history, self._calls = item, history, history.router.calls
        self.should_queue = history.should_queue(item)
        self.has_waited = False
        """Whether the latest turn followed another client's."""
        self._began_ms, self._turn_ends_ms = began_ms or self._calls.now_ms(), -inf
        self._attempt_began_ms, self._attempt_ms = self._began_ms, history.get_attempt_ms(item)
        self._call: TurnCall | None = None
        self._has_queued = self._is_contended = False
        self._backoff = Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)

    @property
    def has_turn(self) -> bool:
        return self._calls.now_ms() < self._turn_ends_ms

    async def wait_for_turn(self, wait_ms: float) -> bool:
        """Join the end of the queue, and return whether a turn began within `wait_ms`."""
        self._leave()
        self._has_queued, calls = True, self._calls
        self._call = call = self._build_call(wait_ms)
        state = None if call is None else await calls.run(call, calls.now_ms(), ahead=True)
        self.has_waited, self._attempt_began_ms = state == GRANTED_AFTER_WAIT, calls.now_ms()
        if call is None or type(state) is not int:
            self._leave()
            return False
        self._is_contended |= self.has_waited
        self._turn_ends_ms = calls.now_ms() + call.hold_ms
        return True

    async def queue(self, deadline_ms: float) -> bool:
        """Like `wait_for_turn`, but leave time for an attempt before the deadline."""
        reserve_ms = RESERVE_SHARE * (deadline_ms - self._began_ms)
        if await self.wait_for_turn(deadline_ms - reserve_ms - self._calls.now_ms()):
            return True
        if deadline_ms - self._calls.now_ms() <= reserve_ms:
            # Rapid attempts out of turn would slow down a queue that is already too long.
            self._backoff.pause_ms = min(PAUSE_MS_MAX, reserve_ms / 2)
        return False

    async def wait_after_conflict(self, deadline_ms: float) -> bool:
        """Wait for the next attempt; return False if too little time is left for one."""
        self.note_conflict()
        if not self.has_turn and await self.queue(deadline_ms):
            return True
        if deadline_ms - self._calls.now_ms() <= self._backoff.pause_ms:
            return False
        await asyncio.sleep(self._backoff.draw_s(JITTER, share_min=0))
        return True

    def note_conflict(self) -> None:
        """Record that an attempt has just lost to another client."""
        now_ms, self._is_contended = self._calls.now_ms(), True
        self._attempt_ms, self._attempt_began_ms = now_ms - self._attempt_began_ms, now_ms

    def extend_turn(self, pause_ms: float) -> None:
        """Keep the turn during a pause, and for one attempt after it."""
        if self._call is not None:
            hold_ms = int(pause_ms) + self._call.hold_ms
            self._turn_ends_ms = self._calls.now_ms() + hold_ms
            self._call.limit_turn(hold_ms)

    def finish(self) -> None:
        """Pass the turn on, or give up the place in the queue."""
        self._leave()
        self._history.record(
            self.item,
            self._attempt_began_ms,
            has_queued=self._has_queued,
            is_contended=self._is_contended,
            waited_ms=self._attempt_began_ms - self._began_ms,
        )

    def _leave(self) -> None:
        call, self._call, self._turn_ends_ms = self._call, None, -inf
        if call is not None and self._is_connection_usable():
            call.limit_turn(0)

    def _is_connection_usable(self) -> bool:
        """The caller's function may have closed the connection, or forked."""
        try:
            self._calls.require_usable()
        except Closed:
            return False
        return True

    def _build_call(self, wait_ms: float) -> TurnCall | None:
        """Address the node that coordinates the item's writes."""
        router, now_ms = self._history.router, self._calls.now_ms()
        name, key, sort_key = self.item
        table = router.view.by_name.get(name)
        if wait_ms <= 0 or table is None or not self._is_connection_usable():
            return None
        if len(self._calls.long_polls) >= OPEN_MAX // 2:  # the attempts need slots too
            return None
        partition = partition_of(token_of(table.id, key), router.view.ring.partitions)
        owners, peer = router.coordinators(table, partition), None
        if self._is_contended or self._history.is_contended(self.item):
            peer = _choose_common_node(router, owners, now_ms)
        peer = peer or pick_available(owners, (), now_ms, to_write=True)
        if peer is None or peer.link is None:
            return None
        usual_ms = TURN_REQUESTS * self._calls.median_ms + router.allow_for_wan_ms(table)
        hold_ms = TURN_MS + max(usual_ms, min(2 * self._attempt_ms, SLOW_ATTEMPT_MS_MAX))
        item = table.id, key, sort_key
        waited_ms = self._history.get_waited_ms(self.item)
        return TurnCall(
            router,
            peer,
            item,
            partition=partition,
            hold_ms=int(hold_ms),
            deadline_ms=now_ms + wait_ms,
            expected_ms=min(waited_ms, UNWATCHED_SHARE * wait_ms, HEARTBEAT_MS),
        )


def _choose_common_node(router: Router, owners: Sequence[Peer], now_ms: float) -> Peer | None:
    """All contenders must choose the same node, although their burst makes some of them eject it.

    Otherwise the item would have two queues, and two proposers that reject each other's rounds.
    """
    for peer in owners:
        is_sick = peer.is_silent(now_ms) or router.slow_nodes.has_lasting_fault(peer)
        if peer.link is not None and not (is_sick or peer.rejects_writes(now_ms)):
            return peer
    return None
