"""When an item expires, according to the field that its table names."""

from contextlib import suppress
from math import ceil
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.records.expiry_times import NEVER
from dynamo.transactions.schema import Field, TableSpec, extract_field, parse_number

EXPIRY_HORIZON_S = 5 * 365 * 86_400
"""An older expiry time is taken for a mistake, and ignored."""
_NEVER_S = 1 << 36
"""In the year 4147. A time in milliseconds is beyond it."""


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


def _parse_time_ms(field: Field, value: Any, now_s: int) -> int | None:
    if (part := extract_field(value, field)) is not None:
        with suppress(InvalidRequest, ArithmeticError):
            if now_s - EXPIRY_HORIZON_S < (time_s := parse_number(part)) < _NEVER_S:
                return ceil(time_s * 1000)
    return None
