"""Ordering a write after a value whose stamp lies in the future (decision 005).

Such values remain when clocks are set back. Nodes refuse operation ids from the future, but they
stamp a value above its context, so the client raises the context's stamp instead. Every attempt
carries the same context, so all coordinators still compute the same stamp.
"""

from dynamo.model.types import ItemKey, OperationId
from dynamo.records.codec import decode_context, encode_context, opened_context
from dynamo.records.record import operation_stamp


def raise_stamp(key: ItemKey, context: bytes | None, stamp: int) -> bytes:
    """Return a context that covers the same values, with at least this stamp."""
    seen = decode_context(key, context)
    return encode_context(key, seen._replace(stamp=max(seen.stamp, stamp)))


def compute_value_stamp(operation: OperationId, context: bytes | None) -> int:
    """Return the stamp that a coordinator gives to the value of this write."""
    return max(operation_stamp(operation), opened_context(context).stamp + 1 if context else 0)
