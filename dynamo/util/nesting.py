"""Bound the depth of a value. The JSON libraries accept as many levels as the C stack holds."""

from typing import Any


def is_deeper(value: object, levels: int) -> bool:
    """Return whether dicts, lists and tuples are nested in more than this many levels."""
    level: list[Any] = [value]
    for _ in range(levels + 1):
        containers = [each for each in level if isinstance(each, dict | list | tuple)]
        if not containers:
            return False
        level = []
        for container in containers:
            level.extend(container.values() if isinstance(container, dict) else container)
    return True
