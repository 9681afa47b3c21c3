"""Build a route's request from client input, the inverse of domain/json_messages.py.

Errors name the field and the expected form, never the value, which may be a card number.
"""

import base64
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from dynamo.toolkit.inputs.json_files import check_json_size
from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.json_messages import get_enum_names, is_map
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.route import Route, find_field

AMOUNT, CURRENCY = r"-?[0-9]{1,15}(\.[0-9]{1,9})?", "[A-Z]{3}"
INTEGER_RANGES = {
    FieldDescriptor.CPPTYPE_INT32: (-(2**31), 2**31 - 1),
    FieldDescriptor.CPPTYPE_UINT32: (0, 2**32 - 1),
    FieldDescriptor.CPPTYPE_INT64: (-(2**53), 2**53),
    FieldDescriptor.CPPTYPE_UINT64: (0, 2**53),
}
"""64-bit fields are limited to what every JSON library represents exactly."""
FLOAT_RANGE = (-1e38, 1e38)
PROBLEMS_MAX = 20
"""Invalid fields that one response lists."""


def build_request(route: Route, values: Mapping[str, Any]) -> Message:
    """Build the request from JSON values by public name. Raises HttpError."""
    request, parser = route.request_type(), _Parser()
    for name, value in values.items():
        if name in route.inputs:
            parser.set_field(*find_parent(request, route.inputs[name]), value, name)
        else:
            parser.reject_unknown(name[:64], route.inputs.keys() - route.path_names)
    if parser.problems:
        raise invalid(parser.problems)
    return request


def decode_texts(route: Route, pairs: Iterable[tuple[str, str]]) -> dict[str, Any]:
    """Convert the texts of a path, query or form to JSON values for `build_request`."""
    values: dict[str, Any] = {}
    for name, text in pairs:
        field = find_field(route.request_type, route.inputs[name]) if name in route.inputs else None
        value = text if field is None or _is_text(field) else _try_json(text)
        if field is not None and field.is_repeated and field.message_type is None:
            values.setdefault(name, []).append(value)
        elif name in values:
            raise invalid({name[:64]: f"{name[:64]} is given twice"})
        else:
            values[name] = value
    return values


def decode_body(body: bytes) -> dict[str, Any]:
    """Parse a JSON object; an empty body is an empty one."""
    try:
        check_json_size(body)
        values = json.loads(body or b"{}")
    except ValueError, RecursionError:
        values = None
    if not isinstance(values, dict):
        raise HttpError(400, "MALFORMED", "the body must be a JSON object")
    return values


def find_parent(message: Message, path: str) -> tuple[Message, Any]:
    """Return the message that holds the field at `path`, and the field's descriptor."""
    *parents, name = path.split(".")
    for parent in parents:
        message = getattr(message, parent)
    return message, message.DESCRIPTOR.fields_by_name[name]


