"""Validate the codec with which a table is opened, and recognize a typed one."""

from inspect import iscoroutinefunction
from typing import Any

from dynamo.codecs.values import MSGPACK, Codec
from dynamo.errors import InvalidRequest


def check_codec(codec: object) -> Codec:
    """Return the codec. Raises InvalidRequest if it is none, or is async."""
    if not isinstance(codec, Codec):
        raise InvalidRequest(
            f"codec must be MSGPACK, JSON, RAW, typed(TYPE) or a Codec, not {codec!r}"
        )
    if iscoroutinefunction(codec.encode) or iscoroutinefunction(codec.decode):
        raise InvalidRequest(f"the codec {codec.name} is async; give it plain functions")
    return codec


def name_format(codec: Codec) -> str:
    """Return the name of the format that a codec writes."""
    return MSGPACK.name if codec.name.startswith("typed(") else codec.name


def begin_update(codec: Codec) -> Codec:
    """Return the codec for one attempt of an update, which decodes the item and then encodes it.

    That of `typed` keeps the fields that its type lacks. Any other is returned as it is.
    """
    if (converter := find_converter(codec)) is None:
        return codec
    update = converter.begin_update()
    return Codec(codec.name, update.encode, update.decode)


def find_converter(codec: Codec) -> Any:
    """Return the converter behind a codec of `typed`, or None for any other."""
    converter: Any = getattr(codec.decode, "__self__", None)
    is_typed = hasattr(converter, "begin_update") and codec.encode == converter.encode
    return converter if is_typed else None
