"""What an import reads from the shop. Every method may raise PeerFailed or InvalidArgument."""

from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    warehouse_pb2,
    warehouse_pb2_grpc,
)
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.domain.products.samples import read_sample_products
from dynamo_shop.runtime.peers import Peers, call_peer, call_with_retries, ignore_reasons
from dynamo_shop.tools.importer.batching import CALL_TIMEOUT_MS, STALL_MS, BatchSizer, call_once
from dynamo_shop.tools.importer.records import Known, decode_record
from dynamo_shop.tools.importer.shelves import Shelf
from dynamo_shop.util.concurrency import split_batches
from dynamo_shop.util.deadline import Deadline

PAGE = 100
"""The limit of ListProducts."""
READ_BATCH = 50
"""The products whose stock one request reads."""


class CatalogLookup:
    def __init__(self, peers: Peers) -> None:
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._sizer, self._known = BatchSizer(), dict[str, Known]()

    async def prefetch(self, ids: Iterable[str]) -> None:
        """Hold these ids, instead of earlier ones."""
        self._known.clear()
        await self._sizer.run(list(dict.fromkeys(filter(None, ids))), self._read)

    async def get(self, id: str) -> Known:
        if id and id not in self._known:
            await self._sizer.run([id], self._read)
        return self._known[id] if id else Known()

    async def _read(self, ids: Sequence[str]) -> None:
        while ids:
            request = catalog_pb2.BatchGetStoredProductsRequest(product_ids=ids)
            found = await call_once(self._catalog.BatchGetStoredProducts, request, "catalog")
            stored = {each.product.product_id: each for each in found.products}
            for id in {*ids} - {*found.unread}:
                self._known[id] = Known(stored.get(id), decode_record(found.import_records[id]))
            ids = list(found.unread)

    async def list_variant_ids(self, group_id: str) -> list[str]:
        request, ids = catalog_pb2.ListVariantsRequest(group_id=group_id), list[str]()
        while True:
            page = await call_with_retries(self._catalog.ListVariants, request, Deadline(STALL_MS))
            ids += [each.product_id for each in page.products]
            if not page.next_page_token:
                return ids
            request.page_token = page.next_page_token

    async def lacks_records(self) -> bool:
        """Return whether most of the catalog's first page has no complete import record.

        The samples of a new shop and sellers' offers never have one, and do not count.
        """
        samples, ids = {each["id"] for each in read_sample_products()}, list[str]()
        async for product in self.scan():
            if product.product_id not in samples and not is_offer(product.product_id):
                ids.append(product.product_id)
            if len(ids) == PAGE:
                break
        await self._sizer.run(ids, self._read)
        return sum(self._known[id].record.is_complete for id in ids) * 2 < len(ids)

    async def scan(self) -> AsyncIterator[catalog_pb2.Product]:
        async for page in self.scan_pages():
            for product in page:
                yield product

    async def scan_pages(self) -> AsyncIterator[Sequence[catalog_pb2.Product]]:
        request = catalog_pb2.ListProductsRequest(limit=PAGE)
        while True:
            page = await call_with_retries(self._catalog.ListProducts, request, Deadline(STALL_MS))
            yield page.products
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token


class StockLookup:
    def __init__(self, peers: Peers) -> None:
        self._inventory = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._warehouse = peers.stub("warehouse", warehouse_pb2_grpc.WarehouseServiceStub)

    async def read(self, ids: Sequence[str]) -> list[inventory_pb2.Stock]:
        stocks: list[inventory_pb2.Stock] = []
        for part in split_batches(ids, READ_BATCH):
            request = inventory_pb2.GetAvailabilityRequest(product_ids=part)
            found = await call_with_retries(
                self._inventory.GetAvailability, request, Deadline(STALL_MS)
            )
            stocks += found.stocks
        return stocks

    async def read_shelves(self, ids: Sequence[str]) -> list[Shelf]:
        # In this order, a concurrent sale is not counted twice.
        unpacked = Counter(await self.count_unpacked(ids))
        return [
            Shelf(each.on_hand + unpacked[each.product_id], unpacked[each.product_id], each.sold)
            for each in await self.read(ids)
        ]

    async def count_unpacked(self, ids: Sequence[str]) -> Mapping[str, int]:
        """Return the sold units that are still on the shelf; none without a warehouse service."""
        with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
            request = warehouse_pb2.CountUnpackedRequest(product_ids=ids)
            found = await call_peer(self._warehouse.CountUnpacked, request, CALL_TIMEOUT_MS)
            return dict(found.units)
        return {}
