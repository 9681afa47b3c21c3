"""The results of an item's recent writes, for their retries.

    operation id = stamp (8 bytes) + slot (12)
    receipt = operation id + verdict (1) + number (8)

A register keeps only the latest receipt of each slot. A caller uses a slot again, with a later
stamp, once it has the result. The receipts therefore grow with the callers, not with their rate. An
idempotency key is a slot whose attempts match whatever their stamps.

Invariant: an id without a key that has lost its receipt is below the receipt of its slot, or at
most the register's floor. Either way it is never applied again, whatever ids the callers choose.

Receipts stay packed, because each round copies them: first those without a key, then the others,
each sorted by stamp.

The receipts are stored as one long operation id, because older clients decode registers for backups
and would reject a new field.

See design/strong-tables.md#receipts.
"""

from bisect import bisect_left
from struct import Struct
from typing import Final, NamedTuple

from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import OperationId
from dynamo.records.idempotency import is_keyed
from dynamo.records.record import RETRIED_MS
from dynamo.util.tuples import new_tuple

RECEIPTS_MAX = 1024
"""An item's receipts without a key, and also those with one. Raising it enlarges the rounds of an
item with that many callers; lowering it leaves more of their retries with an unknown outcome."""
RECEIPTS_MIN: Final = 8
"""Receipts kept regardless of age."""

STAMP_BYTES: Final = 8
_ID_BYTES: Final = 20
RECEIPT_BYTES: Final = 29
_FORMAT: Final = Struct(">20sBq")


class Receipt(NamedTuple):
    operation: OperationId
    verdict: int
    number: int

    def answers(self, operation: OperationId) -> bool:
        """Return whether an id of the same slot is an attempt of this operation."""
        return operation == self.operation or is_keyed(operation)


def find_receipt(receipts: bytes, operation: OperationId) -> Receipt | None:
    """Return the latest receipt of an id's slot, or None."""
    at = _find_slot(receipts, operation)
    return None if at < 0 else new_tuple(Receipt, _FORMAT.unpack_from(receipts, at))


def list_receipts(receipts: bytes) -> list[Receipt]:
    return [new_tuple(Receipt, fields) for fields in _FORMAT.iter_unpack(receipts)]


def add_receipt(receipts: bytes, receipt: Receipt) -> bytes:
    """Return the receipts with this one in place of the earlier one of its slot."""
    operation = receipt.operation
    if (at := _find_slot(receipts, operation)) >= 0:
        receipts = receipts[:at] + receipts[at + RECEIPT_BYTES :]
    start, at = 0, _find_keyed(receipts)
    if is_keyed(operation):
        start, at = at, len(receipts)
    if at > start and receipts[at - RECEIPT_BYTES : at] > operation:
        offsets = range(start, at, RECEIPT_BYTES)
        place = bisect_left(offsets, bytes(operation), key=lambda at: receipts[at : at + _ID_BYTES])
        at = start + place * RECEIPT_BYTES
    return receipts[:at] + _FORMAT.pack(*receipt) + receipts[at:]


def prune_receipts(receipts: bytes, stamp: int, window_ms: int) -> tuple[bytes, int]:
    """Drop the receipts that are too many or, beyond the last RECEIPTS_MIN, too old at `stamp`.

    Return the others, and the highest stamp that was dropped; 0 if none was.
    """
    keyed_at = _find_keyed(receipts)
    plain, floor = _prune(receipts[:keyed_at], stamp - (window_ms << LOGICAL_BITS))
    if keyed_at == len(receipts):
        return plain, floor
    keyed, keyed_floor = _prune(receipts[keyed_at:], stamp - (RETRIED_MS << LOGICAL_BITS))
    return plain + keyed, max(floor, keyed_floor)


def find_newest_stamp(receipts: bytes) -> int:
    """Return the highest stamp; 0 if there are no receipts."""
    ends = _find_keyed(receipts), len(receipts)
    return max([_read_stamp(receipts, end - RECEIPT_BYTES) if end else 0 for end in ends])


def has_keyed(receipts: bytes) -> bool:
    """Return whether any receipt is that of an idempotency key."""
    return is_keyed(receipts[-RECEIPT_BYTES : _ID_BYTES - RECEIPT_BYTES])


def _prune(receipts: bytes, oldest: int) -> tuple[bytes, int]:
    at = max(0, len(receipts) - RECEIPTS_MAX * RECEIPT_BYTES)
    while at < len(receipts) - RECEIPTS_MIN * RECEIPT_BYTES and _read_stamp(receipts, at) < oldest:
        at += RECEIPT_BYTES
    return receipts[at:], _read_stamp(receipts, at - RECEIPT_BYTES) if at else 0


def _find_slot(receipts: bytes, operation: OperationId) -> int:
    """Return the offset of the slot's receipt; negative if it has none."""
    slot = operation[STAMP_BYTES:]
    at = receipts.find(slot)
    while at >= 0 and at % RECEIPT_BYTES != STAMP_BYTES:
        at = receipts.find(slot, at + 1)
    return at - STAMP_BYTES


def _find_keyed(receipts: bytes) -> int:
    """Return the offset at which the receipts with a key begin."""
    if not has_keyed(receipts):
        return len(receipts)
    low, high = 0, len(receipts) // RECEIPT_BYTES
    while low < high:
        middle = (low + high) // 2
        if is_keyed(receipts[middle * RECEIPT_BYTES : middle * RECEIPT_BYTES + _ID_BYTES]):
            high = middle
        else:
            low = middle + 1
    return low * RECEIPT_BYTES


def _read_stamp(receipts: bytes, at: int) -> int:
    return int.from_bytes(receipts[at : at + STAMP_BYTES])
