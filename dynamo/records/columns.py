"""Decode a record with many values by column, so that little Python code runs for each value."""

from typing import Any, NamedTuple

from msgspec import DecodeError

from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.codec import (
    DIGEST_BYTES,
    EXPIRING_FORMAT,
    MARK_AT,
    MARK_BYTES,
    RECORD_FORMAT,
    RETRIED_FORMAT,
    has_valid_gaps,
)
from dynamo.records.expiry_times import NO_EXPIRIES
from dynamo.records.record import Record
from dynamo.records.shapes import decode_expiring, decode_plain, decode_retried
from dynamo.util.tuples import new_tuple


class Columns(NamedTuple):
    """A record whose values all have the same expiry."""

    record: Record
    """Its values are plain tuples, which have the fields of `Value` but not their names."""
    actors: tuple[Actor, ...]
    counters: tuple[int, ...]
    stamps: tuple[Stamp, ...]
    operations: tuple[OperationId, ...]
    payloads: tuple[bytes | None, ...]


def decode_columns(data: bytes) -> Columns | None:
    """Return None if the record needs `decode_record`, which also reports any corruption."""
    expiries: Any = NO_EXPIRIES
    try:
        form, body, retried = data[DIGEST_BYTES + 1], data[DIGEST_BYTES:], ()
        if form == RECORD_FORMAT:
            _, mark, vector, gaps, floor, retired, values = decode_plain(body)
        elif form == RETRIED_FORMAT:
            _, mark, vector, gaps, floor, retired, retried, values = decode_retried(body)
        elif form == EXPIRING_FORMAT:
            _, mark, vector, gaps, floor, retired, retried, expiries, values = decode_expiring(body)
        else:
            return None
    except DecodeError, IndexError, UnicodeDecodeError, RecursionError:
        return None
    if not values or data[MARK_AT : MARK_AT + MARK_BYTES] != mark:
        return None
    actors, counters, stamps, operations, payloads = zip(*values, strict=True)
    history = new_tuple(History, (vector, gaps or NO_GAPS))
    if gaps and not has_valid_gaps(history):
        return None
    if expiries and (expiries.keys() != set(operations) or len(set(expiries.values())) > 1):
        return None
    for actor, counter, _, _, _ in values:
        if counter > vector.get(actor, 0):
            return None
    record = new_tuple(Record, (history, floor, retired, values, retried, expiries))
    return new_tuple(Columns, (record, actors, counters, stamps, operations, payloads))
