"""Bound the depth of a value. The JSON libraries accept as many levels as the C stack holds."""

from typing import Any

_CONTAINERS = (dict, list, tuple)


def is_deeper(value: object, levels: int) -> bool:
    """Return whether dicts, lists and tuples are nested in more than this many levels."""
    level: list[Any] = [[value]]
    for _ in range(levels + 1):
        level = [
            each
            for parent in level
            for each in (parent.values() if isinstance(parent, dict) else parent)
            if isinstance(each, _CONTAINERS)
        ]
        if not level:
            return False
    return True
