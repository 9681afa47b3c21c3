"""The `Codec` type, and the type variables through which it gives a table its value type.

They have defaults, so a class that is written without parameters holds `Any`. This module is not
compiled, because mypyc builds named tuples without their type parameters.
"""

from collections.abc import Callable
from typing import Any, Generic, NamedTuple, TypeVar

V = TypeVar("V", default=Any)
"""A table's values."""

MaybeV = TypeVar("MaybeV", default=V | Any)
"""A value, or None for a missing item. `typed` makes it `V | None`. It is a parameter of its own
because `Any | None` would demand a None check from every untyped program."""

W = TypeVar("W", default=Any)
MaybeW = TypeVar("MaybeW", default=W | Any)
"""The same for a second table."""


class Codec(NamedTuple, Generic[V, MaybeV]):
    """A serialization format. A `Codec[Product]` gives its tables that value type.

    `encode` and `decode` may raise any exception; callers see CannotEncode and CannotDecode.
    """

    name: str
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
