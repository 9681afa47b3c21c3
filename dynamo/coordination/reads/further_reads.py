"""When a get asks more than R replicas: one of them is slow, or is catching up (`freshness`)."""

from typing import Final

from dynamo.component import Decision
from dynamo.coordination.peers import SUSPECT_AFTER_MS
from dynamo.coordination.reads.freshness import WAIT_SHARE
from dynamo.coordination.reads.pending_get import PendingGet
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.non_owner import HintStore
from dynamo.util.timers import TimerWheel

ROUND_TRIPS_BEFORE_HEDGE: Final = 1.25
"""Added to the hedge delay for another region. Lowering it hedges on the link's jitter."""


def hedge(
    state: CoordinatorState,
    hints: HintStore,
    get: PendingGet,
    timers: TimerWheel[int],
    now_ms: float,
) -> list[Decision]:
    """Read from one more replica, if the budget allows or a pending one is suspect.

    An overdue candidate would be no faster, so it is used only to replace a suspect.
    """
    peers, pending = state.peers, get.read.pending
    if peers.remote and peers.remote.issuperset(pending):
        first_ms = min(
            [
                get.sent_ms[at] + ROUND_TRIPS_BEFORE_HEDGE * peers.get_round_trip_ms(at)
                for at in pending
            ]
        )
        if (due_ms := peers.hedge_delay_ms() + first_ms) > now_ms:
            timers.add(due_ms, get.id)
            return []
    suspect = any(peers.is_suspect(node, now_ms) for node in pending)
    if suspect and not get.candidates:
        get.add_fallbacks(state, hints, now_ms)
    if get.read.reached:
        return []
    if get.candidates or get.may_add_fallbacks:
        timers.add(now_ms + 4 * peers.hedge_delay_ms(), get.id)
    if not get.candidates:
        return []
    get.candidates = peers.by_preference(get.candidates, now_ms)
    if not suspect and (
        get.is_hedged or peers.is_overdue(get.candidates[0], now_ms) or not peers.may_hedge()
    ):
        return []
    get.is_hedged = True
    state.metrics.hedges += 1
    return get.ask(peers, min(get.read.quorum.hedge_width, len(get.candidates)), now_ms)


def prefer_current(state: CoordinatorState, get: PendingGet, now_ms: float) -> list[Decision]:
    """Rank last the candidates that are catching up, and return the messages that tell which."""
    freshness, table = state.freshness, state.tables[get.request.table]
    messages: list[Decision] = [*freshness.refresh(now_ms)]
    current_needed = state.rings.count_current_needed(table, get.partial_r)
    if not get.read.answers or freshness.needs_peers(table.id, current_needed):
        messages += freshness.watch(get.candidates)
        freshness.prefer_current(get.candidates, table.id, now_ms)
    return messages


def await_current(
    state: CoordinatorState, get: PendingGet, timers: TimerWheel[int], now_ms: float
) -> list[Decision] | None:
    """Continue a read whose R answers may be stale. Return None if it should end."""
    table = state.tables[get.request.table]
    until_ms = get.started_ms + WAIT_SHARE * state.timeout_ms(get.request.deadline_ms)
    more = state.freshness.plan_extension(
        get.read, get.candidates, state.rings, table, get.partial_r, now_ms
    )
    if more is None or now_ms >= until_ms:
        return None
    timers.add(min(now_ms + SUSPECT_AFTER_MS + 1, until_ms), get.id)
    return get.ask(state.peers, more, now_ms)
