"""A codec for dataclasses, Pydantic models and other annotated types.

Values are stored as the maps and lists of the default codec, so untyped readers and `dynamo get`
can read them. msgspec converts and validates; it passes Pydantic models to Pydantic.
"""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from typing import Any, get_args, overload
from uuid import UUID

import msgspec

from dynamo.codecs.codec import V
from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo_client._requests.evolution import Aliases, find_aliases, load_with_text
from dynamo_client._requests.round_trip import find_loss
from dynamo_client._requests.unknown_fields import UnknownFields
from dynamo_client.codecs import MSGPACK, Codec

_STORED_TYPES = (bytes, bytearray, datetime, date, time, timedelta, Decimal, UUID)


class LossyValue(UserWarning):
    """The cause of a CannotEncode: a `typed` value would lose a field, or have a changed one."""


@overload
def typed(value_type: type[V]) -> Codec[V, V | None]: ...
@overload
def typed(value_type: object) -> Codec: ...
def typed(value_type: Any) -> Codec[Any, Any]:
    """Return a codec that reads and writes `value_type`, such as `Order` or `list[Order]`.

    Type checkers see a table with this codec as a table of that type, such as `Table[Order]`.
    `typed` raises InvalidRequest if it does not support the type.

    Writing a value that does not match the type raises CannotEncode, and reading such a value
    raises CannotDecode. Writing a value that would read back differently also raises CannotEncode.

    A stored value may have fields that `value_type` does not declare. `update`, `compare_and_set`
    and `transact` preserve those fields when they write the value back.
    """
    name = value_type.__name__ if isinstance(value_type, type) else repr(value_type)
    try:
        converter = _Converter(value_type, name)
    except (TypeError, NameError) as error:
        reraise_interrupt(error)
        raise InvalidRequest(f"cannot build a codec for {name}: {error}") from None
    return Codec(f"typed({name})", converter.encode, converter.decode)


class _Converter:
    """A class rather than closures, so that a `Client` with this codec can be pickled."""

    def __init__(self, value_type: Any, name: str) -> None:
        """Raises TypeError or NameError for an unsupported type."""
        self.value_type, self._name = value_type, name
        self.aliases: set[str] = set()
        """Those of the Pydantic models that were read so far."""
        self._uses_pydantic = _is_pydantic(value_type)
        if not self._uses_pydantic and _has_pydantic_annotation(value_type):
            _get_adapter(value_type)
            self._uses_pydantic = True
        if not self._uses_pydantic:
            msgspec.inspect.type_info(value_type)

    def encode(self, value: Any) -> bytes:
        payload = _dump(value)
        # Dataclasses do not check their fields; never store what reads reject.
        if loss := find_loss(value, self._load(MSGPACK.decode(payload)), self._name):
            raise LossyValue(loss)
        return payload

    def decode(self, payload: bytes) -> Any:
        try:
            return self._load(MSGPACK.decode(payload))
        except (ValueError, msgspec.ValidationError) as error:
            reraise_interrupt(error)
            try:
                return load_with_text(MSGPACK.decode(payload), partial(self._load, str_keys=True))
            except (ValueError, msgspec.ValidationError) as failure:
                reraise_interrupt(failure)
            raise

    def _load(self, plain: Any, *, str_keys: bool = False) -> Any:
        if self._uses_pydantic:
            return self._load_custom(self.value_type, plain)
        return msgspec.convert(
            plain, self.value_type, dec_hook=self._load_custom, str_keys=str_keys
        )

    def _load_custom(self, value_type: type, plain: Any) -> Any:
        aliases = _get_aliases(value_type)
        self.aliases |= aliases.names
        return _validate(value_type, plain, by_alias=False if aliases.are_ambiguous else None)

    def begin_update(self) -> _Update:
        return _Update(self)


