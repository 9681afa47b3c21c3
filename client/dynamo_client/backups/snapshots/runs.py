"""Sorted runs of the records in one node's view."""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice
from operator import itemgetter
from typing import NamedTuple

from dynamo.messages.snapshot import FETCH_SNAPSHOT, MARKER_SUFFIX, SNAPSHOT_PAGE
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import ItemKey, NodeId
from dynamo.repair.backup.pages import PAGE_ITEMS_MAX
from dynamo_client.backups.snapshots.views import ViewReader


class Area(NamedTuple):
    """A node's records, its strong registers, or its hints for one owner."""

    node: NodeId
    prefix: bytes
    """What precedes the item keys there."""


class SortedRun:
    """Records of one area by item key, buffered a page at a time."""

    def __init__(self, area: Area) -> None:
        self.area, self.has_more = area, True
        self._rows: list[tuple[ItemKey, bytes]] = []
        self._page_rows = 0

    @property
    def last(self) -> ItemKey | None:
        """The last buffered key, or None."""
        return self._rows[-1][0] if self._rows else None

    @property
    def is_low(self) -> bool:
        """Whether another page follows, and at most half of the last one is left."""
        return self.has_more and 2 * len(self._rows) <= self._page_rows

    async def read(self, views: ViewReader) -> None:
        """Buffer the next page that has records."""
        kept = len(self._rows)
        while self.has_more and len(self._rows) == kept:
            self.has_more = await self._read_page(views)
        self._page_rows = len(self._rows) - kept

    def take_through(self, key: ItemKey | None) -> list[tuple[ItemKey, bytes]]:
        """Remove and return the buffered records up to and including `key` (None: all)."""
        end = len(self._rows) if key is None else bisect_right(self._rows, key, key=itemgetter(0))
        taken, self._rows = self._rows[:end], self._rows[end:]
        return taken

    async def _read_page(self, views: ViewReader) -> bool:
        """Return whether another page follows."""
        raise NotImplementedError


class RangeRun(SortedRun):
    """The records with after < key < until, without the markers of skipped tables."""

    def __init__(self, area: Area, after: bytes, until: bytes) -> None:
        super().__init__(area)
        self._after, self._until = ItemKey(area.prefix + after), ItemKey(area.prefix + until)

    async def _read_page(self, views: ViewReader) -> bool:
        page = await views.page(self.area.node, self._after, self._until)
        if page is not None and page.items:
            rows: Sequence[tuple[ItemKey, bytes]] = page.items
            if start := len(self.area.prefix):
                rows = [(ItemKey(key[start:]), record) for key, record in rows]
            self._rows += [row for row in rows if row[1] or not _is_marker(row[0])]
            self._after = page.items[-1][0]
        return page is not None and not page.last


class KeyRun(SortedRun):
    """The records of some keys, which are given in order."""

    def __init__(self, area: Area, keys: Iterable[ItemKey]) -> None:
        super().__init__(area)
        self._keys = deque(keys)

    async def _read_page(self, views: ViewReader) -> bool:
        keys = tuple(self.area.prefix + key for key in islice(self._keys, PAGE_ITEMS_MAX))
        page = await views.ask(self.area.node, FETCH_SNAPSHOT, SNAPSHOT_PAGE, keys)
        if page is None:
            return False
        found = [(self._keys.popleft(), record) for _, record in page.items]
        self._rows.extend(row for row in found if row[1])
        return bool(self._keys)


def _is_marker(key: ItemKey) -> bool:
    return len(key) <= ITEM_KEY_BYTES_MIN and key.endswith(MARKER_SUFFIX)
