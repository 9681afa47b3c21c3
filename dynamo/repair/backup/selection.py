"""Restricts a pinned view to some tables (design/backups.md#regions).

Invariant: no key or value of another table is returned. Each run of such records becomes one
*marker* row, so that a page is bounded work and the client still has a key to continue from.
"""

from collections.abc import Collection

from dynamo.messages.snapshot import MARKER_SUFFIX
from dynamo.model.keys import (
    find_item,
    partition_of_key,
    table_bounds,
    table_of_key,
)
from dynamo.model.types import ItemKey, TableId
from dynamo.ports import Pinned

_NO_TABLE = TableId(0)
"""The id in the key of the version floors, which every snapshot needs."""


class SelectedTables:
    """A pinned view with markers in place of the other tables."""

    def __init__(self, pinned: Pinned, tables: Collection[TableId]) -> None:
        self._pinned, self._tables = pinned, frozenset([_NO_TABLE, *tables])

    @property
    def damaged(self) -> int:
        return self._pinned.damaged

    def scan(self, after: ItemKey, until: ItemKey, limit: int) -> list[tuple[ItemKey, bytes]]:
        rows: list[tuple[ItemKey, bytes]] = []
        is_skipping = False
        while len(rows) < limit and after < until:
            found = self._pinned.scan(after, until, 1 if is_skipping else limit - len(rows))
            if not found:
                break
            for key, record in found:
                marker = self._find_marker(key)
                after, is_skipping = marker or key, marker is not None
                rows.append((after, b"" if is_skipping else record))
                if is_skipping:
                    break
        return rows

    def close(self) -> None:
        self._pinned.close()

    def _find_marker(self, key: ItemKey) -> ItemKey | None:
        """Return the end of the run of a key that is not selected."""
        item = find_item(key)
        if table_of_key(item) in self._tables:
            return None
        _, end = table_bounds(partition_of_key(item), table_of_key(item))
        return ItemKey(key[: len(key) - len(item)] + end + MARKER_SUFFIX)
