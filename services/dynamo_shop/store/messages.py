"""Protobuf messages as stored values: `[format, bytes]`."""

from contextlib import suppress
from typing import Any

from google.protobuf.message import DecodeError, Message

from dynamo_shop.domain.errors import MalformedRecord

_FORMAT = 1


def encode_message(message: Message) -> list[Any]:
    return [_FORMAT, message.SerializeToString(deterministic=True)]


def decode_message[Stored: Message](kind: type[Stored], value: Any) -> Stored:
    """Return an empty message for None. Raises UnreadableValue."""
    match value:
        case None:
            return kind()
        case [format, bytes(data)] if format == _FORMAT:
            with suppress(DecodeError):
                return kind.FromString(data)
    raise MalformedRecord(kind.__name__)
