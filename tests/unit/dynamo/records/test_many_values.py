"""Records with many values are compared as sets, and decoded through a cache."""

import pytest

from dynamo.errors import CorruptData
from dynamo.records.codec import CACHED_FROM_VALUES, CACHED_RECORDS, decode_record, encode_record
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    RetryWindow,
    Value,
    apply_write,
    merge,
    operation_id,
    supersedes,
)

WINDOW = RetryWindow(64, 10_000)


def add(record, actor, number, replaced=()):
    counter = record.history.vector.get(actor, 0) + 1
    value = Value(actor, counter, number, operation_id(number, 1, 1), b"%d" % number)
    seen = EMPTY_CONTEXT._replace(operations=tuple(operation_id(n, 1, 1) for n in replaced))
    return apply_write(record, seen, value, "crdt", WINDOW)


def build(count):
    record = EMPTY_RECORD
    for number in range(1, count + 1):
        record = add(record, "n1/a", number)
    return record


@pytest.mark.parametrize("count", [3, 100])
def test_a_merge_keeps_additions_and_removals_even_without_their_ids(count):
    base = build(count)
    one = add(base, "n2/a", 201, replaced=[1])._replace(operations={}, floor=2)
    other = add(base, "n3/a", 202, replaced=[2])._replace(operations={}, floor=2)
    joined = merge(one, other, "crdt", WINDOW)
    assert [int(value.payload) for value in joined.values] == [*range(3, count + 1), 201, 202]
    assert joined == merge(other, one, "crdt", WINDOW)
    assert all(supersedes(joined, each) for each in (base, one, other))
    assert not supersedes(base, base._replace(values=base.values[1:]))


def test_only_recent_records_are_cached():
    record = build(CACHED_FROM_VALUES)
    first = decode_record(encode_record(record))
    assert decode_record(encode_record(record)) is first
    for number in range(CACHED_RECORDS):
        later = add(record, "n2/a", 200 + number)
        assert decode_record(encode_record(later)) == later
    assert decode_record(encode_record(record)) is not first


def test_a_cached_record_does_not_hide_a_damaged_copy():
    data = encode_record(build(CACHED_FROM_VALUES))
    decode_record(data)
    with pytest.raises(CorruptData):
        decode_record(data[:-4] + b"\xc1" * 4)
