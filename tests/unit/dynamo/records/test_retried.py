"""Retried operation ids have a longer, bounded window."""

from functools import partial, reduce
from itertools import permutations

import pytest

from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import (
    CONTENDED_FACTOR,
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    OPERATIONS_MIN,
    OVERWRITTEN,
    PRUNE_EVERY,
    RECENT_MS,
    RETRIED_FACTOR,
    RETRIED_MAX,
    RETRIED_MS,
    WIDENED_MS,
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
from dynamo_client._cluster.calls import FAILOVER_TIMEOUT_MS_MIN

N1, N2 = Actor("n1/a"), Actor("n2/a")
WINDOW = RetryWindow(operations_max=8, retry_window_ms=1000)
MS = 1 << 16
LATER = range(WIDENED_MS + 6, WIDENED_MS + 1006, 50)
"""Writes after which only its mark keeps the id of a retry at 5 ms."""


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
    record = after(put(EMPTY_RECORD, 5, retried=True), *LATER)
    assert operation_state(record, operation(5)) is not None
    assert merge(record, hidden, "siblings", WINDOW).values == record.values
    unmarked = after(put(EMPTY_RECORD, 5), *LATER)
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
    record = after(put(EMPTY_RECORD, 5, retried=True), *LATER)
    assert record.retried == (operation(5),)
    assert len(record.operations) == WINDOW.operations_max + 1
    assert is_below_watermark(record, operation(LATER[0]))


def test_a_retry_widens_the_window_for_a_moment() -> None:
    wide = RETRIED_FACTOR * WINDOW.operations_max
    record = after(put(EMPTY_RECORD, 5, retried=True), *range(6, 6 + wide))
    assert not record.floor
    record = after(record, *range(200, 400))
    assert wide - PRUNE_EVERY < len(record.operations) <= wide + 1
    concurrent = apply_write(EMPTY_RECORD, EMPTY_CONTEXT, value(N1, 1, 400), "siblings", WINDOW)
    assert merge(record, concurrent, "siblings", WINDOW).floor == record.floor
    record = after(record, *LATER[:2])
    assert len(record.operations) == WINDOW.operations_max + 1


@pytest.mark.parametrize(("rule", "factor"), [("siblings", CONTENDED_FACTOR), ("lww", 1)])
def test_a_burst_keeps_more_ids_while_they_are_recent(rule: ConflictRule, factor: int) -> None:
    record, kept_max = EMPTY_RECORD, factor * WINDOW.operations_max
    for counter, ms in enumerate([*range(1, 90), RECENT_MS + 100, RECENT_MS + 101], 1):
        record = apply_write(record, reader_context(record), value(N2, counter, ms), rule, WINDOW)
        if kept_max < ms < 90:
            assert kept_max - PRUNE_EVERY < len(record.operations) <= kept_max
    assert len(record.operations) == WINDOW.operations_max


def test_an_id_stays_recent_until_its_write_has_failed_over() -> None:
    assert RECENT_MS > FAILOVER_TIMEOUT_MS_MIN


def test_retried_ids_are_bounded() -> None:
    record = EMPTY_RECORD
    for ms in range(1, RETRIED_MAX + 40):
        record = put(record, ms, retried=True)
    assert len(record.retried) == RETRIED_MAX
    assert record.retried[-1] == operation(RETRIED_MAX + 39)
    assert len(record.operations) <= RETRIED_MAX + RETRIED_FACTOR * WINDOW.operations_max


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
    window, record = RetryWindow(most, 100_000), EMPTY_RECORD
    for ms in range(1, 100):
        new = value(N2, ms, ms if ms == 1 else WIDENED_MS + RECENT_MS * ms)
        retried = ms == 1
        record = apply_write(
            record, reader_context(record), new, "siblings", window, retried=retried
        )
        assert len(record.operations) <= max(most, OPERATIONS_MIN) + len(record.retried)
        assert (
            ms <= 2
            or operation_state(record, operation(WIDENED_MS + RECENT_MS * (ms - 1))) == OVERWRITTEN
        )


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
