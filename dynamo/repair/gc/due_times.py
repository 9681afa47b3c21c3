"""Finds a record's stage in the due index. Every write calls this, so it validates nothing."""

from typing import Final

from msgspec import DecodeError
from msgspec.msgpack import Decoder

from dynamo.due.index import DELETED_RECORD, EXPIRING_HINT, EXPIRING_RECORD, STRIPPED_RECORD, Due
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.codec import DIGEST_BYTES, EXPIRING_FORMAT, ends_with_payload
from dynamo.records.expiry_times import share_expiries

_FORMAT_AT: Final = DIGEST_BYTES + 1
_unpack: Final = Decoder().decode


def find_record_due(data: bytes | None) -> Due | None:
    """Return a tombstone's newest operation or a value's first expiry; otherwise None."""
    try:
        if data is None or (data[_FORMAT_AT] != EXPIRING_FORMAT and ends_with_payload(data)):
            return None
        fields = _unpack(data[DIGEST_BYTES:])
        if fields[0] == EXPIRING_FORMAT:
            expiries, values = fields[-2:]
            if len(values) > 1:
                expiries = share_expiries([v[3] for v in values], expiries)
            ends = [expiries[v[3]] for v in values if v[4] is not None and v[3] in expiries]
            if ends:
                return EXPIRING_RECORD, int(min(ends))
            return (STRIPPED_RECORD, int(min(expiries.values()))) if expiries else None
        stamp, newest = fields[4], max(fields[5]) if fields[5] else b""
        for value in fields[-1]:
            if value[4] is not None:
                return None
            stamp, newest = max(stamp, value[2]), max(newest, value[3])
        return DELETED_RECORD, max(stamp, int.from_bytes(newest[:8], "big")) >> LOGICAL_BITS
    except DecodeError, ArithmeticError, AttributeError, LookupError, TypeError, ValueError:
        return None  # the next read reports it


def find_expiry_due(data: bytes | None) -> Due | None:
    """Like `find_record_due`, but return None without decoding if there is no expiry."""
    if data is None or len(data) <= _FORMAT_AT or data[_FORMAT_AT] != EXPIRING_FORMAT:
        return None
    return find_record_due(data)


def find_stripped_due(data: bytes | None) -> Due | None:
    """Return the first expiry of a record's stripped values, even if it has others; or None."""
    if data is None or len(data) <= _FORMAT_AT or data[_FORMAT_AT] != EXPIRING_FORMAT:
        return None
    try:
        expiries, values = _unpack(data[DIGEST_BYTES:])[-2:]
        expiries = share_expiries([v[3] for v in values], expiries)
        ends = [expiries[v[3]] for v in values if v[4] is None and v[3] in expiries]
        return (STRIPPED_RECORD, int(min(ends))) if ends else None
    except DecodeError, ArithmeticError, AttributeError, LookupError, TypeError, ValueError:
        return None


def find_hint_due(data: bytes | None) -> Due | None:
    """Return the first expiry of a hint's payloads, or None."""
    due = find_expiry_due(data)
    return (EXPIRING_HINT, due[1]) if due is not None and due[0] == EXPIRING_RECORD else None


def find_deletion_due(data: bytes | None) -> Due | None:
    """Like `find_record_due`, but return None without decoding if there is clearly a value."""
    return None if data is None or ends_with_payload(data) else find_record_due(data)
