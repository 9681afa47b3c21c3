r"""An item as a JSON record, for `dynamo export` and `import`.

    {"key": "alice", "values": [["apples"]]}                 values of the default codec, as JSON
    {"key": "price", "typed_values": [{"$decimal": "1.5"}]}  the same, with types that JSON lacks
    {"key": "cfg", "sort_key": "a", "text": ["{\"a\": 1}"]}  bytes that are text
    {"key_base64": "/w==", "base64": ["kwEC", "AA=="]}       any other bytes

Invariant: row_of(line_of(row)) == row. The first form that preserves the bytes is used. Several
values are siblings; the optional list `expires_at` has one time for each.
"""

import json
import reprlib
from base64 import b64decode, b64encode
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo.records.expiry_times import NEVER
from dynamo.toolkit.inputs.json_files import check_json_depth, check_json_size, parse_json
from dynamo.toolkit.inputs.records import Record, list_fields
from dynamo.toolkit.inputs.sizes import TOO_MANY_ELEMENTS, is_dense_json
from dynamo.toolkit.terminal import escape_controls
from dynamo_client._requests.arguments import as_key
from dynamo_client._requests.ttl import parse_ttl_ms
from dynamo_client.codecs import MSGPACK
from dynamo_client.transfer.typed_json import add_tags, has_extended_types, resolve_tags

KEY_FIELDS = ("key", "sort_key", "key_base64", "sort_key_base64")
VALUE_FIELDS = ("value", "values", "typed_values", "text", "base64", "payloads")
FIELDS = (*KEY_FIELDS, *VALUE_FIELDS, "expires_at", "ttl")

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
_EXPECTED_FORM = 'expected {"key": ..., "value": ...}; for your own records use --key FIELD'


class ExactBytes(bytes):
    """A payload that a file holds as text or bytes. Any other payload is a value in msgpack."""

    __slots__ = ()


class Row(NamedTuple):
    """An item without its history: its keys, and each sibling's bytes."""

    key: bytes
    sort_key: bytes
    payloads: tuple[bytes, ...]
    expiries_ms: tuple[int, ...] = ()
    """Each sibling's expiry in Unix time, or NEVER. If empty, `ttl` applies."""
    ttl: str | None = None
    """A TTL that starts at the import; None is the table's default."""


def format_line(row: Row) -> bytes:
    """Return the row as a line of JSON, with its newline."""
    return format_record(build_record(row))


def format_record(record: Record) -> bytes:
    """Return a line of JSON in UTF-8, with its control characters escaped."""
    line = json.dumps(record)  # over twice as fast, and the same unless it escapes a character
    if "\\u" in line:
        line = escape_controls(json.dumps(record, ensure_ascii=False))
    return line.encode() + b"\n"


def parse_line(line: bytes) -> Row:
    """Invert `format_line`. Raises InvalidRequest."""
    try:
        record = parse_json(line)
    except ValueError as error:
        raise InvalidRequest(f"it is not JSON: {error}") from None
    if not isinstance(record, dict):
        raise InvalidRequest("it is not a JSON object")
    return parse_record(record)


def build_record(row: Row) -> Record:
    """Return the row's fields as JSON types."""
    record = _build_key_field("key", row.key)
    if row.sort_key:
        record |= _build_key_field("sort_key", row.sort_key)
    if (values := to_json_values(row.payloads)) is not None:
        record["values"] = values
    elif (values := _build_typed_values(row.payloads)) is not None:
        record["typed_values"] = values
    elif None not in (texts := [_decode_utf8(payload) for payload in row.payloads]):
        record["text"] = texts
    else:
        record["base64"] = [b64encode(payload).decode() for payload in row.payloads]
    if row.expiries_ms:
        record["expires_at"] = [format_expiry(each) for each in row.expiries_ms]
    return record


def parse_record(record: Record) -> Row:
    """Invert `build_record`; also accept `value` and `ttl`. Raises InvalidRequest."""
    if unknown := record.keys() - FIELDS:
        raise InvalidRequest(f"unknown fields: {list_fields(sorted(unknown))}; {_EXPECTED_FORM}")
    key = _parse_key_field(record, "key")
    if not key:
        raise InvalidRequest(f"`key` is missing or empty; {_EXPECTED_FORM}")
    forms = [form for form in VALUE_FIELDS if form in record]
    if len(forms) != 1:
        raise InvalidRequest(f"found {len(forms)} value fields; {_EXPECTED_FORM}")
    (form,) = forms
    values = [record[form]] if form == "value" else record[form]
    if not isinstance(values, list) or not values:
        raise InvalidRequest(f"`{form}` must list at least one sibling; {_EXPECTED_FORM}")
    ttl = None if record.get("ttl") == "" else record.get("ttl")
    parse_ttl_ms(ttl)
    expiries_ms = _parse_expiries(record.get("expires_at"), len(values))
    if ttl and expiries_ms:
        raise InvalidRequest("give either `ttl` or `expires_at`, not both")
    payloads = tuple(encode_field(form, each) for each in values)
    if form in ("text", "base64", "payloads"):
        payloads = tuple(map(ExactBytes, payloads))
    return Row(key, _parse_key_field(record, "sort_key"), payloads, expiries_ms, ttl)


