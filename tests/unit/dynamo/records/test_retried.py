"""Retried operation ids have a longer, bounded window."""

from functools import partial, reduce
from itertools import permutations

import pytest

from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import (
    EMPTY_RECORD,
    OPERATIONS_MIN,
    OVERWRITTEN,
    RETRIED_MAX,
    RETRIED_MS,
    CausalContext,
    Record,
    RetryWindow,
    Value,
    apply_write,
    is_below_watermark,
    mark_retried,
    merge,
    operation_id,
    operation_state,
    reader_context,
    siblings,
    supersedes,
)

N1, N2 = Actor("n1/a"), Actor("n2/a")
WINDOW = RetryWindow(operations_max=8, retry_window_ms=1000)
MS = 1 << 16


def operation(ms: int) -> OperationId:
    return operation_id(ms * MS, 1, ms)


def value(actor: Actor, counter: int, ms: int) -> Value:
    return Value(actor, counter, Stamp(ms * MS), operation(ms), b"%d" % ms)


def put(
    record: Record, ms: int, seen: CausalContext | None = None, *, retried: bool = False
) -> Record:
    """Replace all values through n2."""
    counter = record.history.vector.get(N2, 0) + 1
    seen = reader_context(record) if seen is None else seen
    new = value(N2, counter, ms)
    return apply_write(record, seen, new, "siblings", WINDOW, retried=retried)


def after(record: Record, *times: int) -> Record:
    for ms in times:
        record = put(record, ms)
    return record


def test_partitioned_first_attempt_stays_replaced() -> None:
    """n1 holds the first attempt; the retry is replaced, and twenty more writes follow."""
    hidden = Record(History({N1: 1}, NO_GAPS), 0, {}, (value(N1, 1, 5),))
    record = after(put(EMPTY_RECORD, 5, retried=True), *range(6, 26))
    assert operation_state(record, operation(5)) is not None
    assert merge(record, hidden, "siblings", WINDOW).values == record.values
    unmarked = after(put(EMPTY_RECORD, 5), *range(6, 26))
    assert len(merge(unmarked, hidden, "siblings", WINDOW).values) == 2, (
        "an unmarked attempt looks like a new write"
    )


def test_retry_mark_is_replicated() -> None:
    record = put(EMPTY_RECORD, 5)
    marked = mark_retried(record, operation(5), WINDOW)
    assert not supersedes(record, marked)
    assert supersedes(marked, record)
    assert merge(record, marked, "siblings", WINDOW) == marked


def test_retried_id_survives_pruning() -> None:
    record = after(put(EMPTY_RECORD, 5, retried=True), *range(6, 26))
    assert record.retried == (operation(5),)
    assert len(record.operations) == WINDOW.operations_max + 1
    assert is_below_watermark(record, operation(6))


def test_retried_ids_are_bounded() -> None:
    record = EMPTY_RECORD
    for ms in range(1, RETRIED_MAX + 40):
        record = put(record, ms, retried=True)
    assert len(record.retried) == RETRIED_MAX
    assert record.retried[-1] == operation(RETRIED_MAX + 39)
    assert len(record.operations) <= RETRIED_MAX + WINDOW.operations_max


def test_retried_ids_expire_after_an_hour() -> None:
    record = put(EMPTY_RECORD, 5, retried=True)
    assert after(record, RETRIED_MS).retried == (operation(5),)
    record = after(record, *range(RETRIED_MS + 6, RETRIED_MS + 20))
    assert record.retried == ()
    assert operation_state(record, operation(5)) is None


def test_retry_marks_round_trip() -> None:
    record = after(put(EMPTY_RECORD, 5, retried=True), 6)
    assert decode_record(encode_record(record)) == record
    assert decode_record(encode_record(put(EMPTY_RECORD, 5))) == put(EMPTY_RECORD, 5)


@pytest.mark.parametrize("most", [*range(1, 13), 64])
def test_smallest_window_keeps_the_newest_ids(most: int) -> None:
    window, record = RetryWindow(most, 1000), EMPTY_RECORD
    for ms in range(1, 100):
        new = value(N2, ms, ms)
        retried = ms == 1
        record = apply_write(
            record, reader_context(record), new, "siblings", window, retried=retried
        )
        assert len(record.operations) <= max(most, OPERATIONS_MIN) + len(record.retried)
        assert ms == 1 or operation_state(record, operation(ms - 1)) == OVERWRITTEN


@pytest.mark.parametrize("rule", ["siblings", "lww"])
@pytest.mark.parametrize("retried_payload", [b"5", b"another"])
def test_copies_that_disagree_on_a_payload_keep_the_write(rule, retried_payload):
    """Release 0.6.0 stored `hidden`, and a caller may send one id with two payloads."""
    first, retry = value(N1, 1, 5), value(N2, 1, 5)._replace(payload=retried_payload)
    bare, ends = first._replace(payload=None), {first.operation: 10}
    whole = Record(History({N1: 1}, NO_GAPS), 0, {}, (first,), (), ends)
    hidden = Record(History({N1: 1, N2: 1}, NO_GAPS), 0, {}, (bare, retry), (first.operation,))
    touched = hidden._replace(history=History({N2: 1}, NO_GAPS), values=(retry,))
    for copies in permutations([whole, whole._replace(values=(bare,)), hidden, touched], 3):
        joined = reduce(partial(merge, rule=rule, window=WINDOW), copies)
        assert (len(siblings(joined)), joined.expiries) == (1, {})
