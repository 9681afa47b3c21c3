"""Equality and order of normalized values."""

from dynamo.transactions.dynamodb.values.keys import encode_key_value
from dynamo.transactions.dynamodb.values.model import ORDERED_TYPES, SET_TYPES, Item, Value


def values_equal(left: Value, right: Value) -> bool:
    """Return whether the values are equal. The order of a set's members does not matter."""
    ((kind, content),) = left.items()
    other = right.get(kind)
    if other is None:
        return False
    if kind in SET_TYPES:
        return set(content) == set(other)
    if kind == "M":
        return items_equal(content, other)
    if kind == "L":
        return len(content) == len(other) and all(map(values_equal, content, other, strict=False))
    return bool(content == other)


def items_equal(left: Item, right: Item) -> bool:
    """Return whether the items have the same names and equal values."""
    if left.keys() != right.keys():
        return False
    for name, value in left.items():
        if value != right[name] and not values_equal(value, right[name]):
            return False
    return True


def compare_values(left: Value, right: Value) -> int | None:
    """Return -1, 0 or 1, or None unless both are strings, both numbers or both binaries."""
    (kind,) = left
    if kind not in right or kind not in ORDERED_TYPES:
        return None
    first, second = encode_key_value(left), encode_key_value(right)
    return (first > second) - (first < second)
