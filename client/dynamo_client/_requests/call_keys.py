"""The key under which `memoize` stores the result of a call.

Invariant: calls that a function could tell apart have different keys, so 1, 1.0, True and "1" do.
An argument is therefore described by its exact type and its content, and refused if its type may
hold more than that description. A key is the same in every process.
"""

import inspect
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import sha256
from pathlib import PurePath
from typing import Any
from uuid import UUID, uuid4

from dynamo.errors import InvalidRequest

_SCALARS = type(None), bool, float, complex, str, bytes, Decimal, UUID, date, timedelta, range
"""Types whose repr has their whole content."""


class CallKeys:
    """Builds the keys of one function's calls."""

    def __init__(self, function: Callable[..., Any], name: str | None) -> None:
        """Raises InvalidRequest."""
        if not isinstance(name, str | None):
            raise InvalidRequest(f"name must be str, not {type(name).__name__}")
        self._name = name or _identify(function)
        self._signature = inspect.signature(function, follow_wrapped=False)

    def build(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Raises InvalidRequest for an unsupported argument, and TypeError as the call would."""
        bound, described = self._signature.bind(*args, **kwargs), []
        for name, parameter in self._signature.parameters.items():
            value = bound.arguments.get(name, parameter.default)
            if parameter.kind is parameter.VAR_KEYWORD and name in bound.arguments:
                value = sorted(value.items())
            try:
                described.append((name, _describe(value)))
            except (InvalidRequest, RecursionError) as error:
                if value is not parameter.default:  # any default is a part of the function
                    raise InvalidRequest(f"cannot memoize by `{name}`: {error}") from None
        return "memoize:" + sha256(ascii((self._name, described)).encode()).hexdigest()


def _identify(function: Any) -> str:
    """A lambda, a closure or a bound method has no name of its own, so it shares no entries."""
    inner = inspect.unwrap(function)
    if not inspect.isfunction(inner) or inspect.ismethod(function):
        return uuid4().hex
    if inner.__name__ == "<lambda>" or ("<locals>" in inner.__qualname__ and inner.__closure__):
        return uuid4().hex
    is_script = inner.__module__ in ("__main__", "__mp_main__")
    return f"{inner.__code__.co_filename if is_script else inner.__module__}:{inner.__qualname__}"


def _describe(value: Any) -> tuple[str, object]:
    kind = type(value)
    return f"{kind.__module__}.{kind.__qualname__}", _describe_content(value)


def _describe_content(value: Any) -> object:
    kind = type(value)
    if kind is int:
        return hex(value)  # repr refuses huge ones
    if kind in _SCALARS or isinstance(value, PurePath):
        return ascii(value)
    if kind in (datetime, time):
        return value.isoformat(), value.fold, str(value.tzinfo)
    if kind in (list, tuple) or (isinstance(value, tuple) and hasattr(kind, "_fields")):
        return [*map(_describe, value)]
    if kind is dict:
        return [*map(_describe, value.items())]
    if kind in (set, frozenset):
        return sorted(ascii(_describe(each)) for each in value)
    if isinstance(value, Enum):
        return _describe(value.value)
    if is_dataclass(kind):
        named = {field.name: getattr(value, field.name) for field in fields(value)}
        return _describe(named | getattr(value, "__dict__", {}))
    raise InvalidRequest(
        f"a {kind.__name__} cannot be part of a key; pass plain values, such as its id"
    )
