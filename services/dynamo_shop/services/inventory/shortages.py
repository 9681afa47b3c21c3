"""The index of the products that are low or sold out, and of the removed ones.

    shop_stock_index   short/BUCKET    -> ids whose record may be low or sold out
                       removed/BUCKET  -> ids that were removed from the catalog

Invariant: an id leaves a short bucket only by a compare-and-set on a version that was read before
its stock, and a change of level is followed by a write of the bucket. So a removal that saw older
stock fails. An entry only nominates its product; readers check the record.

The buckets are fixed and never deleted. With a row per product, a page would have to skip the
tombstones of everything that was restocked in the last day.

See design/shop.md#search.
"""

import zlib
from collections.abc import AsyncIterator, Collection, Mapping, Sequence

from dynamo_client import Conflict, StrongItem
from dynamo_shop.services.inventory.logic import Level, Stock
from dynamo_shop.services.inventory.records import stock_from_value
from dynamo_shop.services.inventory.reservations import STOCKS
from dynamo_shop.services.inventory.stocks import STOCK_CONCURRENCY
from dynamo_shop.store.batches import read_strong_batch
from dynamo_shop.store.tables import Tables, TableSpec
from dynamo_shop.util.concurrency import for_each, split_batches
from dynamo_shop.util.deadline import Deadline

INDEX = TableSpec("shop_stock_index", "strong")
BUCKETS = 1024
"""Of each kind. It is part of the stored format."""
SHORT, REMOVED = "short", "removed"
_BUCKETS_PER_READ = 64


class ShortageIndex:
    """Every method may raise UnreadableValue or DynamoError."""

    def __init__(self, tables: Tables) -> None:
        self._table, self._stocks = tables.strong(INDEX.name), tables.strong(STOCKS.name)

    async def read_stocks(self, ids: Sequence[str], deadline: Deadline) -> dict[str, Stock]:
        """Return the records that exist."""
        items = await read_strong_batch(self._stocks, ids, deadline)
        return {id: stock_from_value(item.value) for id, item in items.items() if item.found}

    async def nominate(self, ids: Sequence[str], deadline: Deadline) -> None:
        """Add products before their first record is written. `update` keeps them until then."""
        while ids:
            buckets = await self._read_buckets(SHORT, ids, deadline)
            ids = await self._write(SHORT, buckets, dict.fromkeys(ids, True), deadline)

    async def update(self, ids: Sequence[str], deadline: Deadline, *, is_changed: bool) -> None:
        """Make the short products' entries match their records.

        `is_changed` says that a level has just changed, and writes even the entries that exist.
        """
        while ids:
            buckets = await self._read_buckets(SHORT, ids, deadline)
            stocks = await self.read_stocks(ids, deadline)
            wanted = {id: stock.level is not Level.IN_STOCK for id, stock in stocks.items()}
            ids = await self._write(SHORT, buckets, wanted, deadline, is_changed)

    async def set_removed(self, wanted: Mapping[str, bool], deadline: Deadline) -> None:
        while wanted:
            buckets = await self._read_buckets(REMOVED, wanted, deadline)
            failed = await self._write(REMOVED, buckets, wanted, deadline)
            wanted = {id: wanted[id] for id in failed}

    async def select_removed(self, ids: Collection[str], deadline: Deadline) -> set[str]:
        buckets = await self._read_buckets(REMOVED, ids, deadline)
        return {id for id in ids if f" {id} " in (buckets[_build_key(REMOVED, id)].get() or "")}

    async def list_ids(
        self, kind: str, after: str, extra: Collection[str], deadline: Deadline
    ) -> AsyncIterator[list[str]]:
        """Yield the entries and `extra` that follow an id, ordered by bucket and then by id."""
        first, added = _find_bucket(after) if after else 0, dict[str, list[str]]()
        for id in extra:
            added.setdefault(_build_key(kind, id), []).append(id)
        for numbers in split_batches(range(first, BUCKETS), _BUCKETS_PER_READ):
            keys, ids = [f"{kind}/{number}" for number in numbers], list[str]()
            for key, item in (await read_strong_batch(self._table, keys, deadline)).items():
                entries = {*(item.get() or "").split(), *added.get(key, ())}
                ids += sorted(id for id in entries if id > after)
                after = ""
            yield ids

    async def _read_buckets(
        self, kind: str, ids: Collection[str], deadline: Deadline
    ) -> dict[str, StrongItem]:
        keys = sorted({_build_key(kind, id) for id in ids})
        return await read_strong_batch(self._table, keys, deadline)

    async def _write(
        self,
        kind: str,
        buckets: Mapping[str, StrongItem],
        wanted: Mapping[str, bool],
        deadline: Deadline,
        rewrites: bool = False,
    ) -> list[str]:
        """Add and remove entries. Return the ids whose bucket has changed since it was read."""
        texts: dict[str, str] = {}
        for id, is_wanted in wanted.items():
            key, entry = _build_key(kind, id), f" {id} "  # ids contain no spaces
            text = texts.get(key) or buckets[key].get() or " "
            if is_wanted != (entry in text) or (is_wanted and rewrites):
                texts[key] = text.replace(entry, " ") + (f"{id} " if is_wanted else "")
        conflicts: set[str] = set()

        async def put(key: str) -> None:
            version, left_ms = buckets[key].version, deadline.left_ms()
            try:
                await self._table.put(key, texts[key], if_version=version, timeout_ms=left_ms)
            except Conflict:
                conflicts.add(key)

        await for_each(list(texts), put, STOCK_CONCURRENCY)
        return [id for id in wanted if _build_key(kind, id) in conflicts] if conflicts else []


def _find_bucket(id: str) -> int:
    return zlib.crc32(id.encode()) % BUCKETS


def _build_key(kind: str, id: str) -> str:
    return f"{kind}/{_find_bucket(id)}"
