"""The OpenAPI description of the routes, derived from the protobuf descriptors."""

from collections.abc import Sequence
from typing import Any, TypeAlias

from google.protobuf.descriptor import FieldDescriptor

from dynamo_shop.domain.json_messages import get_enum_names, is_map
from dynamo_shop.gateway.parsing import AMOUNT, CURRENCY, INTEGER_RANGES
from dynamo_shop.gateway.policy import is_allowed
from dynamo_shop.gateway.route import ADDITION_ID, IDEMPOTENCY_KEY, REQUEST_ID, Route, find_field
from dynamo_shop.gateway.visit import KEY_PATTERN

Schema: TypeAlias = dict[str, Any]

_TEXT = {"type": "string"}


def _describe_object(properties: Schema, required: bool = True) -> Schema:
    schema = {"type": "object", "properties": properties, "additionalProperties": False}
    return schema | ({"required": list(properties)} if required and properties else {})


_MONEY = _describe_object(
    {
        "currency_code": _TEXT | {"pattern": f"^{CURRENCY}$"},
        "amount": _TEXT | {"pattern": f"^{AMOUNT}$", "examples": ["8.99"]},
    }
)
_ERROR = _describe_object(
    {
        "reason": _TEXT,
        "message": _TEXT,
        "fields": {"type": "array", "items": _describe_object({"field": _TEXT, "message": _TEXT})},
        "outcome": {"enum": ["not applied", "unknown"]},
    }
)


class OpenApi:
    """Describes operations, and collects the schemas that they refer to in `components`."""

    def __init__(self) -> None:
        self._schemas: Schema = {"Money": _MONEY, "Error": _describe_object({"error": _ERROR})}
        bearer = {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"}
        self.components = {"schemas": self._schemas, "securitySchemes": {"bearer": bearer}}

    def describe(self, route: Route) -> Schema:
        """Return the route's operation object."""
        fields = {name: find_field(route.request_type, at) for name, at in route.inputs.items()}
        in_body = [name for name in fields if route.has_body and name not in route.path_names]
        parameters = [
            self._describe_parameter(name, field, name in route.path_names)
            for name, field in fields.items()
            if name not in in_body
        ]
        if {REQUEST_ID, ADDITION_ID, IDEMPOTENCY_KEY} & set(route.bind.values()):
            key = {"name": "Idempotency-Key", "in": "header"}
            required = IDEMPOTENCY_KEY in route.bind.values()
            schema = _TEXT | {"pattern": f"^{KEY_PATTERN}$"}
            parameters.append(key | {"required": required, "schema": schema})
        result = _as_json(self._describe_message(route.response_type.DESCRIPTOR, False, route.hide))
        error = {"description": "An error", "content": _as_json(_refer("Error"))}
        success = {
            "description": "Success",
            "content": {"*/*": {}} if route.respond else result,
        }
        operation: Schema = {
            "operationId": "_".join([route.method.lower(), *_split_path(route.path)]),
            "tags": _split_path(route.path)[:1],
            "summary": route.summary,
            "description": f"Policy action: `{route.action}`.",
            "parameters": parameters,
            "responses": {"200": success, "4XX": error, "5XX": error},
        }
        if route.method == "GET":
            operation["responses"]["304"] = {"description": "The ETag in If-None-Match is current"}
        if in_body:
            body = {name: self._describe_field(fields[name], True) for name in in_body}
            operation["requestBody"] = {"content": _as_json(_describe_object(body, False))}
        if not route.is_anonymous:
            is_optional = is_allowed("", frozenset(), route.action)
            operation["security"] = [{"bearer": []}, *([{}] if is_optional else [])]
        return operation

    def _describe_parameter(self, name: str, field: Any, in_path: bool) -> Schema:
        schema = self._describe_field(field, True)
        form = {"content": _as_json(schema)} if field.message_type else {"schema": schema}
        return {"name": name, "in": "path" if in_path else "query", "required": in_path, **form}

    def _describe_message(self, message: Any, is_input: bool, hide: Sequence[str] = ()) -> Schema:
        if message.name == "Money":
            return _refer("Money")
        name = message.name + ("Input" if is_input else "")
        if not hide and name in self._schemas:
            return _refer(name)
        schema: Schema = {}
        if not hide:
            self._schemas[name] = schema  # before its fields, which may refer to it
        properties = {
            field.name: self._describe_field(field, is_input, _select_below(hide, field.name))
            for field in message.fields
            if field.name not in hide
        }
        schema |= _describe_object(properties, required=not is_input)
        return schema if hide else _refer(name)

    def _describe_field(self, field: Any, is_input: bool, hide: Sequence[str] = ()) -> Schema:
        if is_map(field):
            value = self._describe_value(field.message_type.fields_by_name["value"], is_input, ())
            return {"type": "object", "additionalProperties": value}
        schema = self._describe_value(field, is_input, hide)
        if field.is_repeated:
            return {"type": "array", "items": schema}
        return {"anyOf": [schema, {"type": "null"}]} if field.has_presence else schema

    def _describe_value(self, field: Any, is_input: bool, hide: Sequence[str]) -> Schema:
        if field.message_type is not None:
            return self._describe_message(field.message_type, is_input, hide)
        if field.enum_type is not None:
            return _TEXT | {"enum": list(get_enum_names(field.enum_type).values())}
        if field.cpp_type in INTEGER_RANGES:
            low, high = INTEGER_RANGES[field.cpp_type]
            return {"type": "integer"} | ({"minimum": low, "maximum": high} if is_input else {})
        others: dict[int, Schema] = {
            FieldDescriptor.TYPE_STRING: _TEXT,
            FieldDescriptor.TYPE_BYTES: _TEXT | {"contentEncoding": "base64url"},
            FieldDescriptor.TYPE_BOOL: {"type": "boolean"},
        }
        return others.get(field.type, {"type": "number" if is_input else ["number", "null"]})


def _select_below(paths: Sequence[str], name: str) -> list[str]:
    return [path.partition(".")[2] for path in paths if path.startswith(f"{name}.")]


def _split_path(path: str) -> list[str]:
    return [part.strip("{}").replace("-", "_") for part in path.split("/")[2:]]


def _refer(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def _as_json(schema: Schema) -> Schema:
    return {"application/json": {"schema": schema}}
