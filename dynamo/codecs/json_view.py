"""Decoded values as JSON types and as text, for people to read. The conversion may lose types.

Bytes that are not text become `{"base64": …}` in JSON and `base64:…` in text.
"""

import json
import math
from base64 import b64encode
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgpack


def to_json_types(value: Any) -> Any:
    """Convert a value to JSON-compatible types. It may be nested deeper than Python recurses."""
    root = [value]
    pending: list[Any] = [root]
    while pending:
        parent = pending.pop()
        for place, part in parent.items() if type(parent) is dict else enumerate(parent):
            if isinstance(part, dict):
                parent[place] = _convert_keys(part)
            elif isinstance(part, list | tuple) and not isinstance(part, msgpack.ExtType):
                parent[place] = list(part)
            else:
                parent[place] = _convert_leaf(part)
                continue
            pending.append(parent[place])
    return root[0]


def is_deeper(value: Any, levels: int) -> bool:
    """Return whether a value has more levels of lists and dicts than this."""
    parts = [value]
    for _ in range(levels + 1):
        if not (parents := [each for each in parts if isinstance(each, dict | list)]):
            return False
        parts = [x for each in parents for x in (each.values() if isinstance(each, dict) else each)]
    return True


def _convert_keys(entries: dict[Any, Any]) -> dict[str, Any]:
    """A key that reads like another, as 1 does like "1", is followed by its type."""
    converted: dict[str, Any] = {}
    for key, value in entries.items():
        text = key
        if not isinstance(key, str):
            text = format_value(key)
            if text in entries or text in converted:
                text += f" ({type(key).__name__})"
            while text in entries or text in converted:  # as with several NaNs
                text += f" {len(converted)}"
        converted[text] = value
    return converted


def _convert_leaf(value: Any) -> Any:
    if isinstance(value, set):
        return sorted(map(to_json_types, value), key=str)
    if isinstance(value, bytes):
        return value.decode() if _is_text(value) else {"base64": b64encode(value).decode()}
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    if value is None or isinstance(value, str | int | float):
        return value
    return value.isoformat() if isinstance(value, date) else str(value)


def format_value(value: Any) -> str:
    """Format a value for text output."""
    if isinstance(value, str):
        return value
    if isinstance(value, bytes):
        return value.decode() if _is_text(value) else f"base64:{b64encode(value).decode()}"
    if isinstance(value, date | time | timedelta | Decimal | UUID):
        return str(to_json_types(value))
    return json.dumps(to_json_types(value), ensure_ascii=False)


def _is_text(value: bytes) -> bool:
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True
