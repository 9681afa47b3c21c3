"""A quick decoder for readers of the commonest record: one value and no expiries.

It skips the operation ids, which only a merge needs. This module stays uncompiled, because msgspec
reads its annotations.
"""

from typing import Annotated, Final, Literal

from msgspec import DecodeError, Meta, Raw, Struct
from msgspec.msgpack import Decoder

from dynamo.records.codec import DIGEST_BYTES, RETRIED_FORMAT, decode_record
from dynamo.records.record import OPERATION_BYTES, Record
from dynamo.records.shapes import StoredGaps

_Counter = Annotated[int, Meta(ge=1)]


class PlainValue(Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """See `Value`."""

    actor: str
    counter: _Counter
    stamp: int
    operation: Annotated[bytes, Meta(min_length=OPERATION_BYTES, max_length=OPERATION_BYTES)]
    payload: bytes | None


class PlainRecord(Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """The fields of format 2 in `dynamo.records.codec`."""

    format: Literal[2]
    mark: Raw
    vector: dict[str, _Counter]
    gaps: StoredGaps
    floor: int
    operations: Raw
    values: tuple[PlainValue]


_decode: Final = Decoder(PlainRecord).decode
_decode_marked: Final = Decoder(
    tuple[Literal[3], Raw, dict[str, _Counter], StoredGaps, int, Raw, Raw, tuple[PlainValue]]
).decode


def decode_for_reading(data: bytes) -> Record | PlainRecord:
    """Decode a record that will not be merged or written. Raises CorruptData."""
    try:
        if data[DIGEST_BYTES + 1] == RETRIED_FORMAT:
            _, mark, vector, gaps, floor, ids, _, values = _decode_marked(data[DIGEST_BYTES:])
            record = PlainRecord(2, mark, vector, gaps, floor, ids, values)
        else:
            record = _decode(data[DIGEST_BYTES:])
    except DecodeError, IndexError, UnicodeDecodeError, RecursionError:
        return decode_record(data)
    (value,) = record.values
    # The vector becomes the reader's context, which must cover the value.
    return record if value.counter <= record.vector.get(value.actor, 0) else decode_record(data)
