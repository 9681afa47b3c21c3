"""A document expires as a whole, no earlier than its last change promised, and stays expired.

Each change adds a unique element, so a read shows which changes are live.
"""

from functools import partial
from typing import Any

from hypothesis import assume, example, given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.coordination.writes.documents import AboutToExpire, apply_changes, compute_expiry
from dynamo.crdt.documents import read
from dynamo.crdt.entries import Entry, Kind, Removal, encode_change
from dynamo.model.causal_history import Dot
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import decode_document_value, decode_record, encode_record, live_payloads
from dynamo.records.expiry import (
    align_expiries,
    evaluation_time_ms,
    extend_expiries,
    find_last_expiry_ms,
)
from dynamo.records.record import (
    EMPTY_RECORD,
    Record,
    RetryWindow,
    Value,
    merge,
    operation_id,
    reader_context,
    supersedes,
)
from dynamo_client.transfer.expiries import list_live_values

WINDOW = RetryWindow(64, 10_000)
REPLICAS = 3
TTL_MS = 10
SKEW_MS = 4
"""The skew bound, for the tests with differing clocks."""


class Model:
    """Replicas, each with the minimum promised expiry of the elements that it has seen."""

    def __init__(self, skew_ms: int = 0) -> None:
        self.now_ms, self.elements, self.skew_ms = 1_000, 0, skew_ms
        self.records = [EMPTY_RECORD] * REPLICAS
        self.promised: list[dict[bytes, int]] = [{} for _ in range(REPLICAS)]
        self.counters = [0] * REPLICAS

    def add(self, at: int, late_ms: int) -> None:
        """Add an element with a delayed stamp, extending all visible ones."""
        self.elements += 1
        self._change(at, Entry((), Kind.SET, b"%d" % self.elements), late_ms)

    def remove(self, at: int) -> None:
        """Remove an element, extending the other visible ones."""
        if there := self.shown(at):
            self._change(at, Removal((), Kind.SET, min(there)))

    def touch(self, at: int) -> None:
        """Extend all visible elements."""
        record = align_expiries(self.records[at])
        after_ms = evaluation_time_ms(record, self.now_ms + self.skew_ms)
        self.records[at] = extend_expiries(record, after_ms, self.now_ms + TTL_MS)
        self._promise(at)

    def ship(self, source: int, target: int) -> None:
        """Merge one replica's record into another's."""
        incoming = decode_record(encode_record(self.records[source]))
        self.records[target] = join(self.records[target], incoming)
        for element, until_ms in self.promised[source].items():
            known_ms = self.promised[target].get(element, 0)
            self.promised[target][element] = max(until_ms, known_ms)

    def wait(self, ms: int) -> None:
        self.now_ms += ms

    def shown(self, at: int, later_ms: int = 0) -> set[bytes]:
        """Return the replica's visible elements."""
        there = map(
            decode_document_value, live_payloads(self.records[at], "crdt", self.now_ms + later_ms)
        )
        found: set[bytes] = read(there, (), Kind.SET, bytes)
        return found

    def _change(self, at: int, change: Entry | Removal, late_ms: int = 0) -> None:
        record, dot = self.records[at], self._dot(at)
        stamp = Stamp((self.now_ms - late_ms) << LOGICAL_BITS)
        operation = operation_id(stamp, at, dot.counter)
        value = Value(*dot, stamp, operation, None)
        expiry = compute_expiry(self.now_ms, self.skew_ms, TTL_MS)
        rest = partial(self._dot, at), expiry._replace(marked_until_ms=expiry.until_ms), WINDOW
        try:
            self.records[at] = apply_changes(record, reader_context(record), [change], value, *rest)
        except AboutToExpire:
            return  # the client would retry later
        self._promise(at)

    def _promise(self, at: int) -> None:
        self.promised[at] |= dict.fromkeys(self.shown(at), self.now_ms + TTL_MS)

    def _dot(self, at: int, above: int = 0) -> Dot:
        self.counters[at] += 1
        return Dot(Actor(f"n{at}/x"), self.counters[at])


def join(one: Record, other: Record) -> Record:
    return merge(one, other, "crdt", WINDOW)


replica = st.integers(0, REPLICAS - 1)
adds = st.tuples(st.just("add"), replica, st.integers(0, 3 * TTL_MS))
ships = st.tuples(st.just("ship"), replica, replica)
waits = st.tuples(st.just("wait"), st.integers(1, TTL_MS + 3))
others = st.tuples(st.sampled_from(["touch", "remove"]), replica)
steps = st.lists(st.one_of(adds, adds, others, ships, waits, waits), max_size=40)
acts = st.sampled_from([("add", 0, 0), ("touch", 0), ("wait", 0)])
clock = st.integers(0, SKEW_MS)
busy = st.lists(st.one_of(adds, ships), min_size=1, max_size=5)


def run_steps(moves: list[Any], model: Model | None = None) -> Model:
    model = model or Model()
    for name, *arguments in moves:
        getattr(model, name)(*arguments)
    return model


