"""Reads and writes the signed 64-bit integer in a strong item's value."""

import re
from typing import Final

from msgspec.msgpack import Decoder

from dynamo.messages.strong import AS_DECIMAL, AS_MSGPACK, INTEGER_LIMIT, Increment
from dynamo.strong.formats import UNPACK_ERRORS, pack

ENCODINGS: Final = {"msgpack": AS_MSGPACK, "json": AS_DECIMAL, "raw": AS_DECIMAL}
"""By the name of a table's codec."""

_FIELD_BYTES: Final = 8
_DECIMAL: Final = re.compile(rb"[ \t\r\n]{0,8}-?(0|[1-9][0-9]{0,18})[ \t\r\n]{0,8}")
_unpack_integer: Final = Decoder(int).decode


def is_int64(value: object) -> bool:
    """Return whether an increment can work with this value. A bool is not an integer."""
    return type(value) is int and -INTEGER_LIMIT <= value < INTEGER_LIMIT


def describe_non_integer(codec: str) -> str:
    return f"the item's value is not a 64-bit integer in {codec}; put one, or delete the item"


def read_integer(payload: bytes, increment: Increment) -> int | None:
    """Return the integer in a value, or None if it has none in the increment's encoding."""
    if increment.encoding == AS_MSGPACK:
        try:
            number: int = _unpack_integer(payload)
        except UNPACK_ERRORS:
            return None
    elif increment.encoding == AS_DECIMAL:
        if _DECIMAL.fullmatch(payload) is None:
            return None
        number = int(payload)
    else:
        start = increment.offset + len(increment.marker)
        field = payload[start : start + _FIELD_BYTES]
        if len(field) < _FIELD_BYTES or payload[increment.offset : start] != increment.marker:
            return None
        number = int.from_bytes(field, "little", signed=True)
    return number if is_int64(number) else None


def write_integer(payload: bytes, number: int, increment: Increment) -> bytes:
    """Return the value with `number` in place of its integer."""
    if increment.encoding == AS_MSGPACK:
        return pack(number)
    if increment.encoding == AS_DECIMAL:
        return str(number).encode()
    start = increment.offset + len(increment.marker)
    field = number.to_bytes(_FIELD_BYTES, "little", signed=True)
    return payload[:start] + field + payload[start + _FIELD_BYTES :]
