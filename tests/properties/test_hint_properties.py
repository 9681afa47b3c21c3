"""Hints lose no write, in any order of stores, sends and acknowledgements."""

from clusters.hint_holder import N1, N2, HintHolder, key_of, record_of
from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import decode_record
from dynamo.records.record import EMPTY_RECORD, Record, RetryWindow, merge
from dynamo.repair.handoff.hints import Hint

WINDOW = RetryWindow(64, 10_000)
HintId = tuple[NodeId, ItemKey]

hint_ids = st.tuples(st.sampled_from([N1, N2]), st.sampled_from([key_of(b"a"), key_of(b"b")]))
records = st.tuples(st.sampled_from(["a1", "b1", "c1"]), st.integers(1, 4)).map(
    lambda dot: record_of(*dot)
)
kept = st.tuples(st.just("keep"), hint_ids, records)
sent = st.tuples(st.just("send"), hint_ids, st.just(b""))
acknowledged = st.tuples(st.just("acknowledge"), hint_ids, st.just(b""))
steps = st.lists(st.one_of(kept, sent, acknowledged), max_size=30)


def joined(one: Record, data: bytes) -> Record:
    return merge(one, decode_record(data), "siblings", WINDOW)


@settings(max_examples=scale_examples(300), deadline=None)
@given(steps)
def test_delivered_and_stored_hints_cover_all_writes(
    steps: list[tuple[str, HintId, bytes]],
) -> None:
    world = HintHolder()
    all_of: dict[HintId, Record] = {}
    at_owner: dict[HintId, Record] = {}
    in_flight: dict[HintId, Hint] = {}
    for step, hint_id, record in steps:
        owner, key = hint_id
        if step == "keep":
            assert world.keep(owner, key, record) is None
            all_of[hint_id] = joined(all_of.get(hint_id, EMPTY_RECORD), record)
        elif step == "send":
            for hint in world.hints.page(owner, ItemKey(b"")):
                in_flight[owner, hint.key] = hint
        elif (hint := in_flight.pop(hint_id, None)) is not None:  # type: ignore[assignment]
            at_owner[hint_id] = joined(at_owner.get(hint_id, EMPTY_RECORD), hint.record)
            world.hints.delivered(hint)
        world.hints.validate()
    for hint_id, everything in all_of.items():
        left = world.hints.held(hint_id[1], (hint_id[0],))
        found = at_owner.get(hint_id, EMPTY_RECORD)
        found = found if left is None else joined(found, left)
        assert found == everything


@given(st.lists(records, min_size=1, max_size=6), st.randoms())
def test_storing_is_commutative(records: list[bytes], rng: object) -> None:
    shuffled = list(records)
    rng.shuffle(shuffled)  # type: ignore[attr-defined]
    both = []
    for order in (records, shuffled):
        world = HintHolder()
        for record in order:
            world.keep(N1, key_of(b"a"), record)
        data = world.hints.held(key_of(b"a"), (N1,))
        assert data is not None
        both.append(decode_record(data))
    assert both[0] == both[1]


@given(records)
def test_storing_is_idempotent(record: bytes) -> None:
    once, twice = HintHolder(), HintHolder()
    for world in (once, twice, twice):
        world.keep(N1, key_of(b"a"), record)
    assert once.hints.held(key_of(b"a"), (N1,)) == twice.hints.held(key_of(b"a"), (N1,))
    assert once.hints.kept() == twice.hints.kept()
