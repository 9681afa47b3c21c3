"""Tells the hints that hold a write from those that hold only a touch.

Invariant: a hint stands for an owner in a read only if it holds a write that was meant for that
owner. A touch sends a fallback node the copy that it has read, with a later expiry. If a read
counted that hint, one owner's copy would answer twice.

Such a hint is flagged by a reserved operation id in its record. The flag is thus as durable as the
hint, and follows it to other fallback nodes. It is removed before an owner gets the record.

    flag = stamp 0 (8 bytes) + "only" + the record's mark (8)

The mark ties the flag to one version, so a later write never inherits it.
"""

from typing import Final

from dynamo.model.types import OperationId
from dynamo.records.codec import MARK_AT, MARK_BYTES, decode_record, encode_record
from dynamo.records.record import OVERWRITTEN

_PREFIX: Final = bytes(8) + b"only"


def holds_write(hint: bytes) -> bool:
    """Return whether a hint's record lacks the flag. Raises CorruptData."""
    flag = _build_flag(hint)
    return hint.find(flag) < 0 or flag not in decode_record(hint).operations


def add_touch_flag(hint: bytes) -> bytes:
    """Return the record with the flag. Raises CorruptData."""
    record = decode_record(hint)
    operations = {_build_flag(hint): OVERWRITTEN, **record.operations}
    return encode_record(record._replace(operations=operations))


def remove_touch_flag(hint: bytes) -> bytes:
    """Return the record without the flag. Raises CorruptData."""
    if holds_write(hint):
        return hint
    record = decode_record(hint)
    operations = dict(record.operations)
    del operations[_build_flag(hint)]
    return encode_record(record._replace(operations=operations))


def _build_flag(hint: bytes) -> OperationId:
    return OperationId(_PREFIX + hint[MARK_AT : MARK_AT + MARK_BYTES])
