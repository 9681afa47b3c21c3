"""One audit log: a ring buffer in the store's metadata.

An entry goes through the write-ahead log before the action that it records, so no action is durable
without its entry.
"""

from collections.abc import Hashable
from typing import Final

from dynamo.errors import CorruptData
from dynamo.ports import RecordStore
from dynamo.security.access_keys import redact
from dynamo.security.audit.chain import AuditEntry, Head, encode_entry, hash_entry

ENTRIES_MAX: Final = 20_000
"""Entries retained per log, about 300 bytes each. Changing it makes existing logs unreadable."""
DETAIL_CHARS_MAX: Final = 300


class AuditLog:
    """Appends and reads the entries of one log."""

    def __init__(self, name: str, store: RecordStore) -> None:
        self.name, self._store = name, store
        stored = read_or_empty(store, f"audit {name}")
        self.head = Head(int.from_bytes(stored[:8]), stored[8:])

    @property
    def first(self) -> int:
        """The number of the oldest retained entry."""
        return max(self.head.number - ENTRIES_MAX + 1, 1)

    def append(
        self, time_ms: int, user: str, address: str, action: str, result: str, detail: str
    ) -> AuditEntry:
        """Add an entry, without any secret that the text quotes."""
        number, detail = self.head.number + 1, redact(detail)[:DETAIL_CHARS_MAX]
        previous = self.head.hash.hex()
        entry = AuditEntry(number, time_ms, user, address, redact(action), result, detail, previous)
        data = encode_entry(entry)
        self._store.put_meta(self._slot(number), data)
        self.head = Head(number, hash_entry(data))
        return entry

    def save_head(self, token: Hashable) -> None:
        """Store the head; `token` completes when it is durable."""
        self._store.put_meta(
            f"audit {self.name}", self.head.number.to_bytes(8) + self.head.hash, token
        )

    def read(self, number: int) -> bytes:
        """Return an encoded entry, or nothing if it is missing or corrupt."""
        return read_or_empty(self._store, self._slot(number))

    def contains(self, head: Head) -> bool:
        """Return whether the log continues from this earlier head, as far as it is retained."""
        if head.number > self.head.number:
            return False
        return head.number < self.first or hash_entry(self.read(head.number)) == head.hash

    def _slot(self, number: int) -> str:
        return f"audit {self.name} {number % ENTRIES_MAX}"


def read_or_empty(store: RecordStore, name: str) -> bytes:
    """Return metadata. Corruption here is for verification to report, and must not stop a node."""
    try:
        return store.get_meta(name) or b""
    except CorruptData:
        return b""
