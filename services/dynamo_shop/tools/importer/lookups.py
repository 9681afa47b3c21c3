"""What an import reads from the catalog. Every method may raise PeerFailed or InvalidArgument."""

from collections.abc import AsyncIterator, Iterable, Sequence

from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.domain.products.samples import read_sample_products
from dynamo_shop.runtime.peers import Peers, call_with_retries
from dynamo_shop.tools.importer.batching import STALL_MS, BatchSizer, call_once
from dynamo_shop.tools.importer.records import Known, decode_record
from dynamo_shop.util.deadline import Deadline

PAGE = 100
"""The limit of ListProducts."""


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
        request = catalog_pb2.ListProductsRequest(limit=PAGE)
        while True:
            page = await call_with_retries(self._catalog.ListProducts, request, Deadline(STALL_MS))
            for product in page.products:
                yield product
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token
