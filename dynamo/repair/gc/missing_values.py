"""Decides what it means that a co-owner stores a value which was seen here and is gone.

Either the value was collected and the co-owner's disk was rolled back, or the local disk has lost
it without a checksum error (decision 012).

Invariant: the co-owner is sent a tombstone only if the local tree has equalled some co-owner's
since it was loaded or scanned, and an audit has then found every record of that tree (`absences`).
A tree that has equalled none, and lacks values of every co-owner, counts as damaged instead.
"""

from collections.abc import Iterable
from hashlib import blake2b

from dynamo.errors import CorruptData
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import OVERWRITTEN, Record, Value, operation_stamp, restrict_record
from dynamo.repair.gc.stable_vectors import list_missing
from dynamo.repair.state import PassState


def resolve_missing(
    state: PassState, peer: NodeId, merged: Iterable[tuple[ItemKey, bytes]]
) -> list[tuple[ItemKey, bytes]]:
    """Return the tombstones for a co-owner's records, or report a local loss to the trees."""
    trees, vectors, tombstones = state.trees, state.stable_vectors, []
    for key, data in merged:
        name = trees.name_of(key)
        if name is None or not vectors.durable(name) or table_of_key(key) in vectors.changing:
            continue
        try:
            if (held := trees.get(key)) == data:
                continue
            theirs, mine = decode_record(data), None if held is None else decode_record(held)
        except CorruptData:
            continue
        missing = list_missing(theirs, mine, vectors.durable(name))
        if missing and name in vectors.unmatched:
            vectors.unmatched[name].add(peer)
            if vectors.unmatched[name].issuperset(state.in_sync.co_owners_of(name)):
                trees.lost(name[0])
            continue
        if mine is None:
            floor = vectors.floor(key)
            missing = [value for value in missing if operation_stamp(value.operation) <= floor]
        if missing and trees.absences.confirm(name[0], _hash_values(key, missing)):
            tombstones.append((key, _build_tombstone(theirs, missing)))
    return tombstones


def _hash_values(key: ItemKey, values: list[Value]) -> int:
    """Unlike the record's hash, this one stays the same while siblings are written."""
    identity = b"".join([key, *[value.operation for value in values]])
    return int.from_bytes(blake2b(identity, digest_size=8).digest())


def _build_tombstone(record: Record, collected: list[Value]) -> bytes:
    retired = {value.operation: OVERWRITTEN for value in collected}
    values = tuple(value for value in record.values if value.operation not in retired)
    return encode_record(restrict_record(record, values, {**record.operations, **retired}))
