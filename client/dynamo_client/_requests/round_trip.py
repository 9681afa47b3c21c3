"""Finds what a typed value loses between a write and a read.

Only lost content counts. A tuple that returns as a list, or an int as a float, is no loss.
"""

import dataclasses
from collections.abc import Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from dynamo.errors import reraise_interrupt

_SCALARS = (str, bytes, int, float, Decimal, date, time, timedelta, UUID, Enum)


def find_loss(written: Any, read: Any, name: str) -> str | None:
    """Describe the first loss, if any. The text has names of types and fields, but no data."""
    # Not every value can be compared: arrays, tensors and signalling NaNs raise.
    try:
        if written != read:
            return next(_list_losses(written, read, name), None)
    except (ArithmeticError, AttributeError, RuntimeError, TypeError, ValueError) as failure:
        reraise_interrupt(failure)
    return None


def _list_losses(written: Any, read: Any, place: str) -> Iterator[str]:
    if (fields := _list_fields(written)) and not isinstance(read, dict | list):
        for field in fields:
            place = f"{type(written).__name__}.{field}"
            if hasattr(read, field):
                yield from _list_losses(getattr(written, field), getattr(read, field), place)
            else:
                yield (
                    f"{place} is lost, because the value reads back as {type(read).__name__}; "
                    "declare its class, for example in a tagged union"
                )
    elif isinstance(written, dict) and isinstance(read, dict):
        if len(read) < len(written):
            yield f"{place} reads back with fewer keys; declare them all"
        for key in written.keys() & read.keys():
            yield from _list_losses(written[key], read[key], place)
    elif isinstance(written, list | tuple) and isinstance(read, list | tuple):
        if len(read) != len(written):
            yield _describe_change(place)
        for before, after in zip(written, read, strict=False):
            yield from _list_losses(before, after, place)
    elif isinstance(written, _SCALARS) and (read is None or type(read) is type(written)):
        is_nan = written != written
        if written != read and not is_nan:
            yield _describe_change(place)


def _describe_change(place: str) -> str:
    return (
        f"{place} reads back as another value; check that it is serialized, and that validators "
        "and __post_init__, which run on every read, keep a value that is already valid"
    )


def _list_fields(value: Any) -> list[str]:
    """Return a record's fields, except those that its class marks as transient."""
    kind = type(value)
    if hasattr(kind, "__pydantic_fields__"):
        return [name for name, field in kind.__pydantic_fields__.items() if not field.exclude]
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind) if field.compare]
    if hasattr(kind, "__attrs_attrs__"):
        return [field.name for field in kind.__attrs_attrs__ if field.eq]
    return list(getattr(kind, "__struct_fields__", ()))
