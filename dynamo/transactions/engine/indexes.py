"""Keeps index rows in step with envelopes.

Invariant: a row is written before the envelope that names it, and deleted only when no envelope can
name it any more. A crash therefore leaves a row too many, never one too few, and queries check each
row against its item. Row ids are never reused, so a late delete removes nothing that is needed.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from itertools import batched

from dynamo.transactions.engine.background import TIMEOUT_MS, BackgroundTasks, run_all
from dynamo.transactions.engine.catalog import ItemLocation
from dynamo.transactions.storage.envelope import Envelope, decode_fields, pack
from dynamo.transactions.storage.index_rows import GROUP_BYTES, IndexFields, IndexKey, Pointer
from dynamo.transactions.storage.port import Slot, Store

DELETE_DELAY_MS = 500.0
"""A query that started before an item's new row was written must still find the old one."""
DELETES_AT_ONCE = 64
BEHIND_ROWS = 8000
"""Writers slow down while more rows of their table wait. As each waits for up to twice the delay,
lowering it limits the rate of writes."""
DEAD_ROWS_MAX = 20_000
"""Rows that wait to be deleted; further ones are left to a sweep."""


def list_named_rows(envelope: Envelope) -> dict[tuple[int, bytes], bytes | None]:
    """Return the image for which each (index id, row id) was written."""
    named: dict[tuple[int, bytes], bytes | None] = dict.fromkeys(envelope.rows, envelope.image)
    if envelope.intent is not None:
        named |= dict.fromkeys(envelope.intent.rows, envelope.intent.image)
    return named


def compare_rows(
    item: ItemLocation, before: Envelope, after: Envelope
) -> tuple[dict[Slot, bytes], Collection[Slot]]:
    """Return the rows that a write adds, with their `Pointer.tail`, and those that it removes."""
    added, removed, table = {}, [], item.table.rows
    for index, key, row_id in _subtract_rows(item, after, before):
        place = table, key, item.slot, row_id
        for row in index.place_ordered_rows(*place) or [index.place_row(*place)]:
            added[row] = key.sort[GROUP_BYTES:]
    for index, key, row_id in _subtract_rows(item, before, after):
        place = table, key, item.slot, row_id
        removed += [index.place_row(*place), *index.place_ordered_rows(*place)]  # of any release
    return added, removed


def _subtract_rows(
    item: ItemLocation, envelope: Envelope, other: Envelope
) -> Iterator[tuple[IndexFields, IndexKey, bytes]]:
    """Yield the index, key and row id of the rows that `envelope` names and `other` does not."""
    named, indexes = list_named_rows(other), {each.id: each for each in item.table.indexes.values()}
    for (index_id, row_id), image in list_named_rows(envelope).items():
        if (index_id, row_id) not in named and (index := indexes.get(index_id)):
            value = decode_fields(image, item.table.paths)
            key = index.find_key(envelope.long_key or item.slot.key, value)
            assert key is not None, "a row is named only for an item in the index"
            yield index, key, row_id


class IndexWriter:
    def __init__(self, store: Store, background: BackgroundTasks) -> None:
        self._store, self._background = store, background
        self._dead: list[Slot] = []
        self._waiting: Counter[int] = Counter()
        """By table."""

    def is_behind(self, table: int) -> bool:
        return self._waiting.get(table, 0) > BEHIND_ROWS

    async def add(
        self, item: ItemLocation, rows: dict[Slot, bytes], version: int, deadline_ms: float
    ) -> None:
        """Write rows for a swap that will expect `version`."""
        fields = item.slot.key, item.slot.sort_key, version, self._store.wall_ms()
        pointers = [(row, pack(Pointer(*fields, tail))) for row, tail in rows.items()]
        await self._store.put_rows(pointers, deadline_ms)

    def discard(self, rows: Collection[Slot]) -> None:
        """Delete rows soon."""
        if rows and self._waiting.total() < DEAD_ROWS_MAX:
            if not self._dead:
                self._background.start(self._delete_dead())
            self._dead += rows
            self._waiting.update(row.table for row in rows)

    async def delete(self, rows: Iterable[Slot]) -> None:
        for chunk in batched(list(rows), DELETES_AT_ONCE, strict=False):
            deadline_ms = self._store.now_ms() + TIMEOUT_MS
            await run_all(self._store.delete_row(row, deadline_ms) for row in chunk)

    async def _delete_dead(self) -> None:
        await self._background.delay(DELETE_DELAY_MS)
        rows, self._dead = self._dead, []
        try:
            await self._background.delay(DELETE_DELAY_MS)
            while rows:
                await self.delete(rows[-DELETES_AT_ONCE:])
                self._waiting -= Counter(row.table for row in rows[-DELETES_AT_ONCE:])
                del rows[-DELETES_AT_ONCE:]
        finally:
            self._waiting -= Counter(row.table for row in rows)
