"""A codec for dataclasses, Pydantic models and other annotated types.

Values are stored as the maps and lists of the default codec, so untyped readers and `dynamo get`
can read them. msgspec converts and validates; it passes Pydantic models to Pydantic.
"""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, overload
from uuid import UUID

import msgspec

from dynamo.codecs.codec import V
from dynamo.errors import InvalidRequest
from dynamo_client.codecs import MSGPACK, Codec

_STORED_TYPES = (bytes, bytearray, datetime, date, time, timedelta, Decimal, UUID)


@overload
def typed(value_type: type[V]) -> Codec[V, V | None]: ...
@overload
def typed(value_type: object) -> Codec: ...
def typed(value_type: Any) -> Codec[Any, Any]:
    """Return a codec that reads and writes `value_type`, such as `Order` or `list[Order]`.

    A table with this codec is generic in that type. Writing a value that is not valid for it raises
    CannotEncode, and reading one raises CannotDecode. Raises InvalidRequest for an unsupported
    type.
    """
    name = value_type.__name__ if isinstance(value_type, type) else repr(value_type)
    try:
        if not _is_pydantic(value_type):
            msgspec.inspect.type_info(value_type)
    except (TypeError, NameError) as error:
        raise InvalidRequest(f"cannot build a codec for {name}: {error}") from None
    converter = _Converter(value_type)
    return Codec(f"typed({name})", converter.encode, converter.decode)


class _Converter:
    """A class rather than closures, so that a `Client` with this codec can be pickled."""

    def __init__(self, value_type: Any) -> None:
        self._type = value_type

    def encode(self, value: Any) -> bytes:
        plain = _dump_custom(value) if _is_pydantic(type(value)) else value
        plain = msgspec.to_builtins(plain, builtin_types=_STORED_TYPES, enc_hook=_dump_custom)
        payload = MSGPACK.encode(plain)
        self.decode(payload)  # dataclasses do not check their fields; never store what reads reject
        return payload

    def decode(self, payload: bytes) -> Any:
        plain = MSGPACK.decode(payload)
        if _is_pydantic(self._type):
            return _load_custom(self._type, plain)
        return msgspec.convert(plain, self._type, dec_hook=_load_custom)


def _is_pydantic(value_type: Any) -> bool:
    return isinstance(value_type, type) and hasattr(value_type, "__pydantic_validator__")


@cache
def _get_adapter(value_type: type) -> Any:
    try:
        from pydantic import TypeAdapter
    except ImportError:
        raise TypeError(f"type {value_type.__name__} is not supported; convert it first") from None
    return TypeAdapter(value_type)


def _dump_custom(value: Any) -> Any:
    if hasattr(value, "get_secret_value"):  # Pydantic would store asterisks
        return value.get_secret_value()
    value_type: type = type(value)
    mode = "python" if _is_pydantic(value_type) else "json"
    return _get_adapter(value_type).dump_python(value, mode=mode, by_alias=False, round_trip=True)


def _load_custom(value_type: type, plain: Any) -> Any:
    adapter = _get_adapter(value_type)
    return adapter.validate_python(plain, strict=False, by_alias=False, by_name=True)
