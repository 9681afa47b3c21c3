"""The overwrite fast path produces the same bytes as the general path."""

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.config import ConflictRule
from dynamo.coordination.reads.pages import NO_KEY, Page, select_visible
from dynamo.errors import CorruptData
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import Actor, ItemKey, Stamp
from dynamo.records.codec import DIGEST_BYTES, encode_context, encode_record
from dynamo.records.overwrite import decode_single_value
from dynamo.records.plain import PlainRecord, decode_for_reading
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    RETRIED_MS,
    Record,
    RetryWindow,
    Value,
    add_fence,
    apply_write,
    is_below_watermark,
    operation_id,
    operation_state,
    reader_context,
    writer_context,
)

ITEM = ItemKey(b"some item")
WINDOW = RetryWindow(64, 1000)
STEPS = st.tuples(st.sampled_from("cab"), st.integers(-20, 200), st.integers(0, 9))
"""The coordinator, the delay in ms, and 0 for a fence, 1 for a retry or 2 for a new gap."""


def value_of(actor: str, counter: int, wall_ms: int) -> Value:
    stamp = Stamp(wall_ms << LOGICAL_BITS)
    return Value(Actor(actor), counter, stamp, operation_id(stamp, 7, counter), b"v" * counter)


FIRST = apply_write(EMPTY_RECORD, EMPTY_CONTEXT, value_of("b", 1, 5000), "siblings", WINDOW)


@pytest.mark.slow
@given(
    st.lists(STEPS, min_size=30, max_size=80),
    st.builds(RetryWindow, st.sampled_from([1, 12, 20, 64]), st.sampled_from([1, 1000, 100_000])),
    st.sampled_from(["siblings", "lww"]),
    st.booleans(),
    st.sampled_from([1, 1, RETRIED_MS // 1000]),
)
def test_fast_path_matches_general_path(
    steps: list[tuple[str, int, int]],
    window: RetryWindow,
    rule: ConflictRule,
    is_blind: bool,
    slowness: int,
) -> None:
    record, wall_ms, tried = FIRST, 5000, [FIRST.values[0].operation]
    for counter, (actor, later_ms, kind) in enumerate(steps, 2):
        wall_ms += later_ms * slowness if later_ms > 0 else later_ms
        value, seen = value_of(actor, counter, wall_ms), reader_context(record)
        sole = decode_single_value(encode_record(record))
        assert sole is not None
        assert sole.context(ITEM) == encode_context(ITEM, seen)
        tried.append(value.operation)
        for each in tried[-12:]:
            assert sole.takes(each) == (
                operation_state(record, each) is None and not is_below_watermark(record, each)
            )
        if kind == 0:
            record = add_fence(record, value.operation, value.actor, counter, window)
            continue
        if is_blind and rule == "lww" and sole.is_older_than(value.operation):
            seen = EMPTY_CONTEXT
        forgotten = counter - 1 if kind == 2 else 0
        record = apply_write(record, seen, value, rule, window, forgotten, retried=kind == 1)
        if kind in (1, 2) or (sole.retried and not sole.keeps_ids(value.operation, window)):
            continue
        assert sole.overwrite((*value[:4], b"v" * counter), window, rule != "lww") == encode_record(
            record
        )
        after = writer_context(record, seen, value.operation)
        assert sole.context(ITEM) == encode_context(ITEM, after)


NEXT = reader_context(FIRST), value_of("a", 9, 6000)


def test_a_mark_leaves_most_overwrites_on_the_fast_path() -> None:
    record, fast = apply_write(FIRST, *NEXT, "siblings", WINDOW, retried=True), 0
    for counter in range(10, 90):
        value, sole = (
            value_of("a", counter, 1000 * counter),
            decode_single_value(encode_record(record)),
        )
        fast += sole is not None and sole.keeps_ids(value.operation, WINDOW)
        record = apply_write(record, reader_context(record), value, "siblings", WINDOW)
    assert record.retried
    assert fast >= 70


OTHERS = {
    "nothing": EMPTY_RECORD,
    "siblings": apply_write(FIRST, EMPTY_CONTEXT, NEXT[1], "siblings", WINDOW),
    "an end": apply_write(FIRST, *NEXT, "siblings", WINDOW, expires_ms=9000),
}


@pytest.mark.parametrize("record", OTHERS.values(), ids=OTHERS.keys())
def test_other_records_take_the_general_path(record: Record) -> None:
    assert decode_single_value(encode_record(record)) is None


DELETED = apply_write(FIRST, NEXT[0], NEXT[1]._replace(payload=None), "siblings", WINDOW)
PLAIN = {
    "a value": FIRST,
    "overwritten": apply_write(FIRST, *NEXT, "siblings", WINDOW),
    "a gap": apply_write(FIRST, *NEXT, "siblings", WINDOW, 5),
    "a retry": apply_write(FIRST, *NEXT, "siblings", WINDOW, retried=True),
}


@pytest.mark.parametrize("name", [*PLAIN, *OTHERS, "deleted"])
def test_a_page_is_the_same_with_the_quick_decoder(name: str) -> None:
    record = (PLAIN | OTHERS).get(name, DELETED)
    quick = decode_for_reading(encode_record(record))
    assert isinstance(quick, PlainRecord) == (name in PLAIN)
    one, other = (Page([(ITEM, each)], NO_KEY, []) for each in (record, quick))
    assert select_visible(one, 9, 999, "siblings") == select_visible(other, 9, 999, "siblings")
    with pytest.raises(CorruptData):
        decode_for_reading(encode_record(record)[:-1])


@pytest.mark.parametrize("change", [{"counter": 99}, {"actor": "stranger"}])
def test_the_quick_decoder_refuses_a_value_outside_the_history(change: dict[str, Any]) -> None:
    record = FIRST._replace(values=(FIRST.values[0]._replace(**change),))
    with pytest.raises(CorruptData):
        decode_for_reading(encode_record(record))


def test_truncated_records_take_the_general_path() -> None:
    data = encode_record(FIRST)
    assert not any(decode_single_value(data[:length]) for length in range(len(data)))


@pytest.mark.parametrize("record", (PLAIN | OTHERS).values(), ids=(PLAIN | OTHERS).keys())
def test_msgspec_and_msgpack_encode_records_identically(record: Record) -> None:
    """Stored digests and marks were computed from msgpack's bytes."""
    body = encode_record(record)[DIGEST_BYTES:]
    assert msgpack.packb(msgpack.unpackb(body)) == body