def check_json_cells(texts: Sequence[str | bytes]) -> None:
    """Raise InvalidRequest if a row's JSON cells are too large to parse."""
    if is_dense_json(texts):
        raise InvalidRequest(TOO_MANY_ELEMENTS)


def parse_key(field: str, value: object) -> bytes:
    """Convert a field to a key; numbers, dates and UUIDs become text. Raises InvalidRequest."""
    if value is None:
        return b""
    if isinstance(value, str | bytes):
        return as_key(value)
    if isinstance(value, date):
        return value.isoformat().encode()
    if isinstance(value, float) and abs(value) < 2**53:  # larger ids have already lost digits
        return str(value).removesuffix(".0").encode()
    if isinstance(value, int | Decimal | UUID) and not isinstance(value, bool):
        return str(value).encode()
    raise InvalidRequest(f"`{field}` must be text or an exact number, not {reprlib.repr(value)}")


def encode_field(form: str, value: Any) -> bytes:
    """Return the bytes that a value of one of `VALUE_FIELDS` stands for. Raises InvalidRequest."""
    try:
        match form:
            case "text":
                return str.encode(value)
            case "base64":
                return b64decode(value, validate=True)
            case "payloads":
                return memoryview(value).tobytes()
        return MSGPACK.encode(resolve_tags(value) if form == "typed_values" else value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidRequest(f"cannot store {reprlib.repr(value)} as {form}: {error}") from None


def format_expiry(expires_ms: int) -> str:
    """Return an ISO 8601 time in UTC, or `never`."""
    if expires_ms == NEVER:
        return "never"
    return (_EPOCH + expires_ms * _MILLISECOND).isoformat(timespec="milliseconds")


def to_json_values(payloads: Sequence[bytes]) -> list[Any] | None:
    """Return the default codec's values if JSON preserves them byte for byte, else None."""
    if ExactBytes in map(type, payloads):
        return None
    try:
        values = [MSGPACK.decode(payload) for payload in payloads]
        again = _through_json(values)
        return values if [*map(MSGPACK.encode, again)] == [*payloads] else None
    except Exception:  # as with every codec: bytes that it did not write may raise anything
        return None


def _build_typed_values(payloads: Sequence[bytes]) -> list[Any] | None:
    if ExactBytes in map(type, payloads):
        return None
    try:
        values = [MSGPACK.decode(payload) for payload in payloads]
        if not has_extended_types(values):
            return None  # `text` and `base64` are what every release can import
        tagged = _through_json(add_tags(values))
        return tagged if [*map(MSGPACK.encode, resolve_tags(tagged))] == [*payloads] else None
    except Exception:  # see `to_json_values`
        return None


def _through_json(values: list[Any]) -> list[Any]:
    """Write and parse the values at the depth that they have in a record.

    msgspec is faster than `json`, and writes what JSON lacks as other values instead of raising.
    """
    text = msgspec.json.encode([values]).decode()
    check_json_size(text)
    record: list[list[Any]] = msgspec.json.decode(text)
    check_json_depth(record, text)
    return record[0]


def _parse_expiries(field: object, siblings: int) -> tuple[int, ...]:
    if field in (None, "", []):
        return ()
    times = field if isinstance(field, list) else [field] * siblings
    if len(times) != siblings:
        raise InvalidRequest(f"`expires_at` has {len(times)} times for {siblings} values")
    return tuple(map(_parse_expiry, times))


def _parse_expiry(value: object) -> int:
    if value == "never":
        return NEVER
    try:
        moment = datetime.fromisoformat(str(value))
        if moment.tzinfo is not None:
            return (moment - _EPOCH) // _MILLISECOND
    except ValueError as error:
        reraise_interrupt(error)
    expected = "a time with a zone, such as 2030-01-31T12:00:00Z, or `never`"
    raise InvalidRequest(f"`expires_at` is {reprlib.repr(value)}; expected {expected}")


def _parse_key_field(record: Record, name: str) -> bytes:
    if encoded := record.get(f"{name}_base64"):
        return encode_field("base64", encoded)
    return parse_key(name, record.get(name))


def _build_key_field(name: str, key: bytes) -> dict[str, Any]:
    text = _decode_utf8(key)
    return {f"{name}_base64": b64encode(key).decode()} if text is None else {name: text}


def _decode_utf8(payload: bytes) -> str | None:
    try:
        return payload.decode()
    except UnicodeDecodeError:
        return None