@given(steps, st.sampled_from([0, SKEW_MS]))
@settings(max_examples=scale_examples(300))
def test_document_expires_as_a_whole(moves: list[Any], skew_ms: int) -> None:
    model = run_steps(moves, Model(skew_ms))
    for at in range(REPLICAS):
        now = model.shown(at)
        states = [model.shown(at, later_ms) for later_ms in range(3 * TTL_MS)]
        assert all(state in (now, set()) for state in states)
        assert states == sorted(states, key=len, reverse=True), "expired elements must not reappear"


@given(steps)
@settings(max_examples=scale_examples(300))
def test_each_change_extends_all_live_entries(moves: list[Any]) -> None:
    """Every replica that has seen the change shows the elements that were not removed."""
    model = run_steps(moves)
    for at in range(REPLICAS):
        held = {value.payload for value in model.records[at].values}
        for element, until_ms in model.promised[at].items():
            if until_ms > model.now_ms and _packed(element) in held:
                assert element in model.shown(at)


@given(steps)
@settings(max_examples=scale_examples(300))
def test_no_entry_expires_while_any_replica_keeps_the_document_alive(moves: list[Any]) -> None:
    model, until_ms, stored_since = Model(), 0, 0
    for move in moves:
        is_change = move[0] == "add" or (move[0] in ("touch", "remove") and model.shown(move[1]))
        if is_change:
            stored_since = stored_since if model.now_ms < until_ms else model.elements
            until_ms = model.now_ms + TTL_MS
        run_steps([move], model)
    for at in range(REPLICAS):
        model.ship(at, 0)
    held = {value.payload for value in model.records[0].values}
    elements = [b"%d" % each for each in range(stored_since + 1, model.elements + 1)]
    expected = {each for each in elements if _packed(each) in held and model.now_ms < until_ms}
    assert model.shown(0) == expected
    saved = list_live_values(model.records[0], "crdt", model.now_ms)
    assert saved.expiries_ms == ((until_ms,) if expected else ())
    assert not expected or find_last_expiry_ms(model.records[0]) == until_ms, "as a page has it"


@given(busy, busy, waits)
@settings(max_examples=scale_examples(300))
def test_expired_entries_do_not_reappear(before: list[Any], after: list[Any], wait: Any) -> None:
    """Even before reaping, and for a delayed change through a replica that never saw it."""
    model = run_steps(before)
    model.wait(2 * TTL_MS)
    old = model.elements
    run_steps([*after, wait, *after], model)
    for at in range(REPLICAS):
        assert all(int(element) > old for element in model.shown(at))


@given(st.lists(st.tuples(acts, st.integers(0, SKEW_MS), st.integers(0, TTL_MS)), max_size=20))
@settings(max_examples=scale_examples(300))
def test_superseded_generation_is_expired_on_every_clock(moves: list[Any]) -> None:
    """Each writer and reader of the record has its own clock."""
    model, gone = Model(SKEW_MS), set[int]()
    for name, ahead_ms, wait_ms in moves:
        model.wait(wait_ms + ahead_ms)
        run_steps([name], model)
        there = set(map(int, model.shown(0)))
        assert not there & gone
        if there:
            gone = set(range(1, model.elements + 1)) - there
        model.wait(-ahead_ms)


@given(clock, clock, st.integers(0, 2 * TTL_MS), st.integers(0, 2 * TTL_MS))
@settings(max_examples=scale_examples(300))
def test_concurrent_change_does_not_revive_an_old_generation(
    first_ahead_ms: int, second_ahead_ms: int, wait_ms: int, then_ms: int
) -> None:
    """The second replica holds the old generation, which may still be live on its clock."""
    model = Model(SKEW_MS)
    model.add(0, 0)
    model.ship(0, 1)
    model.wait(wait_ms + first_ahead_ms)
    model.add(0, 0)
    left, end_ms = model.shown(0), model.now_ms + TTL_MS
    model.wait(then_ms + second_ahead_ms - first_ahead_ms)
    model.add(1, 0)
    assume(b"2" in left and b"3" in model.shown(1))
    model.ship(0, 1)
    rest = model.shown(1) - {b"3"}
    assert rest == left or (not rest and model.now_ms + SKEW_MS >= end_ms)


@given(steps)
@settings(max_examples=scale_examples(300))
@example([("add", 1, 0), ("wait", 1), ("add", 1, 0), ("add", 2, 0), ("ship", 1, 0), ("remove", 0)])
def test_merge_is_a_join(moves: list[Any]) -> None:
    a, b, c = run_steps(moves).records
    assert join(a, a) == a
    assert join(a, b) == join(b, a)
    assert join(join(a, b), c) == join(a, join(b, c))
    assert supersedes(join(a, b), a)
    assert supersedes(join(a, b), b)


def _packed(element: bytes) -> bytes:

    return encode_change(Entry((), Kind.SET, element))
