"""Fast path for the most common write: replacing an item's only value.

    [vector,       floor, ids,          (old value)]
    [vector + dot, floor, ids + old id, (new value)]     ids and old payload are not decoded

Invariant: the record and context equal those of the general path, byte for byte. Siblings, retries,
expiries, deletes and a new gap always take the general path. So does the pruning of a record with
retry marks, which is due at one write in PRUNE_EVERY.

See design/performance.md#the-fast-path-for-overwrites.
"""

from typing import Any, Final

from msgspec import DecodeError, Raw
from msgspec.msgpack import Decoder

from dynamo.model.causal_history import NO_GAPS, History, Interval
from dynamo.model.types import Actor, ItemKey, OperationId
from dynamo.records.codec import (
    DIGEST_BYTES,
    RECORD_FORMAT,
    RETRIED_FORMAT,
    pack_context,
    pack_lasting,
)
from dynamo.records.idempotency import is_keyed
from dynamo.records.record import (
    OPERATION_BYTES,
    OVERWRITTEN,
    RetryWindow,
    count_prunable,
    is_prune_due,
    operation_stamp,
    outdates_mark,
)
from dynamo.records.shapes import StoredGaps
from dynamo.util.tuples import new_tuple

_PLAIN_HEADER: Final = bytes((0x97, RECORD_FORMAT))
"""The bytes after the digest in a record without retry marks or expiries."""
_MARKED_HEADER: Final = bytes((0x98, RETRIED_FORMAT))
_ID: Final = bytes((0xC4, OPERATION_BYTES))
_OVERWRITTEN: Final = bytes((OVERWRITTEN,))
_ENTRY_BYTES: Final = OPERATION_BYTES + 3
"""The size of one packed operation: header, id and state."""
_SOLE: Final[Any] = tuple[tuple[Raw, Raw, int, bytes, Raw]]
_VECTOR: Final[Any] = dict[str, int]
_PLAIN: Final[Any] = tuple[int, Raw, _VECTOR, StoredGaps, int, Raw, _SOLE]
_MARKED: Final[Any] = tuple[int, Raw, _VECTOR, StoredGaps, int, Raw, tuple[bytes, ...], _SOLE]
_decode_plain: Final = Decoder(_PLAIN).decode
_decode_marked: Final = Decoder(_MARKED).decode


class SingleValueRecord:
    """A partly decoded record with one value. `overwrite` mutates it."""

    __slots__ = ("_floor", "_ids", "_operation", "gaps", "retried", "stamp", "vector")

    def __init__(
        self,
        vector: dict[Actor, int],
        gaps: dict[Actor, tuple[Interval, ...]] | None,
        floor: int,
        ids: bytes,
        retried: tuple[OperationId, ...],
        stamp: int,
        operation: OperationId,
    ) -> None:
        """`ids` holds the packed operations; `stamp` and `operation` belong to the value."""
        self.vector, self._floor, self._ids = vector, floor, ids
        self.gaps = gaps
        self.retried, self.stamp, self._operation = retried, stamp, operation

    def context(self, item: ItemKey) -> bytes:
        """Return the context that covers this record."""
        return pack_context(item, (self.vector, self.gaps, self.stamp, (self._operation,)))

    def takes(self, operation: OperationId) -> bool:
        """Return whether the operation is certainly new: unknown and above the watermark."""
        return (
            operation != self._operation
            and self._ids.find(operation) < 0
            and operation_stamp(operation) > self._floor
        )

    def keeps_ids(self, operation: OperationId, window: RetryWindow) -> bool:
        """Return whether the overwrite of a record with marks certainly drops no id or mark."""
        unmarked = len(self._ids) // _ENTRY_BYTES + 1 - len(self.retried)
        is_due = is_prune_due(unmarked, window) or outdates_mark(operation, self.retried)
        return not is_due and not is_keyed(operation)

    def is_older_than(self, operation: OperationId) -> bool:
        """Return whether the value loses by `lww` to this operation, written without a context."""
        return self.stamp < operation_stamp(operation)

    def overwrite(
        self,
        value: tuple[Actor, int, int, OperationId, bytes],
        window: RetryWindow,
        keeps_recent: bool,
    ) -> bytes:
        """Replace the value, given the fields of a `Value`, and return the encoded record.

        If the record has marks, `keeps_ids` must hold. `count_prunable` explains `keeps_recent`.
        """
        actor, counter, stamp, operation, _ = value
        self._ids += _ID + self._operation + _OVERWRITTEN
        if is_prune_due(count := len(self._ids) // _ENTRY_BYTES, window) and not self.retried:
            count -= self._prune_ids(window, keeps_recent)
        self.vector[actor], self.stamp, self._operation = counter, stamp, operation
        history = new_tuple(History, (self.vector, self.gaps or NO_GAPS))
        ids = Raw(_map_header(count) + self._ids)
        return pack_lasting(history, ((actor, counter),), self._floor, ids, self.retried, (value,))

    def _prune_ids(self, window: RetryWindow, keeps_recent: bool) -> int:
        """Drop the oldest ids, and count them. The state byte affects neither order nor stamp."""
        ids, starts = self._ids, range(0, len(self._ids), _ENTRY_BYTES)
        ordered = sorted([OperationId(ids[at + len(_ID) : at + _ENTRY_BYTES]) for at in starts])
        cut = count_prunable(ordered, operation_stamp(ordered[-1]), window, keeps_recent)
        if cut:
            self._floor = max(self._floor, operation_stamp(ordered[cut - 1]))
            self._ids = _ID.join([b"", *ordered[cut:]])
        return cut


def decode_single_value(data: bytes) -> SingleValueRecord | None:
    """Partly decode a record, or return None if it needs the general path."""
    retried: tuple[OperationId, ...] = ()
    try:
        if data.startswith(_PLAIN_HEADER, DIGEST_BYTES):
            _, _, vector, gaps, floor, raw, values = _decode_plain(data[DIGEST_BYTES:])
        elif data.startswith(_MARKED_HEADER, DIGEST_BYTES):
            _, _, vector, gaps, floor, raw, retried, values = _decode_marked(data[DIGEST_BYTES:])
        else:
            return None
    except DecodeError, UnicodeDecodeError, RecursionError:
        return None
    packed, ((_, _, stamp, operation, _),) = bytes(raw), values
    count, header_bytes = divmod(len(packed), _ENTRY_BYTES)
    if packed[:header_bytes] != _map_header(count) or packed.find(operation) >= 0:
        return None
    return SingleValueRecord(vector, gaps, floor, packed[header_bytes:], retried, stamp, operation)


def _map_header(count: int) -> bytes:
    """Return the msgpack header of a map with `count` entries."""
    if count < 16:
        return (0x80 | count).to_bytes(1, "big")
    if count < 1 << 16:
        return b"\xde" + count.to_bytes(2, "big")
    return b"\xdf" + count.to_bytes(4, "big")
