"""Frees the payloads of expired values that cannot be deleted yet.

Deleting needs every member that may have a copy, because any one may have the only later expiry.
Meanwhile each node strips its copies: a value keeps its dot, id and expiry, and loses its payload.

Invariant: stripping changes no history and deletes nothing elsewhere. Every copy of a touch has the
payload, which a merge restores. That holds for any W, and for hints and former owners too.

Documents are not stripped: a change also extends entries whose payloads it lacks
(design/records.md#expiry-of-documents).

See design/records.md#deleting-expired-values.
"""

from collections.abc import Callable, Sequence

from dynamo.due.index import EXPIRING_RECORD
from dynamo.due_job import Place, Rows
from dynamo.errors import CorruptData
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.expiry import strip_expired
from dynamo.repair.gc.due_times import find_expiry_due
from dynamo.repair.gc.expiry_view import ExpiryView


class Stripper:
    def __init__(
        self, state: ExpiryView, *, over_ms: Callable[[], int], is_enabled: Callable[[Place], bool]
    ) -> None:
        """`over_ms` returns a cluster time that has passed on every node."""
        self._state, self.over_ms, self._is_enabled = state, over_ms, is_enabled

    def applies_to(self, place: Place) -> bool:
        table = self._state.tables.get(place.table)
        return table is not None and table.conflict_rule in ("siblings", "lww")

    def can_strip(self, place: Place) -> bool:
        return self.applies_to(place) and self._is_enabled(place)

    def strip(self, key: ItemKey, data: bytes) -> bytes:
        """Return a record without its expired payloads, or `data` itself if none may be freed."""
        due = find_expiry_due(data)
        if due is None or due[0] != EXPIRING_RECORD or due[1] > (over_ms := self.over_ms()):
            return data
        if not self.can_strip(Place(partition_of_key(key), table_of_key(key))):
            return data
        try:
            return encode_record(strip_expired(decode_record(data), over_ms))
        except CorruptData:
            return data

    def strip_page(self, rows: Sequence[tuple[ItemKey, bytes]]) -> Rows:
        """Return the rows of a transfer or rebuild without their expired payloads."""
        return [(key, self.strip(key, data)) for key, data in rows]
