"""A patch makes of the record before exactly the one after, or says that it cannot."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import CorruptData
from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import encode_record, verified
from dynamo.records.patch import is_patch, patch_of, patched
from dynamo.records.record import (
    NOTHING,
    UNSEEN,
    CausalContext,
    Record,
    RetryWindow,
    Value,
    operation_id,
    written,
)

WINDOW = RetryWindow(64, 10_000)


def of_entries(writers: list[int], replaced: int = 0) -> Record:
    """A record of so many values; one writes after the other, the last in place of one."""
    record, operations = NOTHING, [operation_id(i << 20, 7, i) for i in range(len(writers) + 1)]
    for number, writer in enumerate(writers, 1):
        stamp, operation = Stamp(number << 20), operations[number]
        value = Value(Actor(f"n{writer}/abcdefg"), number, stamp, operation, b"value %d" % number)
        last = number == len(writers) and replaced
        seen = CausalContext(UNSEEN.history, 0, (operations[replaced],)) if last else UNSEEN
        record = written(record, seen, value, "crdt", WINDOW)
    return record


@given(st.lists(st.integers(1, 5), min_size=1, max_size=80), st.integers(0, 80))
def test_a_patch_makes_the_next_record(writers: list[int], replaced: int) -> None:
    before = encode_record(of_entries(writers[:-1]))
    after = encode_record(of_entries(writers, min(replaced, len(writers) - 1)))
    patch = patch_of(before, after)
    assert not patch or (is_patch(patch) and verified(patch) and patched(before, patch) == after)
    assert not is_patch(before)


def test_of_a_large_document_little_travels() -> None:
    writers = [1 + i % 3 for i in range(500)]
    before, after = encode_record(of_entries(writers[:-1])), encode_record(of_entries(writers, 250))
    assert len(after) > 20_000
    assert 0 < len(patch_of(before, after)) < len(after) / 2


@given(st.binary(max_size=4000), st.binary(max_size=4000))
def test_whatever_the_bytes_are(before: bytes, after: bytes) -> None:
    patch = patch_of(before, before + after + before)
    if patch:
        with pytest.raises(CorruptData):  # it is no record
            patched(before, patch)


@given(st.binary(max_size=200))
def test_what_is_no_patch_is_refused(data: bytes) -> None:
    with pytest.raises(CorruptData):
        patched(b"before", data)
