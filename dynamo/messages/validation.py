"""What the types of a message's fields do not say about their parts (`dynamo.messages.kv.parse`)."""

from typing import Any

from dynamo.model.keys import ITEM_KEY_BYTES_MIN

OWNER_CHARS_MAX = 63


def holds_key(raw: tuple[Any, ...]) -> bool:
    """Whether the field holds an item key that may be one."""
    return len(raw[2]) >= ITEM_KEY_BYTES_MIN


def holds_hint(raw: tuple[Any, ...]) -> bool:
    """Whether the field holds the same, and for whom the record is kept."""
    return len(raw[2]) >= ITEM_KEY_BYTES_MIN and 0 < len(raw[5]) <= OWNER_CHARS_MAX


def holds_ids(raw: tuple[Any, ...]) -> bool:
    """Whether the field holds request ids."""
    return all(type(id) is int for id in raw[1])


def holds_payloads(raw: tuple[Any, ...]) -> bool:
    """Whether the field holds values."""
    return all(type(payload) is bytes for payload in raw[2])


def holds_causes(raw: tuple[Any, ...]) -> bool:
    """Whether the field holds nodes with their reasons."""
    return all(
        type(cause) is tuple and len(cause) == 2 and type(cause[0]) is str and type(cause[1]) is str
        for cause in raw[7]
    )


def holds_items(raw: tuple[Any, ...]) -> bool:
    """Whether the field holds item keys with records."""
    return all(
        type(item) is tuple
        and len(item) == 2
        and type(item[0]) is bytes
        and type(item[1]) is bytes
        and len(item[0]) >= ITEM_KEY_BYTES_MIN
        for item in raw[2]
    )
