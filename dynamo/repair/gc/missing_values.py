"""Decides what it means that a co-owner stores a value which was seen here and is gone.

Either the value was collected and the co-owner's disk was rolled back, or the local disk has lost
it without a checksum error (design/repair.md#tombstone-gc).

Invariant: the co-owner is sent a tombstone only if the local tree has equalled some co-owner's
since it was loaded or scanned, and an audit has then found every record of that tree (`absences`).
A tree that has equalled none, and lacks values of every co-owner, counts as damaged instead.
"""

from collections.abc import Iterable
from hashlib import blake2b

from dynamo.errors import CorruptData
from dynamo.messages.anti_entropy import TOMBSTONES_COLLECTED, TombstonesCollected
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record
from dynamo.records.record import OVERWRITTEN, Record, Value, operation_stamp, restrict_record
from dynamo.records.restamping import newest_stamp
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.gc.stable_vectors import SeenVector, is_removed, list_missing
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
        if missing:
            state.in_sync.differences.disputed.add((peer, name))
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


def report_collected(
    state: PassState, name: TreeName, merged: Iterable[tuple[ItemKey, bytes]]
) -> TombstonesCollected | None:
    """Return a notice of a co-owner's tombstones that were collected here, if there are any."""
    trees, seen = state.trees, state.stable_vectors.durable(name)
    found = {
        (key, data[:DIGEST_BYTES]): newest_stamp(record)
        for key, data in (merged if seen else ())
        if trees.held(key) is None and (record := _decode_collected(seen, data)) is not None
    }
    if not found:
        return None
    return TombstonesCollected(TOMBSTONES_COLLECTED, *name, {}, max(found.values()), (*found,))


def _decode_collected(seen: SeenVector, data: bytes) -> Record | None:
    """Return the record if an owner that has this vector and lacks it has collected it."""
    try:
        record = decode_record(data)
    except CorruptData:
        return None
    return record if is_removed(seen, record) else None


def _hash_values(key: ItemKey, values: list[Value]) -> int:
    """Unlike the record's hash, this one stays the same while siblings are written."""
    identity = b"".join([key, *[value.operation for value in values]])
    return int.from_bytes(blake2b(identity, digest_size=8).digest())


def _build_tombstone(record: Record, collected: list[Value]) -> bytes:
    retired = {value.operation: OVERWRITTEN for value in collected}
    values = tuple(value for value in record.values if value.operation not in retired)
    return encode_record(restrict_record(record, values, {**record.operations, **retired}))