class _Parser:
    def __init__(self) -> None:
        self.problems: dict[str, str] = {}

    def reject(self, name: str, problem: str) -> None:
        if len(self.problems) < PROBLEMS_MAX:
            self.problems[name] = f"{name} {problem}"

    def reject_unknown(self, name: str, known: Iterable[str]) -> None:
        self.reject(
            name, f"is not a field here; known fields: {', '.join(sorted(known)) or 'none'}"
        )

    def set_field(self, message: Message, field: Any, value: Any, name: str) -> None:
        if value is None and field.has_presence:
            return
        target = getattr(message, field.name)
        if is_map(field):
            self._fill_map(target, field.message_type.fields_by_name, value, name)
        elif field.is_repeated:
            self._fill_list(target, field, value, name)
        elif field.message_type is not None:
            self._fill_message(target, value, name)
        elif (scalar := self._parse_scalar(field, value, name)) is not None:
            setattr(message, field.name, scalar)

    def _fill_list(self, target: Any, field: Any, values: Any, name: str) -> None:
        if not isinstance(values, list):
            self.reject(name, "must be an array")
            return
        for index, value in enumerate(values):
            if field.message_type is not None:
                self._fill_message(target.add(), value, f"{name}[{index}]")
            elif (scalar := self._parse_scalar(field, value, f"{name}[{index}]")) is not None:
                target.append(scalar)

    def _fill_map(self, target: Any, entry: Any, values: Any, name: str) -> None:
        if not isinstance(values, dict):
            self.reject(name, "must be an object")
            return
        for text, value in values.items():
            key = self._parse_scalar(
                entry["key"], text if _is_text(entry["key"]) else _try_json(text), name
            )
            if key is None:
                continue
            if entry["value"].message_type is not None:
                self._fill_message(target[key], value, name)
            elif (scalar := self._parse_scalar(entry["value"], value, name)) is not None:
                target[key] = scalar

    def _fill_message(self, message: Message, values: Any, name: str) -> None:
        if not isinstance(values, dict):
            self.reject(name, "must be an object")
        elif isinstance(message, common_pb2.Money):
            self._fill_money(message, values, name)
        else:
            message.SetInParent()
            fields = message.DESCRIPTOR.fields_by_name
            for key, value in values.items():
                if key.isascii() and key.isidentifier() and key in fields:
                    self.set_field(message, fields[key], value, f"{name}.{key}")
                else:
                    self.reject_unknown(f"{name}.{key[:64]}", fields)

    def _fill_money(self, money: common_pb2.Money, values: dict[str, Any], name: str) -> None:
        code, amount = values.get("currency_code"), values.get("amount")
        if not (isinstance(code, str) and re.fullmatch(CURRENCY, code)):
            self.reject(f"{name}.currency_code", "must be three capital letters")
        elif not (isinstance(amount, str) and re.fullmatch(AMOUNT, amount)):
            self.reject(f"{name}.amount", 'must be a decimal string such as "8.99"')
        elif len(values) > 2:
            self.reject(name, "must have only currency_code and amount")
        else:
            money.CopyFrom(as_message(Money.of(code, amount)))

    def _parse_scalar(self, field: Any, value: Any, name: str) -> Any:
        """Return the value for protobuf, or None after recording a problem."""
        try:
            return _convert_scalar(field, value)
        except ValueError as error:
            self.reject(name, f"must be {error}")
            return None


def _convert_scalar(field: Any, value: Any) -> Any:
    """Raises ValueError with a description of the expected form."""
    if field.enum_type is not None:
        names = get_enum_names(field.enum_type)
        for number, name in names.items():
            if value == name:
                return number
        raise ValueError(f"one of {', '.join(names.values())}")
    if field.type == FieldDescriptor.TYPE_BYTES:
        try:  # Protobuf's JSON allows the standard alphabet and the URL-safe one.
            return base64.b64decode(str.translate(value, str.maketrans("-_", "+/")), validate=True)
        except TypeError, ValueError:
            raise ValueError("base64 with padding") from None
    if field.type == FieldDescriptor.TYPE_STRING:
        if not isinstance(value, str) or re.search("[\ud800-\udfff]", value):
            raise ValueError("a Unicode string")
        return value
    if field.type == FieldDescriptor.TYPE_BOOL:
        if not isinstance(value, bool):
            raise ValueError("true or false")
        return value
    is_integer = field.cpp_type in INTEGER_RANGES
    low, high = INTEGER_RANGES.get(field.cpp_type, FLOAT_RANGE)
    if type(value) not in (int, float) or not low <= value <= high or (is_integer and value % 1):
        raise ValueError(f"{'an integer' if is_integer else 'a number'} within the field's range")
    return int(value) if is_integer else value


def _is_text(field: Any) -> bool:
    return field.cpp_type in (FieldDescriptor.CPPTYPE_STRING, FieldDescriptor.CPPTYPE_ENUM)


def _try_json(text: str) -> Any:
    """Parse JSON, or an amount such as `8.99 USD`; return other text unchanged."""
    if re.fullmatch(f"{AMOUNT} {CURRENCY}", text):
        return dict(zip(("amount", "currency_code"), text.split(), strict=True))
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text
