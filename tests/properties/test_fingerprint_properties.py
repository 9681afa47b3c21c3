"""Fingerprints are equal exactly for equivalent records, however replicas prune their ids."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.model.types import Actor, ItemKey, Stamp
from dynamo.records.codec import encode_record
from dynamo.records.fingerprint import fingerprint
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    ConflictRule,
    Record,
    RetryWindow,
    Value,
    apply_write,
    merge,
    operation_id,
    reader_context,
    supersedes,
)

ITEM = ItemKey(b"\0\0\0\0\0\1key\0\1")
WINDOWS = [RetryWindow(64, 10_000), RetryWindow(3, 10_000), RetryWindow(64, 1)]
steps = st.lists(
    st.tuples(st.integers(0, 2), st.integers(0, 2), st.booleans(), st.sampled_from("wwdm")),
    max_size=40,
)


def replicas_after(story: list[tuple[int, int, bool, str]], rule: ConflictRule) -> list[Record]:
    records = [EMPTY_RECORD] * 3
    for number, (at, other, has_read, what) in enumerate(story, 1):
        record = records[at]
        if what == "m":
            records[at] = merge(record, records[other], rule, WINDOWS[at])
            continue
        seen = reader_context(record) if has_read else EMPTY_CONTEXT
        stamp = max(number << 16, seen.stamp + 1)
        payload = None if what == "d" else b"%d" % number
        actor = Actor(f"n{at}")
        value = Value(actor, number, Stamp(stamp), operation_id(stamp, 1, number), payload)
        forgotten_up_to = number - 1 if number % 7 == 0 else 0
        records[at] = apply_write(record, seen, value, rule, WINDOWS[at], forgotten_up_to)
    return records


def hashed(record: Record) -> int:
    return fingerprint(ITEM, encode_record(record))


def are_equivalent(one: Record, other: Record) -> bool:
    return one.history.descends(other.history) and other.history.descends(one.history)


@given(steps, st.sampled_from(["siblings", "lww"]))
def test_fingerprints_are_equal_exactly_for_equivalent_records(
    story: list[tuple[int, int, bool, str]], rule: ConflictRule
) -> None:
    records = replicas_after(story, rule)
    for one in records:
        for other in records:
            dots = {value[:2] for value in one.values} == {value[:2] for value in other.values}
            assert (hashed(one) == hashed(other)) == (are_equivalent(one, other) and dots)


@given(steps, st.sampled_from(["siblings", "lww"]))
def test_a_repair_makes_fingerprints_equal(
    story: list[tuple[int, int, bool, str]], rule: ConflictRule
) -> None:
    """Otherwise anti-entropy would repair the same item forever."""
    one, other, _ = replicas_after(story, rule)
    here, there = merge(one, other, rule, WINDOWS[0]), merge(other, one, rule, WINDOWS[1])
    assert hashed(here) == hashed(there)
    if supersedes(one, other) and supersedes(other, one):
        assert hashed(one) == hashed(other)