class _Update:
    """The codec of one attempt of an update. It writes back the fields that its reads ignored."""

    def __init__(self, converter: _Converter) -> None:
        self._converter, self._unknown = converter, UnknownFields()

    def decode(self, payload: bytes) -> Any:
        value = self._converter.decode(payload)
        try:
            self._unknown.remember(value, MSGPACK.decode(_dump(value)), MSGPACK.decode(payload))
        except (TypeError, ValueError) as error:
            reraise_interrupt(error)  # otherwise the update may replace what cannot be written back
        return value

    def encode(self, value: Any) -> bytes:
        payload = self._converter.encode(value)
        if not self._unknown:
            return payload
        fields = self._unknown.find(value, MSGPACK.decode(payload))
        if self._unknown.losses:
            raise LossyValue(self._unknown.losses[0])
        expected: bytes | None = self._read_back(payload)
        if expected != self._read_back(payload):  # a validator uses the time or a random number
            expected = None
            fields = [field for field in fields if field.key not in self._converter.aliases]
        names = [field.name for field in fields]
        if extended := self._extend(value, payload, set(names), expected):
            return extended
        # A validator reads some of them, such as a renamed field, which would undo the update.
        kept, extended = set[str](), payload
        for name in dict.fromkeys(names):
            if longer := self._extend(value, payload, kept | {name}, expected):
                kept, extended = kept | {name}, longer
        return extended

    def _extend(
        self, value: Any, payload: bytes, names: set[str], expected: bytes | None
    ) -> bytes | None:
        """Return the payload with these fields, or None if it would not read back as `expected`."""
        dump = MSGPACK.decode(payload)
        for field in self._unknown.find(value, dump):
            if field.name in names:
                field.add()
        extended = MSGPACK.encode(dump)
        try:
            read = self._read_back(extended)
        except (ValueError, msgspec.ValidationError) as error:
            reraise_interrupt(error)
            return None
        return extended if expected in (None, read) else None

    def _read_back(self, payload: bytes) -> bytes:
        return _dump(self._converter.decode(payload))


def _dump(value: Any) -> bytes:
    plain = _dump_custom(value) if _is_pydantic(type(value)) else value
    plain = msgspec.to_builtins(plain, builtin_types=_STORED_TYPES, enc_hook=_dump_custom)
    return MSGPACK.encode(plain)


def _is_pydantic(value_type: Any) -> bool:
    return isinstance(value_type, type) and hasattr(value_type, "__pydantic_validator__")


def _has_pydantic_annotation(value_type: Any) -> bool:
    """Whether this is or holds an `Annotated` with a validator or tag, which msgspec ignores."""
    return any(
        getattr(each, "discriminator", None) or hasattr(each, "__get_pydantic_core_schema__")
        for each in getattr(value_type, "__metadata__", ())
    ) or any(map(_has_pydantic_annotation, get_args(value_type)))


@cache
def _get_adapter(value_type: type) -> Any:
    try:
        from pydantic import TypeAdapter
    except ImportError:
        raise TypeError(f"type {value_type.__name__} is not supported; convert it first") from None
    return TypeAdapter(value_type)


@cache
def _get_aliases(value_type: type) -> Aliases:
    adapter = _get_adapter(value_type)
    adapter.rebuild()  # a model may have deferred its schema
    return find_aliases(adapter.core_schema)


def _dump_custom(value: Any) -> Any:
    if hasattr(value, "get_secret_value"):  # Pydantic would store asterisks
        return value.get_secret_value()
    value_type: type = type(value)
    mode = "python" if _is_pydantic(value_type) else "json"
    return _get_adapter(value_type).dump_python(value, mode=mode, by_alias=False, round_trip=True)


def _validate(value_type: type, plain: Any, *, by_alias: bool | None) -> Any:
    """With `by_alias=None`, each model's configuration decides."""
    adapter = _get_adapter(value_type)
    try:
        return adapter.validate_python(plain, strict=False, by_alias=by_alias, by_name=True)
    except ValueError as error:
        reraise_interrupt(error)
        from pydantic import ValidationError

        if not isinstance(error, ValidationError):
            raise
        # Pydantic's own text quotes the input, where a SecretStr is plain text.
        problems = [
            f"{'.'.join(map(str, each['loc'])) or error.title}: {each['msg']}"
            for each in error.errors()
        ]
        raise ValueError("; ".join(problems)) from None
