"""When an item expires, according to the field that its table names."""

import re
from datetime import date, time, timedelta
from decimal import Decimal
from math import ceil
from typing import Any

from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo.records.expiry_times import NEVER
from dynamo.transactions.field_types import parse_extended, to_integer
from dynamo.transactions.schema import Field, TableSpec, extract_field, parse_number

EXPIRY_HORIZON_S = 5 * 365 * 86_400
"""An older expiry time is taken for a mistake, and ignored."""
_NEVER_S = 1 << 36
"""In the year 4147. A time in milliseconds is beyond it."""
_ISO_DATE = re.compile(r"\d{4}-\d\d-\d\d")


def has_expired(field: Field, value: Any, now_ms: int) -> bool:
    time_ms = _parse_time_ms(field, value, now_ms // 1000)
    return time_ms is not None and time_ms <= now_ms


def find_expiry_s(field: Field, value: Any, now_s: int) -> int | None:
    """Return the first whole second at which a value has expired, or None if it never does."""
    time_ms = _parse_time_ms(field, value, now_s)
    return None if time_ms is None else ceil(time_ms / 1000)


def find_expiry_ms(spec: TableSpec, value: Any, now_ms: int) -> int:
    """Return the time from which an item has expired, or NEVER."""
    time_ms = None if spec.expiry is None else _parse_time_ms(spec.expiry, value, now_ms // 1000)
    return NEVER if time_ms is None else time_ms


def check_expiry(field: Field, value: Any, now_ms: int) -> None:
    """Raise InvalidRequest if the field states a time at which the item would not expire.

    A number field may hold a placeholder for no expiry, such as 0 or "never".
    """
    if (part := extract_field(value, field)) is None:
        return
    problem = f"the expiry field {'.'.join(field.path)} cannot be {part!r:.100}"
    if field.type == "number":
        is_text = isinstance(part, str) and _ISO_DATE.match(part)
        if is_text or isinstance(part, date | time | timedelta):
            remedy = 'store seconds since 1970, or a datetime in a Field(path, "datetime")'
            raise InvalidRequest(f"{problem}; {remedy}")
        return
    try:
        time_s = _parse_time_s(field, part)
    except ValueError as error:
        raise InvalidRequest(f"{problem}: {error}") from None
    if time_s <= now_ms // 1000 - EXPIRY_HORIZON_S:
        raise InvalidRequest(f"{problem}: it is over five years ago; delete the item instead")


def _parse_time_ms(field: Field, value: Any, now_s: int) -> int | None:
    if (part := extract_field(value, field)) is not None:
        try:
            if now_s - EXPIRY_HORIZON_S < (time_s := _parse_time_s(field, part)) < _NEVER_S:
                return ceil(time_s * 1000)
        except (InvalidRequest, ArithmeticError, ValueError) as error:
            reraise_interrupt(error)
    return None


def _parse_time_s(field: Field, part: object) -> Decimal:
    if field.type == "number":
        return parse_number(part)
    moment = parse_extended(part, "datetime")
    if moment.utcoffset() is None:
        raise ValueError("it has no time zone; use one such as datetime.UTC")
    return Decimal(f"{to_integer(moment)}e-6")
