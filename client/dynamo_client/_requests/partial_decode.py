"""What a reader wants of a record, for a fraction of what decoding it costs.

    digest · [format, mark, vector, gaps, floor, operations, …, [value]]
                      skipped ──────────────────────────────▶   read

Almost every record has one value and its reader writes nothing back: the value's payload and stamp
are all that is used. The layout is that of `dynamo.records.codec`; a test holds both together.
"""

from typing import Any, Final, TypeAlias

from msgspec import Raw
from msgspec.msgpack import Decoder

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.records.codec import DIGEST_BYTES, EXPIRING_FORMAT, RECORD_FORMAT, RETRIED_FORMAT
from dynamo.records.expiry_times import NEVER

Seen: TypeAlias = tuple[bytes | None, int, int]
"""Payload, stamp, when it ends."""

_SOLE: TypeAlias = tuple[tuple[Raw, Raw, int, bytes, bytes | None]]
_SHAPES: Final[dict[int, Any]] = {
    RECORD_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, _SOLE],
    RETRIED_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, Raw, _SOLE],
    EXPIRING_FORMAT: tuple[int, Raw, Raw, Raw, Raw, Raw, Raw, dict[bytes, int], _SOLE],
}
_DECODERS: Final = {form: Decoder(shape).decode for form, shape in _SHAPES.items()}


def glance(data: bytes) -> Seen | None:
    """What is seen of a record with exactly one value; None: decode it."""
    try:
        form = data[DIGEST_BYTES + 1]
        parts: tuple[Any, ...] = _DECODERS[form](data[DIGEST_BYTES:])
    except Exception:  # whatever is said of bytes that are no record, or one with other parts
        return None
    value: tuple[Any, ...] = parts[-1][0]
    _, _, stamp, operation, payload = value
    return payload, stamp, parts[-2].get(operation, NEVER) if form == EXPIRING_FORMAT else NEVER


def glance_at_all(read: QuorumRead) -> tuple[bytes, Seen] | None:
    """The record that all answers are, and what is seen of it; None: merge them."""
    first = read.answers[0][1]
    for _, data in read.answers:
        if data != first:
            return None
    seen = None if first is None else glance(first)
    return None if first is None or seen is None else (first, seen)
