"""One copy of a large record, and of its values, for all the gets that wait for a slow replica."""

from typing import Final

from dynamo.model.types import ItemKey

SHARED_BYTES_MIN: Final = 16 * 1024
"""Smaller records are not worth the bookkeeping."""


class SharedRecords:
    """Has an entry only while a get of the item is open."""

    def __init__(self) -> None:
        self._entries: dict[ItemKey, tuple[bytes, int]] = {}
        """The newest record and the number of gets."""
        self._payloads: dict[ItemKey, tuple[bytes, ...]] = {}
        """The values of the last response."""

    def acquire(self, key: ItemKey, record: bytes) -> bytes:
        """Return `record`, or an equal one that another get holds. Call `release` afterwards."""
        held, gets = self._entries.get(key, (record, 0))
        shared = held if held == record else record
        self._entries[key] = shared, gets + 1
        return shared

    def share_payloads(self, key: ItemKey, payloads: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """Return `payloads` or an earlier response's equal ones: one timer can end many gets."""
        if (held := self._payloads.get(key)) == payloads:
            return held
        self._payloads[key] = payloads
        return payloads

    def release(self, key: ItemKey) -> None:
        record, gets = self._entries.pop(key)
        if gets > 1:
            self._entries[key] = record, gets - 1
        else:
            self._payloads.pop(key, None)
