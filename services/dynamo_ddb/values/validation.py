"""Validate decoded JSON as attribute values, and normalize it."""

from binascii import a2b_base64, b2a_base64
from typing import TypeVar

from dynamo_ddb.errors import SerializationException, ValidationException, invalid_parameter
from dynamo_ddb.values.model import ALL_TYPES, SET_TYPES, Item, Value
from dynamo_ddb.values.numbers import normalize_number

MAX_DEPTH = 32
"""The most elements in the path of a value. A top-level attribute has depth 1."""
MAX_NAME_BYTES = 65_535

_T = TypeVar("_T")
_JSON_TYPES = {str: "string", bool: "boolean", list: "array", dict: "object"}
_EMPTY_SET = {
    "SS": "An string set  may not be empty",
    "NS": "An number set  may not be empty",
    "BS": "Binary sets should not be empty",
}


def normalize_item(raw: object, depth: int = 1) -> Item:
    """Return a normalized item or key. Its size is not checked.

    Raises SerializationException for a wrong JSON type, and otherwise ValidationException.
    """
    item = {}
    for name, value in expect_type(raw, dict).items():
        if not (0 < len(name) <= MAX_NAME_BYTES and name.isascii()):
            check_name(name)
        item[name] = normalize_value(value, depth)
    return item


def normalize_value(raw: object, depth: int = 1) -> Value:
    """Return a normalized value for a path of `depth` elements. Raises as `normalize_item` does."""
    if depth > MAX_DEPTH:
        raise ValidationException("Nesting Levels have exceeded supported limits")
    if type(raw) is not dict or len(raw) != 1:
        raw = _drop_unset_members(raw)
    ((kind, content),) = raw.items()
    if type(content) is str:
        if kind == "S":
            if not content.isascii():
                check_text(content)
            return raw
        if kind == "N":
            number = normalize_number(content)
            return raw if number is content else {"N": number}
    if content is None or kind not in ALL_TYPES:
        raise _no_type()
    if kind == "M":
        return {"M": normalize_item(content, depth + 1)}
    if kind == "L":
        return {"L": [normalize_value(each, depth + 1) for each in expect_type(content, list)]}
    if kind in SET_TYPES:
        return {kind: _normalize_set(kind, expect_type(content, list))}
    if kind in ("BOOL", "NULL"):
        if not expect_type(content, bool) and kind == "NULL":
            raise invalid_parameter("Null attribute value types must have the value of true")
        return raw
    return {kind: _NORMALIZE_SCALAR[kind](expect_type(content, str))}


def expect_type(raw: object, expected: type[_T]) -> _T:
    """Return `raw` if it has the expected JSON type; otherwise raise SerializationException."""
    if not isinstance(raw, expected):
        found = "null" if raw is None else _JSON_TYPES.get(type(raw), "number")
        raise SerializationException(f"Expected a JSON {_JSON_TYPES[expected]}, found {found}")
    return raw


def check_text(text: str) -> str:
    """Return `text` if UTF-8 can encode it."""
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise invalid_parameter(
            f"A string has an unpaired surrogate at position {error.start}; send it as binary"
        ) from None
    return text


def check_name(name: str) -> str:
    """Return `name` if it is a valid attribute name."""
    if not name:
        raise invalid_parameter("Empty attribute name")
    if len(check_text(name).encode()) > MAX_NAME_BYTES:
        raise invalid_parameter("Attribute name is too large, must be less than 65536 bytes")
    return name


def _drop_unset_members(raw: object) -> Value:
    """Some SDKs send the other types as null. DynamoDB ignores those, and unknown members."""
    members = {} if raw is None else expect_type(raw, dict)
    value = {kind: members[kind] for kind in ALL_TYPES if members.get(kind) is not None}
    if not value:
        raise _no_type()
    if len(value) > 1:
        raise ValidationException(
            "Supplied AttributeValue has more than one datatypes set, must contain exactly one of "
            "the supported datatypes"
        )
    return value


def _no_type() -> ValidationException:
    return ValidationException(
        "Supplied AttributeValue is empty, must contain exactly one of the supported datatypes"
    )


def _normalize_binary(text: str) -> str:
    if len(text) % 4:
        raise SerializationException(
            f"Base64 encoded length is expected a multiple of 4 bytes but found: {len(text)}"
        )
    try:
        return b2a_base64(a2b_base64(text, strict_mode=True), newline=False).decode()
    except ValueError as error:
        raise SerializationException(f"Invalid Base64: {error}") from None


_NORMALIZE_SCALAR = {"S": check_text, "N": normalize_number, "B": _normalize_binary}


def _normalize_set(kind: str, raw: list[object]) -> list[str]:
    if not raw:
        raise invalid_parameter(_EMPTY_SET[kind])
    normalize = _NORMALIZE_SCALAR[kind[0]]
    members = [normalize(expect_type(each, str)) for each in raw]
    if len(set(members)) == len(members):
        return members
    if kind == "NS":
        raise ValidationException("Input collection contains duplicates")
    suffix = "of type BS" if kind == "BS" else ""
    listed = ", ".join(members)[:1024]
    raise invalid_parameter(f"Input collection [{listed}]{suffix} contains duplicates.")
