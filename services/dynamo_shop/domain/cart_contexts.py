"""A cart's context names the changes that it showed: carts clear them, purchases compare them."""

from collections.abc import Iterable

from dynamo_client import MSGPACK
from dynamo_shop.domain.errors import Refused
from dynamo_shop.domain.ids import ID_CHARS_MAX

_NAME_CHARS = 2 * ID_CHARS_MAX + 1
"""The longest name of a change: request/product."""


def as_context(names: Iterable[str]) -> bytes:
    """The same bytes for the same names, in whatever order they come."""
    return MSGPACK.encode(sorted(names))


def names_in(context: bytes) -> set[str]:
    """The inverse. Raises Refused, also for names that no change has: a cart would keep them."""
    try:
        names = set(MSGPACK.decode(context))
    except (TypeError, ValueError) as error:
        raise Refused("context", f"this is no context of a cart: {error}") from error
    if not all(isinstance(name, str) and len(name.encode()) <= _NAME_CHARS for name in names):
        raise Refused("context", "this is no context of a cart: it names what is no change")
    return names
