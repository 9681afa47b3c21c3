"""Finds a record's stage in the due index. Every write calls this, so it validates nothing."""

from typing import Final

from msgspec import DecodeError
from msgspec.msgpack import Decoder

from dynamo.due.index import DELETED_RECORD, EXPIRING_RECORD, Due
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.codec import DIGEST_BYTES, EXPIRING_FORMAT, ends_with_payload

_FORMAT_AT: Final = DIGEST_BYTES + 1
_unpack: Final = Decoder().decode


def find_record_due(data: bytes | None) -> Due | None:
    """Return a tombstone's newest operation or a value's first expiry; otherwise None."""
    if data is None or len(data) <= _FORMAT_AT:
        return None
    has_expiry, has_value = data[_FORMAT_AT] == EXPIRING_FORMAT, ends_with_payload(data)
    if has_value and not has_expiry:
        return None
    try:
        fields = _unpack(data[DIGEST_BYTES:])
        values = fields[-1]
        if has_value or any(value[-1] is not None for value in values):
            return (EXPIRING_RECORD, int(min(fields[-2].values()))) if has_expiry else None
        floor, operations = fields[4:6]
        newest = max([b"", *operations, *[value[3] for value in values]])
        stamp = max([floor, int.from_bytes(newest[:8], "big"), *[value[2] for value in values]])
        return DELETED_RECORD, stamp >> LOGICAL_BITS
    except (DecodeError, ArithmeticError, AttributeError, LookupError, TypeError, ValueError):
        return None  # the next read reports it
