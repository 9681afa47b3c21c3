"""Records how far each lease of an archiver has been offered the log.

Invariant: a position is saved with its lease before the archiver learns it. A lease ends with its
connection, which no revert preserves, and its id is never reused. So a store that has the pair also
has the log that the archiver read up to there, whatever was reverted or restarted since.

Saving only when the connection ends would miss a revert that is followed by a crash.

See design/backups.md#continuous-backup.
"""

from contextlib import suppress

import msgspec

from dynamo.component import OnDurable
from dynamo.errors import CorruptData
from dynamo.ports import RecordStore

OFFERS = "archive offers"
"""The metadata entry with the highest position of each lease, by archive."""
LEASES_MAX = 64
"""Leases of one archive. Raising it: more reconnects without a commit need no new backup."""
QUIET_GROUPS = 16
"""Groups without records that need no new offer. Each offer logs such a group itself."""

_Offers = dict[str, dict[str, int]]


class LogOffers:
    def __init__(self, store: RecordStore) -> None:
        self._store = store
        self._offers: _Offers = {}
        with suppress(CorruptData, msgspec.DecodeError):  # the archivers take new backups
            if stored := store.get_meta(OFFERS):
                self._offers = msgspec.msgpack.decode(stored, type=_Offers)

    def add(self, archive: str, lease: str, position: int, then: OnDurable) -> None:
        leases = self._offers.get(archive, {}) | {lease: position}
        self._offers[archive] = dict([*leases.items()][-LEASES_MAX:])
        self._store.put_meta(OFFERS, msgspec.msgpack.encode(self._offers), then)

    def forget(self, archive: str) -> None:
        if self._offers.pop(archive, None):
            self._store.put_meta(OFFERS, msgspec.msgpack.encode(self._offers))

    def covers(self, lease: str, position: int) -> bool:
        return any(position <= leases.get(lease, -1) for leases in self._offers.values())

    def is_current(self, offered: int) -> bool:
        """Return True if the log has only a little metadata after that position."""
        position = self._store.feed.position()
        if position - offered > QUIET_GROUPS:
            return False
        groups = self._store.feed.read(offered, position) or []
        has_records = any(type(key) is bytes for writes in groups for key in writes)
        return offered + len(groups) == position and not has_records
