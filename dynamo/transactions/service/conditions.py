"""Turns the changes of a request into the engine's update functions."""

import operator
from decimal import Decimal
from typing import Any

from dynamo.errors import CannotDecode, DynamoError, InvalidRequest, ValueTooLarge
from dynamo.toolkit.process import offload
from dynamo.transactions.errors import ConditionFailed
from dynamo.transactions.schema import Field, extract_field
from dynamo.transactions.service.requests import Change, Reason, compute_etag, decode, encode
from dynamo.transactions.values import KEEP, OnFields, Update

VALUE_BYTES_MAX = 1 << 20
"""One encoded value of a request. Raising it: decoding holds the node's loop for longer."""
COMPARISONS_MAX = 32

_ORDERS = {"lt": operator.lt, "le": operator.le, "gt": operator.gt, "ge": operator.ge}


def parse_value(payload: object, field: str) -> Any:
    """Decode a caller's value. Raises InvalidRequest, which names `field`."""
    if not isinstance(payload, bytes | None):
        raise InvalidRequest(f"{field} must be an encoded value")
    if payload is not None and len(payload) > VALUE_BYTES_MAX:
        raise ValueTooLarge(f"{field} has {len(payload)} bytes; the limit is {VALUE_BYTES_MAX}")
    try:
        return decode(payload)
    except CannotDecode:
        raise InvalidRequest(f"{field} is not valid MessagePack") from None


def build_update(change: Change, field: str) -> Update:
    """Return a function that raises ConditionFailed or gives the item's new value."""
    offload.charge(len(change.value or b""))
    value = parse_value(change.value, f"{field}.put")
    if change.action == "put" and value is None:
        raise InvalidRequest(f"{field}.put cannot be null, which means missing; use delete")
    if len(change.comparisons) > COMPARISONS_MAX:
        raise InvalidRequest(f"{field}.comparisons can have {COMPARISONS_MAX} elements")
    tests = [
        (Field(each.path), each.operator, parse_value(each.value, f"{field}.comparisons[{at}]"))
        for at, each in enumerate(change.comparisons)
    ]
    result = {"put": value, "delete": None, "check": KEEP}[change.action]

    def update(old: Any) -> Any:
        if (
            change.exists not in (None, old is not None)
            or (change.etag is not None and change.etag != compute_etag(encode(old)))
            or not all(_compare(extract_field(old, path), *test) for path, *test in tests)
        ):
            raise ConditionFailed(old)
        return result

    has_conditions = change.exists is not None or change.etag is not None or tests
    return update if has_conditions or change.returns_old else OnFields(update)


def explain(cause: Exception | None) -> Reason | None:
    """Return the reason for which the engine cancelled an action."""
    if cause is None:
        return None
    etag = compute_etag(encode(cause.value)) if isinstance(cause, ConditionFailed) else b""
    return Reason(cause.kind if isinstance(cause, DynamoError) else "", str(cause), etag)


def _compare(part: Any, name: str, operand: Any) -> bool:
    """Numbers compare as in an index. Values of other types differ, and have no order."""
    part, operand = _to_exact(part), _to_exact(operand)
    try:
        if name in _ORDERS:
            return type(part) is type(operand) and bool(_ORDERS[name](part, operand))
        return (type(part) is type(operand) and part == operand) == (name == "eq")
    except TypeError, ArithmeticError, RecursionError:  # such as maps, or NaN
        return name == "ne"


def _to_exact(value: Any) -> Any:
    return Decimal(str(value)) if type(value) in (int, float) else value
