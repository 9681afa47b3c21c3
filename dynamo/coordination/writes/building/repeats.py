"""Recognizes a put that was applied before, so that no retry adds a second value.

A record remembers the operation ids of its recent writes. It has pruned those up to its watermark.

    unknown id above the watermark    a new write
    known id                          a repeat; the current record is replicated again
    another request's key             refused
    fenced id                         refused, since a lookup reported it as not applied
    unknown id up to the watermark    refused, unless it would lose by `lww` anyway

See design/retries.md.
"""

from dynamo.coordination.writes.building.future_stamps import is_future_stamp
from dynamo.coordination.writes.building.write import Write, WriteRefused, choose_stamp
from dynamo.errors import Code, Failure
from dynamo.model.hlc import stamp_ms
from dynamo.model.types import OperationId
from dynamo.records.codec import encode_record
from dynamo.records.idempotency import KEY_IS_USED, is_keyed
from dynamo.records.record import (
    FENCED,
    CausalContext,
    Record,
    highest_stamp,
    is_below_watermark,
    is_key_reused,
    mark_retried,
    operation_stamp,
    operation_state,
    resolve_operation,
)
from dynamo.records.restamping import newest_stamp, refuse_old_write


def recall_attempts(write: Write, record: Record) -> tuple[Write, Record]:
    """Return a retry and its record, prepared so that `is_new` finds any earlier attempt.

    Each attempt with an idempotency key has its own id, so the retry takes the one that the record
    knows. A record that was begun after tombstone GC takes the partition's watermark.
    """
    operation = resolve_operation(record, write.request.operation)
    if operation != write.request.operation:
        if is_key_reused(record, write.request.operation):
            raise WriteRefused(KEY_IS_USED)
        write = write._replace(request=write.request._replace(operation=operation))
    if operation_state(record, operation) is None and _may_be_collected(write):
        record = record._replace(floor=max(record.floor, write.state.nothing(write.key).floor))
    return write, record


def is_new(record: Record, operation: OperationId) -> bool:
    """Return whether the record has certainly never had this operation."""
    return operation_state(record, operation) is None and not is_below_watermark(record, operation)


def accept_repeat(
    write: Write, record: Record, seen: CausalContext, operations: tuple[OperationId, ...]
) -> tuple[Record, bytes]:
    """Return the record to replicate for a put that is not new, and its encoding; or refuse it.

    `operations` are the ids of all the values that the put writes.
    """
    operation = write.request.operation
    prior = operation_state(record, operation)
    stored = write.stored
    if stored is None or (prior is None and not _is_overtaken(write, record, seen)):
        problem = "the operation is too old to deduplicate"
        raise WriteRefused(refuse_old_write(problem, newest_stamp(record)))
    if prior == FENCED:
        problem = "the operation was reported as not applied; use a new operation id"
        raise WriteRefused(Failure(Code.WRITE_TOO_OLD, problem))
    if not needs_mark(write) or operation in record.retried:
        return record, stored
    for each in operations:
        record = mark_retried(record, each, write.state.window)
    return record, encode_record(record)


def needs_mark(write: Write) -> bool:
    """Return whether the record must remember this id for longer, because it is a retry's.

    Under `lww`, all attempts with one id have one stamp, so they lose to the same writes whether
    the id is known or not. Only an idempotency key gives each attempt a new stamp.
    """
    request = write.request
    return request.retried and (write.table.conflict_rule != "lww" or is_keyed(request.operation))


def is_unkeyed_retry(write: Write) -> bool:
    """Return whether the put is a retry without an idempotency key."""
    return write.request.retried and not is_keyed(write.request.operation)


def _is_overtaken(write: Write, record: Record, seen: CausalContext) -> bool:
    """Return whether a recent retry loses to an `lww` record, whether or not it was applied before.

    It can then be acknowledged like a repeat, although a busy item has forgotten ids of its age.
    """
    operation = write.request.operation
    age_ms = write.wall_ms - stamp_ms(operation_stamp(operation))
    stored = highest_stamp(record)
    return (
        is_unkeyed_retry(write)
        and write.table.conflict_rule == "lww"
        and age_ms <= write.state.window.retry_window_ms
        and stored > choose_stamp(operation, seen.stamp)
        and not is_future_stamp(write.state, stored, write.wall_ms)
    )


def _may_be_collected(write: Write) -> bool:
    """Return whether an earlier attempt may have been in a tombstone that is gone.

    A record that a fence or a non-owner has begun since then lacks the partition's watermark.
    """
    operation = write.request.operation
    floor = write.state.nothing(write.key).floor
    is_covered = not is_keyed(operation) and operation_stamp(operation) <= floor
    return is_covered and not is_future_stamp(write.state, floor, write.wall_ms)
