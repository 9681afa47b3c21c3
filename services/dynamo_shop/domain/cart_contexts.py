"""Cart contexts: the ids of the changes that a read observed.

The cart service clears these changes; checkout compares them to detect duplicate purchases.
"""

import hashlib
from collections.abc import Iterable

from dynamo_client import MSGPACK
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import ID_CHARS_MAX

_NAME_CHARS = 2 * ID_CHARS_MAX + 1
"""Length of the longest change id, `request/product`."""


def encode_context(names: Iterable[str]) -> bytes:
    """Encode change ids. The result does not depend on their order."""
    return MSGPACK.encode(sorted(names))


def hash_lines(lines: Iterable[tuple[str, int]]) -> str:
    """Identify what a cart shows: its (product id, quantity) pairs."""
    pairs = [(product_id, quantity) for product_id, quantity in lines]
    return hashlib.sha256(ascii(pairs).encode()).hexdigest()[:32]


def decode_context(context: bytes) -> set[str]:
    """Decode change ids. Oversized ids raise InvalidArgument, because a cart would store them."""
    try:
        names = set(MSGPACK.decode(context))
    except (TypeError, ValueError) as error:
        raise InvalidArgument(
            "context", f"invalid cart context ({error}); use GetCart's"
        ) from error
    if not all(isinstance(name, str) and len(name.encode()) <= _NAME_CHARS for name in names):
        raise InvalidArgument("context", "invalid cart context (bad change id); use GetCart's")
    return names
