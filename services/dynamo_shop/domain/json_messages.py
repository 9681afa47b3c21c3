"""The JSON form of protobuf messages, used by the REST API and by data exports.

    field names   as in the .proto file         enums   lower case, without the type's prefix
    Money         {currency_code, amount}       bytes   base64url
    unset message or optional field: null       every other field is always present

An amount is an exact decimal string with at least the currency's number of decimals.
"""

import base64
import json
import math
import re
from functools import cache
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from dynamo_protos.shop import common_pb2, privacy_pb2
from dynamo_shop.domain.money import DECIMALS, NANOS


def to_json(message: Message) -> dict[str, Any]:
    """Convert a message to JSON values."""
    if isinstance(message, common_pb2.Money):
        return {"currency_code": message.currency_code, "amount": format_amount(message)}
    fields: Any = message.DESCRIPTOR.fields
    return {field.name: _convert_field(message, field) for field in fields}


def format_amount(money: common_pb2.Money) -> str:
    nanos = money.units * NANOS + money.nanos
    units, fraction = divmod(abs(nanos), NANOS)
    decimals = f"{fraction:09}".rstrip("0").ljust(DECIMALS.get(money.currency_code, 2), "0")
    return f"{'-' if nanos < 0 else ''}{units}.{decimals}".rstrip(".")


def build_user_record(kind: str, message: Message) -> privacy_pb2.UserRecord:
    """Wrap a message for the response of ExportUserData."""
    return privacy_pb2.UserRecord(kind=kind, json=json.dumps(to_json(message)))


@cache
def get_enum_names(enum: Any) -> dict[int, str]:
    """Return the JSON name of each value of an enum descriptor."""
    prefix = re.sub(r"(?<!^)(?=[A-Z])", "_", enum.name).upper() + "_"
    return {value.number: value.name.removeprefix(prefix).lower() for value in enum.values}


def is_map(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _convert_field(message: Message, field: Any) -> Any:
    value = getattr(message, field.name)
    if not field.is_repeated:
        is_unset = field.has_presence and not message.HasField(field.name)
        return None if is_unset else _convert_value(field, value)
    if is_map(field):
        values = field.message_type.fields_by_name["value"]
        return {str(key): _convert_value(values, value[key]) for key in sorted(value)}
    return [_convert_value(field, each) for each in value]


def _convert_value(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        return to_json(value)
    if field.enum_type is not None:
        names = get_enum_names(field.enum_type)
        return names.get(value, names[0])
    if isinstance(value, bytes):
        return base64.urlsafe_b64encode(value).decode()
    return None if isinstance(value, float) and not math.isfinite(value) else value
