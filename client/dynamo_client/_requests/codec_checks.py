"""Validate the codec with which a table is opened."""

from inspect import iscoroutinefunction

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
