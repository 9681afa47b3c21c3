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
    converter: Any = getattr(codec.decode, "__self__", None)
    if not hasattr(converter, "begin_update") or codec.encode != converter.encode:
        return codec
    update = converter.begin_update()
    return Codec(codec.name, update.encode, update.decode)
