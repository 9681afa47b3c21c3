"""Validate decoded JSON as attribute values, and normalize it."""

from binascii import a2b_base64, b2a_base64
from typing import Any

from dynamo.transactions.dynamodb.errors import (
    DynamoDBError,
    SerializationException,
    ValidationException,
    invalid_parameter,
)
from dynamo.transactions.dynamodb.values.model import ALL_TYPES, SET_TYPES, Item, Value
from dynamo.transactions.dynamodb.values.numbers import normalize_number
from dynamo.transactions.dynamodb.values.size import (
    MAX_ITEM_BYTES,
    SizeBudget,
    container_size,
    number_size,
    text_size,
    value_size,
)

MAX_DEPTH = 32
"""The most elements in the path of a value. A top-level attribute has depth 1."""
MAX_NAME_BYTES = 65_535
MAX_VALUE_BYTES = 2 * 1024 * 1024
"""Of an operand, which may be larger than an item."""

_ITEM_TOO_LARGE = "Item size has exceeded the maximum allowed size"
_VALUE_TOO_LARGE = "A value has exceeded the maximum allowed size of 2 MB"
_SET_STEP = 1024
"""Members of a set that are normalized between two checks of the size."""
_JSON_TYPES = {str: "string", bool: "boolean", list: "array", dict: "object"}
_EMPTY_SET = {
    "SS": "An string set  may not be empty",
    "NS": "An number set  may not be empty",
    "BS": "Binary sets should not be empty",
}


def normalize_item(raw: object, budget: SizeBudget | None = None) -> Item:
    """Return a normalized item or key of at most 400 KB, or within `budget`.

    Raises SerializationException for a wrong JSON type, and otherwise ValidationException.
    """
    budget = budget or SizeBudget(MAX_ITEM_BYTES, _ITEM_TOO_LARGE)
    return _normalize_map(expect_type(raw, dict), 1, budget)


def normalize_value(raw: object, depth: int = 1, budget: SizeBudget | None = None) -> Value:
    """Return a normalized value for a path of `depth` elements. Raises as `normalize_item` does."""
    return _normalize(raw, depth, budget or SizeBudget(MAX_VALUE_BYTES, _VALUE_TOO_LARGE))


def measure_normal_item(raw: Any, size_max: int) -> int:
    """Return the size of a decoded item that `normalize_item` would neither change nor refuse.

    Return -1 for any other, or if it has more than `size_max` bytes, which is at most
    MAX_NAME_BYTES. Names and top-level strings are checked and measured in bulk.
    """
    if type(raw) is not dict or len(raw) > size_max or "" in raw:
        return -1
    left = size_max
    texts: list[Any] = list(raw)
    try:
        for value in raw.values():
            if len(value) != 1:
                return -1
            if "S" in value:
                texts.append(value["S"])
            elif "N" in value:
                number = value["N"]
                if type(number) is not str or normalize_number(number) != number:
                    return -1
                left -= number_size(number)
            else:
                budget = SizeBudget(left, "")
                if (normal := _normalize(value, 1, budget)) is not value and normal != value:
                    return -1
                left = budget.left
        left -= len("".join(texts).encode())
    except DynamoDBError, TypeError, UnicodeEncodeError:
        return -1
    return size_max - left if left >= 0 else -1


def _normalize_map(raw: dict[str, object], depth: int, budget: SizeBudget) -> Item:
    item = {}
    for name, value in raw.items():
        size = len(name)
        if not (str.isascii(name) and 0 < size <= MAX_NAME_BYTES):  # TypeError for bytes
            size = text_size(check_name(name))
        budget.left -= size  # The value's charge checks the sum.
        item[name] = _normalize(value, depth, budget)
    return item


def _normalize(raw: object, depth: int, budget: SizeBudget) -> Value:
    if depth > MAX_DEPTH:
        raise ValidationException("Nesting Levels have exceeded supported limits")
    if type(raw) is not dict or len(raw) != 1:
        raw = _drop_unset_members(raw)
    ((kind, content),) = raw.items()
    if kind == "S" and type(content) is str:
        budget.charge(len(content) if content.isascii() else text_size(check_text(content)))
        return raw
    if kind == "N" and type(content) is str:
        number = normalize_number(content)
        budget.charge(number_size(number))
        return raw if number is content else {"N": number}
    if content is None or kind not in ALL_TYPES:
        raise _no_type()
    if kind == "M":
        budget.charge(container_size(len(expect_type(content, dict))))
        return {"M": _normalize_map(content, depth + 1, budget)} if content else raw
    if kind == "L":
        budget.charge(container_size(len(expect_type(content, list))))
        return {"L": [_normalize(each, depth + 1, budget) for each in content]} if content else raw
    if kind in SET_TYPES:
        return {kind: _normalize_set(kind, expect_type(content, list), budget)}
    if kind in ("BOOL", "NULL"):
        if not expect_type(content, bool) and kind == "NULL":
            raise invalid_parameter("Null attribute value types must have the value of true")
    else:
        raw = {kind: _NORMALIZE_SCALAR[kind](expect_type(content, str))}
    budget.charge(value_size(raw))
    return raw


def expect_type[T](raw: object, expected: type[T]) -> T:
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
    """Some SDKs send the other types as null."""
    members = {} if raw is None else expect_type(raw, dict)
    value = {kind: members[kind] for kind in ALL_TYPES if members.get(kind) is not None}
    if not value:
        raise _no_type()
    for name, content in members.items():
        if content is not None and name not in value:
            raise ValidationException(
                f"The member {name[:255]} of an AttributeValue is not supported by dynamo-kv; "
                "remove it"
            )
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


def _normalize_set(kind: str, raw: list[object], budget: SizeBudget) -> list[str]:
    if not raw:
        raise invalid_parameter(_EMPTY_SET[kind])
    normalize = _NORMALIZE_SCALAR[kind[0]]
    members: list[str] = []
    for start in range(0, len(raw), _SET_STEP):
        step = [normalize(expect_type(each, str)) for each in raw[start : start + _SET_STEP]]
        budget.charge(value_size({kind: step}))
        members += step
    if len(set(members)) == len(members):
        return members
    if kind == "NS":
        raise ValidationException("Input collection contains duplicates")
    suffix = "of type BS" if kind == "BS" else ""
    listed = ", ".join(members)[:1024]
    raise invalid_parameter(f"Input collection [{listed}]{suffix} contains duplicates.")
