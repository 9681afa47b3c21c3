"""Hints in batches: offers, refusals and pauses, and the wait of anti-entropy."""

from itertools import count

import pytest
from clusters.hint_holder import N1, N2, NOW, HintHolder, key_of, record_of
from hypothesis import given
from hypothesis import strategies as st

from dynamo.messages.hints import HINT_BATCH_STORED, HintBatch, HintBatchStored
from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_MAX
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.handoff.delivery import (
    BUSY_WINDOW,
    PAUSE_MS,
    WINDOW_MAX,
    WINDOW_MIN,
    HintDelivery,
)
from dynamo.repair.passes.backlog import BACKLOG_MIN, QUIET_MS, WAIT_MS_MAX, LocalBacklog

RECORD = record_of("a1", 1, b"value")


class Holder:
    """Delivers hints to n1, whose co-owner is n2."""

    def __init__(self, hints: int, *, was_co_owner_away: bool = False) -> None:
        self.kept = HintHolder(1 << 30)
        self.up = {N1, N2}
        versions = dict.fromkeys(self.up, PROTOCOL_MAX)
        self.delivery = HintDelivery(
            self.kept.hints, 4, count(20, 16).__next__, self.up, lambda *_: None, versions
        )
        self.sent: list[tuple[NodeId, HintBatch]] = []
        self.delivery.advance(set() if was_co_owner_away else {N2}, NOW.monotonic_ms)
        for number in range(hints):
            self.kept.keep(N1, key_of(b"%05d" % number), RECORD)
        self.advance(0)

    def advance(self, ms: float) -> None:
        self.sent += self.delivery.advance(self.up, NOW.monotonic_ms + ms)

    def respond(self, **fields: object) -> None:
        node, batch = self.sent.pop(0)
        response = HintBatchStored(HINT_BATCH_STORED, batch.id, **fields)
        self.sent += self.delivery.handlers()[HintBatchStored](node, response, NOW)
        self.delivery.validate()


def test_offers_follow_known_records_and_end_with_lacking_ones() -> None:
    holder = Holder(hints=20)
    holder.respond(known=WINDOW_MIN)
    ((_, offer),) = holder.sent
    assert (offer.is_offer, {data for _, data in offer.items}) == (True, {RECORD[:DIGEST_BYTES]})
    left = holder.kept.hints.count()
    holder.respond(lacking=tuple(range(len(offer.items))))
    assert holder.kept.hints.count() == left
    assert holder.sent[0][1].items == tuple((key, RECORD) for key, _ in offer.items)
    assert not any(batch.is_offer for _, batch in holder.sent)


def test_only_the_refused_hints_of_a_batch_stay() -> None:
    holder = Holder(hints=3)
    refused = holder.sent[0][1].items[1]
    holder.respond(refused=(1,))
    assert (holder.kept.hints.count(), holder.sent) == (1, [])
    holder.advance(PAUSE_MS)
    assert holder.sent[0][1].items == (refused,)


def test_a_co_owner_that_was_away_is_sent_only_what_it_lacks() -> None:
    holder = Holder(hints=3, was_co_owner_away=True)
    holder.respond()
    ((node, offer),) = holder.sent
    assert (node, offer.is_offer, holder.kept.hints.count()) == (N2, True, 3)
    holder.respond(known=2, lacking=(2,))
    assert [(node, batch.items) for node, batch in holder.sent] == [
        (N2, ((offer.items[2][0], RECORD),))
    ]
    assert holder.kept.hints.count() == 1
    holder.respond()
    assert holder.kept.hints.count() == 0


def test_an_owner_with_clients_gets_a_smaller_window_and_its_pauses() -> None:
    holder = Holder(hints=2000)
    for _ in range(10):
        holder.respond(is_idle=True)
    assert holder.delivery.in_flight() == WINDOW_MAX
    while holder.sent:
        holder.respond(pause_ms=7)
    assert holder.delivery.deadline() == NOW.monotonic_ms + 7
    holder.advance(7)
    assert holder.delivery.in_flight() == BUSY_WINDOW


@pytest.mark.parametrize(("gap_ms", "waits"), [(10, True), (2 * QUIET_MS, False)])
def test_passes_wait_for_a_backlog_but_not_for_a_trickle(gap_ms: float, waits: bool) -> None:
    backlog = LocalBacklog()
    for number in range(BACKLOG_MIN):
        backlog.record_hints(1, number * gap_ms)
    assert (backlog.own_pass_ms > 0) == waits


@given(st.lists(st.tuples(st.integers(1, 40), st.integers(0, 64)), min_size=1, max_size=6))
def test_no_pattern_of_arrivals_holds_passes_beyond_the_limit(
    pattern: list[tuple[int, int]],
) -> None:
    """Each step has a number of 100 ms ticks and of hints, or else a fetch."""
    backlog, now_ms, free_ms, opened_ms = LocalBacklog(), 0.0, QUIET_MS, 0.0
    while now_ms < 3 * WAIT_MS_MAX:
        for ticks, hints in pattern:
            if hints:
                backlog.record_hints(hints, now_ms)
            else:
                backlog.record_fetch(now_ms)
            for _ in range(ticks):
                is_held = now_ms < max(backlog.own_pass_ms, backlog.peer_pass_ms)
                now_ms += 100
                free_ms = 0 if is_held else free_ms + 100
                opened_ms = now_ms if free_ms >= QUIET_MS else opened_ms
                assert now_ms - opened_ms <= WAIT_MS_MAX + QUIET_MS
