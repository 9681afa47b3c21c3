"""Build the index of shortages once, and keep it in step with the catalog.

    shop_stock_index   "catalog cursor"  -> position in the feed, once the index is complete

A product that enters the catalog without stock gets an empty record. It is then indexed and
announced like any other that is sold out, and its first units are a change of level.

Every step is idempotent, so several processes may run it.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from dynamo_client import Conflict, DynamoError
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc, events_pb2
from dynamo_shop.domain.errors import PeerFailed, ShopError
from dynamo_shop.runtime.events import consume_batches
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.inventory.levels import TOPIC, LevelEvents
from dynamo_shop.services.inventory.logic import Stock
from dynamo_shop.services.inventory.records import stock_as_value
from dynamo_shop.services.inventory.reservations import STOCKS
from dynamo_shop.services.inventory.shortages import INDEX, ShortageIndex
from dynamo_shop.store.batches import BATCH_ITEMS, read_strong_batch
from dynamo_shop.store.paging import scan_page
from dynamo_shop.util.deadline import Deadline

WAIT_MS, TIMEOUT_MS = 20_000, 45_000
FEED_PAUSE_S = 2.0
"""Raising it makes batches larger, and lists a new product without stock later."""
_CURSOR_KEY = "catalog cursor"
"""Releases up to 0.6.0 use another key, so their data gets a full pass."""


class ShortageIndexer:
    def __init__(self, host: ServiceHost, levels: LevelEvents) -> None:
        self._host, self._levels, self._index = host, levels, ShortageIndex(host.tables)
        self._table, self._stocks = map(host.tables.strong, (INDEX.name, STOCKS.name))
        self._scan_token = b""
        self._cursor: bytes | None = None
        """None until the existing stock records are indexed."""
        self._saved: bytes | None = None

    async def is_complete(self, deadline: Deadline) -> bool:
        return (await self._table.get(_CURSOR_KEY, timeout_ms=deadline.left_ms())).found

    async def follow_catalog(self) -> None:
        """Run until cancelled. After an error it continues where it was."""
        while self._saved is None or not self._host.peers.missing("catalog"):
            with suppress(ShopError, DynamoError):
                if self._cursor is None:
                    self._saved = (await self._table.get(_CURSOR_KEY, timeout_ms=TIMEOUT_MS)).get()
                    if self._saved is None:
                        await self._index_records()
                    self._cursor = self._saved or b""
                if await self._index_products():
                    continue
            await asyncio.sleep(FEED_PAUSE_S)

    async def follow_events(self) -> None:
        """Keep the consumer group moving: its stored position holds back the topic's trimming."""

        async def update(events: Sequence[events_pb2.Event]) -> None:
            ids = sorted({event.key for event in events})
            await self._index.update(ids, Deadline(TIMEOUT_MS), is_changed=False)

        await consume_batches(self._host, TOPIC, "inventory", update)

    async def _index_records(self) -> None:
        while True:
            page, token = await scan_page(self._stocks, BATCH_ITEMS, self._scan_token, TIMEOUT_MS)
            ids = [entry.key.decode() for entry in page]
            await self._index.update(ids, Deadline(TIMEOUT_MS), is_changed=False)
            self._scan_token = token
            if not token:
                return

    async def _index_products(self) -> bool:
        """Return whether the feed has a backlog."""
        is_behind = False
        has_changes, has_more = False, not self._host.peers.missing("catalog")
        while has_more:
            changes, deadline = await self._fetch_changes(), Deadline(TIMEOUT_MS)
            if changes.restarted and self._cursor:  # as after a restore, which may tear the index
                await self._index_records()
                deadline = Deadline(TIMEOUT_MS)
            is_removed = {each.product_id: each.removed for each in changes.products}
            await self._index.set_removed(is_removed, deadline)
            await self._create_records([id for id in is_removed if not is_removed[id]], deadline)
            self._cursor, has_more = changes.cursor, changes.backfilling
            is_behind |= changes.behind
            has_changes |= bool(is_removed)
        if has_changes or self._saved is None:
            await self._table.put(_CURSOR_KEY, self._cursor, timeout_ms=TIMEOUT_MS)
            self._saved = self._cursor
        return is_behind

    async def _create_records(self, ids: Sequence[str], deadline: Deadline) -> None:
        items = await read_strong_batch(self._stocks, ids, deadline)
        if missing := [id for id, item in items.items() if not item.found]:
            writes = [(id, stock_as_value(Stock()), items[id].version) for id in missing]
            await self._index.nominate(missing, deadline)
            async with self._levels.announce(missing, deadline):
                for result in await self._stocks.batch_put(writes, timeout_ms=deadline.left_ms()):
                    if isinstance(result, DynamoError) and not isinstance(result, Conflict):
                        raise result

    async def _fetch_changes(self) -> catalog_pb2.ListChangesResponse:
        catalog = self._host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        request = catalog_pb2.ListChangesRequest(
            cursor=self._cursor or b"", wait_ms=WAIT_MS, only_ids=True
        )
        try:
            return await call_peer(catalog.ListChanges, request, TIMEOUT_MS)
        except PeerFailed as error:
            if error.code == "INVALID_ARGUMENT":  # another cluster's cursor
                self._cursor = b""
            raise
