"""The element of `batch_put`. It is generic, and therefore not in a compiled module."""

from typing import Any, Generic, NamedTuple, TypeAlias

from dynamo.codecs.codec import V


class Write(NamedTuple, Generic[V]):
    """One put of a batch."""

    key: Any
    value: V
    context: Any = None
    sort_key: Any = b""
    ttl: Any = None
    """As for `Table.put`."""


WriteTuple: TypeAlias = tuple[Any, V, *tuple[Any, ...]] | tuple[V, ...]
"""A key, a value and further fields. The second form lets an untyped table take any tuple."""
