"""Cached product reads.

Invariant: a cached product never goes backwards. Local writes and the change stream are merged into
it like siblings, so a late report of an older version cannot undo a newer one.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from dynamo_client import CursorTooOld, Table
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.errors import UnreadableValue
from dynamo_shop.services.catalog.merging import StampedProduct, resolve_stamped
from dynamo_shop.services.catalog.messages import to_proto
from dynamo_shop.services.catalog.schedules import PriceSchedules
from dynamo_shop.store.batches import TIMEOUT_MS, read_batch
from dynamo_shop.store.isolation import Isolation
from dynamo_shop.store.paging import parse_sort_key
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

CACHED_PRODUCTS_MAX = 2_000
"""Raising it costs about 3 KB per typical product; lowering it causes more reads."""
CACHED_LISTS_MAX = 500
BULK_CHANGES, BULK_PAUSE_S = 20, 2.0
"""After this many changes at once, as in an import, the cache is emptied after a pause instead."""
CACHE_TTL_S = 10.0
"""Bounds staleness while the change stream lags or fails."""


class _Cached(NamedTuple):
    stamped: StampedProduct
    proto: catalog_pb2.Product


class ProductReader:
    def __init__(
        self, table: Table, overlapping_r: int, schedules: PriceSchedules, isolation: Isolation
    ) -> None:
        self._schedules, self._isolation = schedules, isolation
        self._table, self._r = table, overlapping_r
        self._products = Cache[str, _Cached](CACHED_PRODUCTS_MAX, CACHE_TTL_S)
        self._lists = Cache[tuple[str, str, str], list[str]](CACHED_LISTS_MAX, CACHE_TTL_S)

    async def read(
        self, ids: Sequence[str], deadline: Deadline, ignore_schedules: bool = False
    ) -> list[catalog_pb2.Product]:
        """Return the known products in order, including removed ones. Do not modify them."""
        found = {id: self._products.peek(id) for id in ids}
        if misses := [id for id, cached in found.items() if cached is None]:
            found |= zip(misses, await self._load(misses, deadline, ignore_schedules), strict=True)
        known = {id: cached for id, cached in found.items() if cached and cached.proto.name}
        stamped = {id: cached.stamped for id, cached in known.items()}
        due = {} if ignore_schedules else await self._schedules.find_due_prices(stamped, deadline)
        return [
            to_proto(cached.stamped.product._replace(price=due[id])) if id in due else cached.proto
            for id, cached in known.items()
        ]

    async def list_ids(
        self, index: Table, key: str, limit: int, page_token: str, deadline: Deadline
    ) -> tuple[list[str], str]:
        """Return a page of the ids in one partition of an index table, and the next token."""
        start = f"{parse_sort_key(page_token)}\0"

        async def query(use_one: bool, timeout_ms: float) -> list[str]:
            r = 1 if use_one else None
            entries = index.query(key, start=start, limit=limit + 1, r=r, timeout_ms=timeout_ms)
            async with self._isolation.silence.watch(needs_quorum=not use_one):
                return [entry.sort_key.decode() async for entry in entries]

        ids = await self._lists.get(
            (index.name, key, start),
            lambda: self._isolation.run_with_fallback(query, deadline.left_ms()),
        )
        return ids[:limit], ids[limit - 1] if len(ids) > limit else ""

    def remember(self, id: str, stamped: StampedProduct) -> None:
        """Merge a written version into the cache."""
        if cached := self._products.peek(id):
            stamped = cached.stamped.merge(stamped)
        if stamped.product.name:
            self._products.put(id, _Cached(stamped, to_proto(stamped.product)))
        self._lists.clear()
        self._schedules.forget(id)

    async def follow_changes(self) -> None:
        """Apply the writes of other processes until cancelled. Raises DynamoError."""
        while True:
            changes = self._table.watch()
            await changes.begin()
            # Earlier writes are not reported, so anything cached until here may be stale.
            self._products.clear()
            self._lists.clear()
            with suppress(CursorTooOld):
                while len(keys := await changes.take_keys()) < BULK_CHANGES:
                    await self._refresh([key.decode(errors="replace") for key, _ in keys])
                await asyncio.sleep(BULK_PAUSE_S)

    def forget(self, ids: Sequence[str]) -> None:
        """Drop what is cached or being loaded of these products."""
        self._products.invalidate_all(ids)
        self._schedules.forget(*ids)
        self._lists.clear()

    async def _refresh(self, ids: Sequence[str]) -> None:
        items = await read_batch(self._table, ids, self._r, Deadline(TIMEOUT_MS))
        for id, item in items.items():
            self._apply_change(id, item.values)

    def _apply_change(self, id: str, values: Sequence[Any]) -> None:
        try:
            if values:
                self.remember(id, resolve_stamped(values))
            else:
                self._products.invalidate(id)
        except UnreadableValue:  # the next read reports it
            self._products.invalidate(id)

    async def _load(
        self, ids: list[str], deadline: Deadline, ignore_schedules: bool
    ) -> list[_Cached]:
        """Join the loads in flight, and read the other products in one batch."""
        queued: list[str] = []
        batch: asyncio.Future[dict[str, StampedProduct]]

        async def read_queued() -> dict[str, StampedProduct]:
            taken, queued[:] = queued[:], []
            if ignore_schedules:
                return await self._read_store(taken, deadline)
            schedules = self._schedules.load(taken, deadline)  # saves `read` a round trip
            return (await await_both(self._read_store(taken, deadline), schedules))[0]

        async def load(id: str) -> _Cached:
            nonlocal batch
            if not queued:
                batch = asyncio.ensure_future(read_queued())
            queued.append(id)
            stamped = (await asyncio.shield(batch))[id]
            if not stamped.product.name:  # not cached, so a new product can be bought at once
                self._products.invalidate(id)
            return _Cached(stamped, to_proto(stamped.product))

        return await asyncio.gather(*(self._products.get(id, partial(load, id)) for id in ids))

    async def _read_store(self, ids: list[str], deadline: Deadline) -> dict[str, StampedProduct]:
        """Reread misses with a larger quorum, so that a stale replica cannot fail a purchase."""
        items = await read_batch(self._table, ids, None, deadline)
        if misses := [id for id, item in items.items() if not item.values]:
            items |= await read_batch(self._table, misses, self._r, deadline)
        return {id: resolve_stamped(item.values) for id, item in items.items()}
