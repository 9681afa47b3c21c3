"""Lifetime markers: values without a payload that span a document's generation.

Invariant: a change or touch also extends a marker, which no removal of entries affects. Entries
that its coordinator lacked therefore still join the generation when the records are merged.

There are two kinds. An *anchor* keeps one dot, so no concurrent change undoes a touch.
A *renewal* takes a new dot, so no concurrent delete of the item undoes a change.

A marker always has an expiry. An emptied document is thus collected.

See design/records.md#expiry-of-documents.
"""

import mmh3

from dynamo.model.causal_history import Dot
from dynamo.model.types import OperationId
from dynamo.records.record import OPERATION_BYTES, Record, Value

_PREFIX = bytes(8) + b"life"
"""The stamp is zero, so records need not remember the id."""
_ANCHOR, _RENEWAL = _PREFIX + b"a", _PREFIX + b"r"


def build_marker_id(dot: Dot, *, is_anchor: bool) -> OperationId:
    digest = mmh3.mmh3_x64_128_digest(f"{dot.actor} {dot.counter}".encode())
    return OperationId(((_ANCHOR if is_anchor else _RENEWAL) + digest)[:OPERATION_BYTES])


def is_marker(value: Value) -> bool:
    return value.payload is None and value.operation.startswith(_PREFIX)


def is_anchor(marker: Value) -> bool:
    return marker.operation.startswith(_ANCHOR)


def keep_markers_expiring(record: Record, before: Record, until_ms: int = 0) -> Record:
    """Give each marker that was made permanent its expiry from `before`, or a later `until_ms`."""
    restored = {
        value.operation: max(before.expiries.get(value.operation, 1), until_ms)
        for value in record.values
        if value.payload is None and is_marker(value) and value.operation not in record.expiries
    }
    if not restored:
        return record
    return record._replace(expiries=dict(sorted({**record.expiries, **restored}.items())))
