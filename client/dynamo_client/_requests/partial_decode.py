"""A fast path that decodes only the value of a single-value record.

    digest · [format, mark, vector, gaps, floor, operations, …, [value]]
                      skipped ──────────────────────────────▶   read

Most records have one value, and most readers need only its payload and timestamp. A test checks
this layout against `dynamo.records.codec`.
"""

from typing import Any, Final, TypeAlias

from msgspec import DecodeError, Raw
from msgspec.msgpack import Decoder

from dynamo.records.codec import DIGEST_BYTES, EXPIRING_FORMAT, RECORD_FORMAT, RETRIED_FORMAT
from dynamo.records.expiry_times import NEVER

SoleValue: TypeAlias = tuple[bytes | None, int, int]
"""Payload, timestamp and expiry time in ms."""

_SOLE: TypeAlias = tuple[tuple[Raw, Raw, int, bytes, bytes | None]]
_SHAPES: Final[dict[int, Any]] = {
    RECORD_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, _SOLE],
    RETRIED_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, Raw, _SOLE],
    EXPIRING_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, Raw, dict[bytes, int], _SOLE],
}
_DECODERS: Final = {form: Decoder(shape).decode for form, shape in _SHAPES.items()}


def decode_sole_value(data: bytes) -> SoleValue | None:
    """Return a record's only value, or None if the record needs full decoding."""
    try:
        form = data[DIGEST_BYTES + 1]
        parts: tuple[Any, ...] = _DECODERS[form](data[DIGEST_BYTES:])
    except DecodeError, LookupError, RecursionError:
        return None  # the full decoder handles other shapes and reports corruption
    ((_, _, stamp, operation, payload),) = parts[-1]
    return payload, stamp, parts[-2].get(operation, NEVER) if form == EXPIRING_FORMAT else NEVER
