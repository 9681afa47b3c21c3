"""Value serialization: msgpack (the default), JSON or raw bytes."""

import copyreg
import json
from collections.abc import Callable, Iterable
from typing import IO, Any, Final

import msgpack

from dynamo.codecs.codec import Codec as Codec
from dynamo.codecs.extension_types import pack_extension, unpack_extension
from dynamo.errors import CannotDecode, CannotEncode, reraise_interrupt


def encode_value(codec: Codec, value: Any) -> bytes:
    """Encode a value. Raises CannotEncode."""
    encode: Any = codec.encode  # a user's codec may return any type
    try:
        payload = encode(value)
    except Exception as error:
        reraise_interrupt(error)
        raise CannotEncode(f"{codec.name} cannot write the value: {error}") from error
    if type(payload) is not bytes:
        raise CannotEncode(f"{codec.name} encoded the value as {type(payload).__name__}, not bytes")
    return payload


def decode_value(codec: Codec, payload: bytes) -> Any:
    """Decode a value. Raises CannotDecode."""
    if codec is RAW:
        return payload
    try:
        return codec.decode(payload)
    except Exception as error:
        reraise_interrupt(error)
        raise _build_decode_error(codec, error) from error


def decode_values(codec: Codec, payloads: Iterable[bytes]) -> list[Any]:
    """Decode an item's siblings. Raises CannotDecode."""
    values = []
    for payload in payloads:
        try:
            values.append(codec.decode(payload))
        except Exception as error:
            reraise_interrupt(error)
            raise _build_decode_error(codec, error) from error
    return values


def _build_decode_error(codec: Codec, error: Exception) -> CannotDecode:
    return CannotDecode(f"the stored value was not written with {codec.name}: {error}")


def _encode_raw(value: Any) -> bytes:
    if type(value) is bytes:
        return value
    if not isinstance(value, bytes | bytearray | memoryview):
        raise TypeError(f"it is {type(value).__name__}, not bytes")
    return bytes(value)


def _encode_json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def _pack(value: Any) -> bytes:
    """Pack a value, or raise if it could not be unpacked again."""
    payload: bytes
    try:
        # Exact built-in types always unpack. The enclosing list takes up the one nesting level
        # that msgpack can write but not read.
        payload = msgpack.Packer(strict_types=True, default=_tuple_to_list).pack([value])
    except (TypeError, ValueError, OverflowError) as error:
        reraise_interrupt(error)
        payload = msgpack.packb(value, default=pack_extension)
    else:
        return payload[1:]
    try:
        _unpack(payload)
    except (TypeError, ValueError) as error:
        reraise_interrupt(error)
        problem = f"it could not be read back ({error!r}); use simpler keys or less nesting"
        raise ValueError(problem) from None
    return payload


def _tuple_to_list(value: object) -> list[Any]:
    if type(value) is not tuple:
        raise TypeError("not an exact built-in type")
    return list(value)


def _unpack(payload: bytes, object_hook: Callable[[Any], Any] | None = None) -> Any:
    try:
        return msgpack.unpackb(
            payload, strict_map_key=False, ext_hook=unpack_extension, object_hook=object_hook
        )
    except TypeError as error:  # a tuple key was unpacked as an unhashable list
        reraise_interrupt(error)
        return msgpack.unpackb(
            payload, strict_map_key=False, ext_hook=unpack_extension, object_pairs_hook=_build_dict
        )


def _unpack_preemptibly(payload: bytes) -> Any:
    return _unpack(payload, _keep)


def open_unpacker(stream: IO[bytes]) -> msgpack.Unpacker:
    """Return a reader of MSGPACK's format that can skip parts without building them."""
    return msgpack.Unpacker(
        stream,
        strict_map_key=False,
        ext_hook=unpack_extension,
        object_pairs_hook=_build_dict,
        read_size=1 << 16,
        max_buffer_size=0,  # no limit: a string that is skipped must fit
    )


def _keep(value: Any) -> Any:
    return value


def _build_dict(pairs: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
    return {lists_to_tuples(key): value for key, value in pairs}


def lists_to_tuples(value: Any) -> Any:
    """Make a decoded dict key or set element hashable again."""
    return tuple(map(lists_to_tuples, value)) if isinstance(value, list) else value


MSGPACK = Codec("msgpack", _pack, _unpack)
"""None, bool, int, float, str, bytes, list, dict, datetime, date, time, timedelta, Decimal and
UUID. Tuples return as lists, except as dict keys."""

PREEMPTIBLE_MSGPACK = MSGPACK._replace(decode=_unpack_preemptibly)
"""Calls Python code for each map that it decodes, which lets other threads run."""

JSON = Codec("json", _encode_json, json.loads)
"""UTF-8 JSON, which cannot hold bytes values."""

RAW: Final = Codec("raw", _encode_raw, bytes)
"""Bytes, untouched."""

CODECS = {codec.name: codec for codec in (MSGPACK, JSON, RAW)}


def _get_builtin_codec(name: str) -> Codec:
    return CODECS[name]


def _reduce_codec(codec: Codec) -> tuple[Any, ...]:
    """Pickle a built-in codec by name, because callers recognize it by its identity."""
    if codec is CODECS.get(codec.name):
        return _get_builtin_codec, (codec.name,)
    return Codec, tuple(codec)


copyreg.pickle(Codec, _reduce_codec)
