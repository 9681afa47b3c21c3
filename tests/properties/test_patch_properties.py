"""Applying a patch gives exactly the new record or raises CorruptData."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import CorruptData
from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import encode_record, has_valid_digest
from dynamo.records.patch import apply_patch, is_patch, make_patch
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    CausalContext,
    Record,
    RetryWindow,
    Value,
    apply_write,
    operation_id,
)

WINDOW = RetryWindow(64, 10_000)


def build_record(writers: list[int], replaced: int = 0) -> Record:
    """Build a record by successive writes, the last of which replaces a value."""
    record, operations = (
        EMPTY_RECORD,
        [operation_id(i << 20, 7, i) for i in range(len(writers) + 1)],
    )
    for number, writer in enumerate(writers, 1):
        stamp, operation = Stamp(number << 20), operations[number]
        value = Value(Actor(f"n{writer}/abcdefg"), number, stamp, operation, b"value %d" % number)
        last = number == len(writers) and replaced
        seen = (
            CausalContext(EMPTY_CONTEXT.history, 0, (operations[replaced],))
            if last
            else EMPTY_CONTEXT
        )
        record = apply_write(record, seen, value, "crdt", WINDOW)
    return record


@given(st.lists(st.integers(1, 5), min_size=1, max_size=80), st.integers(0, 80))
def test_patch_round_trips(writers: list[int], replaced: int) -> None:
    before = encode_record(build_record(writers[:-1]))
    after = encode_record(build_record(writers, min(replaced, len(writers) - 1)))
    patch = make_patch(before, after)
    assert not patch or (
        is_patch(patch) and has_valid_digest(patch) and apply_patch(before, patch) == after
    )
    assert not is_patch(before)


def test_patch_of_a_large_document_is_small() -> None:
    writers = [1 + i % 3 for i in range(500)]
    before, after = (
        encode_record(build_record(writers[:-1])),
        encode_record(build_record(writers, 250)),
    )
    assert len(after) > 20_000
    assert 0 < len(make_patch(before, after)) < len(after) / 2


@given(st.binary(max_size=4000), st.binary(max_size=4000))
def test_patching_arbitrary_bytes(before: bytes, after: bytes) -> None:
    patch = make_patch(before, before + after + before)
    if patch:
        with pytest.raises(CorruptData):  # the result is not a valid record
            apply_patch(before, patch)


@given(st.binary(max_size=200))
def test_malformed_patch_is_rejected(data: bytes) -> None:
    with pytest.raises(CorruptData):
        apply_patch(b"before", data)
