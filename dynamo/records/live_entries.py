"""A quick decoder for readers of a document. It skips the history, which only a context needs.

This module stays uncompiled, because msgspec reads its annotations.

Readers do not validate each entry; they rely on the writer's validation and the record's checksum.
"""

from typing import Any, Final, NamedTuple

from msgspec import DecodeError, Raw
from msgspec.msgpack import Decoder

from dynamo.model.types import OperationId
from dynamo.records.codec import DIGEST_BYTES, EXPIRING_FORMAT, RECORD_FORMAT, RETRIED_FORMAT
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import are_distinct_writes, write_identity


class StoredEntry(NamedTuple):
    """See `Value`, whose annotations mypyc erases."""

    actor: str
    counter: int
    stamp: int
    operation: OperationId
    payload: bytes | None


_SHAPES: Final[dict[int, Any]] = {
    RECORD_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, list[StoredEntry]],
    RETRIED_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, Raw, list[StoredEntry]],
    EXPIRING_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, Raw, dict[bytes, int], list[StoredEntry]],
}
_DECODERS: Final = {form: Decoder(shape).decode for form, shape in _SHAPES.items()}


def decode_live_entries(data: bytes) -> tuple[list[StoredEntry], int, int] | None:
    """Return a document's entries, its highest stamp and the time in ms at which all expire.

    None means that it needs `live_payloads`: it is empty or corrupt, or has entries with different
    expiries.
    """
    try:
        form = data[DIGEST_BYTES + 1]
        fields = _DECODERS[form](data[DIGEST_BYTES:])
    except DecodeError, LookupError, UnicodeDecodeError, RecursionError:
        return None
    values: list[StoredEntry] = fields[-1]
    entries = [value for value in values if value.payload is not None]
    if not entries:
        return None
    operations = [value.operation for value in values]
    if not are_distinct_writes(operations):
        first = {write_identity(each.operation): each for each in reversed(entries)}
        entries = sorted(first.values())
    expiry_ms = NEVER
    if form == EXPIRING_FORMAT:
        ends = set(fields[-2].values())
        if len(ends) != 1 or len(fields[-2]) != len(set(operations)):
            return None
        (expiry_ms,) = ends
    return entries, max([value.stamp for value in values]), expiry_ms
