"""Store a protobuf message as a record, so that fields can be added."""

from typing import Any, TypeVar

from google.protobuf.message import DecodeError, Message

from dynamo_shop.domain.errors import UnreadableValue

_FORMAT = 1

AnyMessage = TypeVar("AnyMessage", bound=Message)


def encode_message(message: Message) -> list[Any]:
    return [_FORMAT, message.SerializeToString(deterministic=True)]


def decode_message(kind: type[AnyMessage], value: Any) -> AnyMessage:
    """Raises UnreadableValue."""
    try:
        format, data = value
        if format == _FORMAT:
            return kind.FromString(data)
    except (TypeError, ValueError, DecodeError) as error:
        raise UnreadableValue(
            f"cannot decode a stored {kind.__name__}: {error}; check what else writes to its table"
        ) from error
    raise UnreadableValue(f"unsupported {kind.__name__} format {format!r}; upgrade the shop")
