"""A write with a reader's context replaces exactly the values that the reader was shown."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.records.codec import decode_context, encode_context, live_payloads, parse_context
from dynamo.records.expiry import strip_expired
from dynamo.records.hidden_values import HIDDEN_MAX, build_shown_context
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    RetryWindow,
    Value,
    apply_write,
    operation_id,
)

KEY = b"item"
WINDOW = RetryWindow(64, 60_000)
NOW_MS = 1000


def write(record, number, actor, expires_ms, context=EMPTY_CONTEXT):
    stamp = number << 32
    value = Value(actor, number, stamp, operation_id(stamp, 1, number), b"%d" % number)
    return apply_write(record, context, value, "siblings", WINDOW, expires_ms=expires_ms)


def read_context(record):
    return encode_context(KEY, build_shown_context(record, "siblings", NOW_MS))


@given(
    st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from([0, 500, NOW_MS, 1500]))),
    st.sampled_from([0, 500, 1500]),
)
def test_a_write_replaces_the_shown_values_and_no_others(writes, stripped_at_ms):
    record = EMPTY_RECORD
    for number, (actor, expires_ms) in enumerate(writes, 1):
        record = write(record, number, actor, expires_ms)
    record = strip_expired(record, stripped_at_ms)
    shown = live_payloads(record, "siblings", NOW_MS)
    context = read_context(record)
    assert parse_context(context).history == record.history

    after = write(record, len(writes) + 1, "d", 0, decode_context(KEY, context))
    spared = [value for value in after.values if value.actor != "d"]
    assert spared == [value for value in record.values if value.payload not in shown]


@pytest.mark.slow
def test_hidden_values_do_not_add_up_without_limit():
    record = EMPTY_RECORD
    for number in range(1, HIDDEN_MAX + 50):
        record = write(record, number, "a", number, decode_context(KEY, read_context(record)))
    assert sorted(record.expiries.values()) == [*range(49, HIDDEN_MAX + 50)]
