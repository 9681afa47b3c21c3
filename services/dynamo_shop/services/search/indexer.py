"""Keep the index equal to the catalog by following its change feed.

When the feed starts over, the index is cleared and refilled in one commit, so searches see the old
index until the new one is complete. Between the feed's commits, sold-out products are marked.
"""

import asyncio
import hashlib
from collections.abc import Iterable
from pathlib import Path

import structlog

from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc, search_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.products.categories import is_for_sale
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.services.search.index import ProductIndex
from dynamo_shop.services.search.queries import IndexReader
from dynamo_shop.services.search.signals import SoldOutKeys
from dynamo_shop.util.deadline import Deadline

WAIT_MS, TIMEOUT_MS = 20_000, 45_000
COMMIT_INTERVAL_S = 0.5
"""Raising it delays changes; lowering it costs more commits and empties the hit cache sooner."""
BULK_INTERVAL_S, BULK_PRODUCTS = 2.0, 200
"""The interval after a commit of this many changes, as during an import."""
STOCK_INTERVAL_S = 0.5
"""Like COMMIT_INTERVAL_S, for products that sell out or return."""
RETRY_DELAY_S = 1.0


class Indexer:
    def __init__(self, peers: Peers, directory: Path | None, sold_out: SoldOutKeys) -> None:
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._directory, self._sold_out = directory, sold_out
        self._writing = asyncio.Lock()
        self._is_committed = False
        """Whether the index is complete and has no uncommitted products."""
        self._index: ProductIndex | None = None
        self._cursor = b""
        self._poll: asyncio.Future[catalog_pb2.ListChangesResponse] | None = None
        self._is_rebuild_requested = False
        self._is_building = True
        self._uncommitted, self._is_behind = 0, False
        self.reader: IndexReader | None = None
        """None until there is a complete index."""

    def request_rebuild(self) -> None:
        self._is_rebuild_requested = True
        if self._poll:
            self._poll.cancel()

    async def run(self) -> None:
        """Follow the feed until cancelled."""
        if self._index is None:
            self._index = await asyncio.to_thread(self._open_index)
            self._cursor = self._index.load_cursor()
            if self._cursor:
                self.reader, self._is_building = self._index.reader, False
                self._is_committed = True
        while True:
            try:
                if response := await self._fetch_changes():
                    await self._apply(self._index, response)
            except PeerFailed as error:
                if error.code == "INVALID_ARGUMENT":  # a damaged cursor, or another cluster's
                    self._cursor = b""
                structlog.get_logger().info("cannot read the catalog's changes", error=str(error))
                await asyncio.sleep(RETRY_DELAY_S)

    async def follow_stock(self) -> None:
        """Keep the index's marks equal to the sold-out keys, until cancelled."""
        is_first = True
        while True:
            await self._sold_out.wait_for_changes()
            async with self._writing:
                if (index := self._index) and self._is_committed:
                    keys, sold_out = self._sold_out.take_changes(), self._sold_out.keys
                    if is_first:  # the index is older than the signals
                        keys |= await asyncio.to_thread(index.reader.list_sold_out) ^ sold_out
                        is_first = False
                    await asyncio.to_thread(index.mark, {key: key in sold_out for key in keys})
                    await asyncio.to_thread(index.commit, self._cursor)
                    self.reader = index.reader
            await asyncio.sleep(STOCK_INTERVAL_S)

    def list_offers(self, product_ids: Iterable[str]) -> list[str]:
        """Return the ids of these products' offers. Raises PeerFailed while they are incomplete."""
        if self._index is None or self._is_building:
            raise build_indexing_error()
        return [offer_id for id in product_ids for offer_id in self._index.offers.find(id)]

    async def describe(self, verify: bool, deadline: Deadline) -> search_pb2.IndexStatus:
        status = search_pb2.IndexStatus(building=self._is_building or self._is_rebuild_requested)
        if (reader := self.reader) is not None:
            status.products = len(reader)
            status.currency_codes.extend(reader.currency_codes)
            if verify:
                status.catalog_digest = f"{await self._digest_catalog(deadline):064x}"
                digest = await asyncio.to_thread(_add_digests, 0, reader.list_products())
                status.index_digest = f"{digest:064x}"
        return status

    def _open_index(self) -> ProductIndex:
        try:
            return ProductIndex(self._directory)
        except (OSError, ValueError) as error:
            structlog.get_logger().warning(
                f"cannot use the search index in {self._directory}, so it is built in memory; "
                f"give each process its own directory, or delete a damaged one: {error}"
            )
            return ProductIndex(None)

    async def _fetch_changes(self) -> catalog_pb2.ListChangesResponse | None:
        """Long-poll the feed. Return None if a rebuild request interrupts it."""
        if self._is_rebuild_requested:
            self._cursor, self._is_building, self._is_rebuild_requested = b"", True, False
        request = catalog_pb2.ListChangesRequest(
            cursor=self._cursor, wait_ms=WAIT_MS, allow_one_replica=self.reader is None
        )
        poll = self._poll = asyncio.ensure_future(
            call_peer(self._catalog.ListChanges, request, TIMEOUT_MS)
        )
        try:
            await asyncio.wait([poll])
        finally:
            poll.cancel()
        return None if poll.cancelled() else poll.result()

    async def _apply(self, index: ProductIndex, response: catalog_pb2.ListChangesResponse) -> None:
        changes = [
            _remove_if_not_for_sale(product)
            for product in response.products
            if not is_offer(product.product_id)
        ]
        async with self._writing:
            self._is_committed = False
            if response.restarted:
                self._is_building = True
                await asyncio.to_thread(index.clear)
            await asyncio.to_thread(index.apply, changes, self._sold_out.keys)
            index.offers.apply(each for each in response.products if is_offer(each.product_id))
            self._cursor = response.cursor
            self._uncommitted += 0 if self._is_building else len(changes)
            self._is_behind |= response.behind
            if response.backfilling:
                return
            await asyncio.to_thread(index.commit, response.cursor)
            if not (is_bulk := self._uncommitted >= BULK_PRODUCTS):
                await asyncio.to_thread(index.reader.prepare_counts)
            self.reader, self._is_building, self._is_committed = index.reader, False, True
        if not self._is_behind:
            await asyncio.sleep(BULK_INTERVAL_S if is_bulk else COMMIT_INTERVAL_S)
        self._uncommitted, self._is_behind = 0, False

    async def _digest_catalog(self, deadline: Deadline) -> int:
        total, request = 0, catalog_pb2.ListProductsRequest(limit=50)
        while True:
            page = await call_peer(self._catalog.ListProducts, request, deadline.left_ms())
            indexed = (
                each
                for each in page.products
                if not is_offer(each.product_id) and is_for_sale(each.categories)
            )
            total, request.page_token = _add_digests(total, indexed), page.next_page_token
            if not request.page_token:
                return total


def build_indexing_error() -> PeerFailed:
    message = "the search index is being built; retry in a few seconds"
    return PeerFailed("UNAVAILABLE", "INDEXING", message, unknown=False)


def _remove_if_not_for_sale(product: catalog_pb2.Product) -> catalog_pb2.Product:
    """Return a removal, so that a product that moves to the category leaves the index."""
    if not is_for_sale(product.categories):
        return catalog_pb2.Product(product_id=product.product_id, removed=True)
    return product


def _add_digests(total: int, products: Iterable[catalog_pb2.Product]) -> int:
    """Sum the products' hashes, which makes the digest independent of their order."""
    for product in products:
        data = product.SerializeToString(deterministic=True)
        total += int.from_bytes(hashlib.sha256(data).digest())
    return total % (1 << 256)
