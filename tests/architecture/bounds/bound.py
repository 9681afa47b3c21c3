"""An entry of the bounds registry."""

from dataclasses import MISSING, fields, is_dataclass
from importlib import import_module
from typing import Any, NamedTuple


class Bound(NamedTuple):
    """One queue, list, cache or store."""

    resource: str
    limits: tuple[str, ...]
    policy: str
    """What happens at the bound."""
    metric: str
    """The metric that shows its usage, if any."""
    test: str
    """The test that reaches the bound, as `file::test` relative to tests/."""


def read_default(limit: str) -> Any:
    """Return the default of `module:NAME` or `module:Class.field`, or None if it has none."""
    module, _, path = limit.partition(":")
    target: Any = import_module(module)
    for name in path.split("."):
        if isinstance(target, type) and is_dataclass(target):
            (default,) = [field.default for field in fields(target) if field.name == name]
            return None if default is MISSING else default
        if name in getattr(target, "_fields", ()):
            return target._field_defaults.get(name)
        target = getattr(target, name)
    return target
