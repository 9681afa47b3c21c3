"""DynamoDB's size rule, which governs the limits on items, pages and transactions."""

from dynamo_ddb.values.model import Item, Value

MAX_ITEM_BYTES = 400 * 1024


def item_size(item: Item) -> int:
    """Return the bytes of all names and values."""
    size = 0
    for name, value in item.items():
        size += (len(name) if name.isascii() else len(name.encode())) + value_size(value)
    return size


def value_size(value: Value) -> int:
    """Return the bytes of a normalized value."""
    ((kind, content),) = value.items()
    if kind == "S":
        return len(content) if content.isascii() else len(content.encode())
    if kind == "N":
        return _number_size(content)
    if kind == "M":
        return 3 + len(content) + item_size(content)
    if kind == "L":
        return 3 + len(content) + sum(map(value_size, content))
    if kind == "B":
        return _binary_size(content)
    if kind == "SS":
        return len("".join(content).encode())
    if kind == "NS":
        return sum(map(_number_size, content))
    if kind == "BS":
        return sum(map(_binary_size, content))
    return 1


def _binary_size(text: str) -> int:
    return len(text.rstrip("=")) * 3 // 4


def _number_size(text: str) -> int:
    """One byte, one for each pair of digits counted from the decimal point, and one for a minus."""
    whole, _, fraction = text.lstrip("-").partition(".")
    digits = (whole + fraction).rstrip("0")
    if not digits:
        return 1
    shift = len(whole) % 2
    first = len(digits) - len(digits.lstrip("0")) + shift
    pairs = (len(digits) + shift + 1) // 2 - first // 2
    return min(1 + pairs + (text[0] == "-"), 21)
