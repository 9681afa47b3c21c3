"""Writing to an item whose stamps lie in the future, as after clocks were set back.

A coordinator refuses a write that is too old for the item and names a stamp that it would accept.
A caller that knows that no attempt was applied repeats the write under a new id with that stamp.

Invariant: watermarks never fall and a packed id never changes, so deduplication is unaffected.

See design/records.md#last-write-wins.
"""

from dynamo.errors import Code, Failure
from dynamo.model.types import ItemKey, OperationId
from dynamo.reasons import Reason
from dynamo.records.codec import decode_context, encode_context, parse_context
from dynamo.records.record import Record, operation_stamp


def newest_stamp(record: Record) -> int:
    """Return the highest stamp among the record's values, operation ids and watermark."""
    stamps = [operation_stamp(operation) for operation in record.operations]
    stamps += [max(value.stamp, operation_stamp(value.operation)) for value in record.values]
    return max([record.floor, *stamps])


def refuse_old_write(problem: str, newest: int) -> Failure:
    """Return a refusal that asks for a stamp just above the item's `newest`."""
    return Failure(Code.WRITE_TOO_OLD, f"{problem}; {Reason.STAMP_TOO_OLD} {newest + 1}")


def may_restamp(failure: Failure, *, is_keyed: bool = False, is_repeatable: bool = False) -> bool:
    """Return whether a failed write may be repeated under a new id with a later stamp.

    `is_repeatable`: the application chose the id, and may have sent it elsewhere too. `is_keyed`:
    the id comes from an idempotency key, so its attempts match whatever their stamps.
    """
    may_apply_twice = (failure.unknown or is_repeatable) and not is_keyed
    return failure.code == Code.WRITE_TOO_OLD and not may_apply_twice


def restamp(operation: OperationId, stamp: int) -> OperationId:
    """Return the id with its stamp raised to at least `stamp`."""
    if stamp <= operation_stamp(operation):
        return operation
    return OperationId(stamp.to_bytes(8, "big") + operation[8:])


def raise_stamp(key: ItemKey, context: bytes | None, stamp: int) -> bytes:
    """Return a context that covers the same values, with at least this stamp.

    It orders a write after a future value even at a coordinator that lacks that value.
    """
    seen = decode_context(key, context)
    return encode_context(key, seen._replace(stamp=max(seen.stamp, stamp)))


def compute_value_stamp(operation: OperationId, context: bytes | None) -> int:
    """Return the stamp that a coordinator gives to the value of this write."""
    return max(operation_stamp(operation), parse_context(context).stamp + 1 if context else 0)
