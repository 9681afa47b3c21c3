"""Write a file's products to a running shop.

Stock is set before a product enters the catalog, and only if the product has never had any. An
interrupted import can therefore be repeated, and a repeat does not restock what was sold meanwhile.
"""

import secrets
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    warehouse_pb2,
    warehouse_pb2_grpc,
)
from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.domain.money import as_message
from dynamo_shop.runtime.peers import Peers, call_with_retries, ignore_reasons
from dynamo_shop.tools.importer.contents import FileContents, StockedProduct
from dynamo_shop.tools.importer.progress import Progress
from dynamo_shop.tools.importer.spools import SpooledDict
from dynamo_shop.util.concurrency import for_each, split_batches
from dynamo_shop.util.deadline import Deadline

BATCH, BATCH_BYTES = 500, 1 << 20
"""A write ends at this many products, which is the services' limit, or at this size."""
READ_BATCH = 50
"""The limit of GetAvailability and BatchGetProducts."""
CONCURRENT_BATCHES = 2
"""Raising it makes shoppers wait behind more of the import."""
TIMEOUT_MS = 60_000


class ProductLoader:
    def __init__(self, peers: Peers, *, default_stock: int | None, reset_stock: bool) -> None:
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._inventory = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._warehouse = peers.stub("warehouse", warehouse_pb2_grpc.WarehouseServiceStub)
        self._default_stock, self._reset_stock = default_stock, reset_stock
        self.counts: Counter[str] = Counter()
        """Products that were `created`, `updated`, `unchanged`, `removed` and `stocked`, and those
        whose stock was `kept` although the file's differs."""

    async def load(self, contents: FileContents, progress: Progress | None = None) -> None:
        """Raises PeerFailed or Indeterminate."""
        shares, progress = await self._limit_shared_stock(contents), progress or Progress()
        products = progress.track("products imported", contents.products, len(contents.products))
        has_sales = bool(contents.price_changes)
        if shares:
            products = (StockedProduct(p, shares.get(p.product_id, stock)) for p, stock in products)

        async def load_batch(batch: Sequence[StockedProduct]) -> None:
            deadline = Deadline(TIMEOUT_MS)
            await self._set_stock(batch, deadline)
            request = catalog_pb2.BatchPutProductsRequest(
                products=[each.product for each in batch],
                only=[*contents.fields, *(["media"] if batch[0].product.media else [])],
            )
            for id in (each.product.product_id for each in batch if has_sales):
                for at_ms, price in contents.price_changes.get(id, ()):
                    request.scheduled_prices.add(
                        product_id=id, at_ms=at_ms, price=as_message(price)
                    )
            done = await call_with_retries(self._catalog.BatchPutProducts, request, deadline)
            self.counts.update(created=done.created, updated=done.updated, unchanged=done.unchanged)

        await for_each(_split_products(products), load_batch, CONCURRENT_BATCHES)
        ids = progress.track("unsold products checked", contents.withdrawn, len(contents.withdrawn))
        batches = iter(lambda: list(islice(ids, READ_BATCH)), [])
        await for_each(batches, self._remove, CONCURRENT_BATCHES)

    async def _limit_shared_stock(self, contents: FileContents) -> Mapping[str, int]:
        """Give a new variant only the shared units that earlier imports left to no other."""
        limited = SpooledDict[int]()

        async def limit(pools: list[list[int]]) -> None:
            products = {at: contents.products[at] for pool in pools for at in pool}
            stocks = await self._read_stocks([p.product_id for p, _ in products.values()])
            given = {each.product_id: each.on_hand + each.sold for each in stocks}
            for pool in pools:
                shares = {products[at].product.product_id: products[at].stock or 0 for at in pool}
                left = max(0, sum(share - given[id] for id, share in shares.items()))
                for id, share in shares.items():
                    if share and not given[id]:
                        limited[id], left = min(share, left), max(0, left - share)

        waiting = iter(contents.stock_pools.values())
        while not self._reset_stock and (pools := list(islice(waiting, READ_BATCH))):
            await limit(pools)
        return limited

    async def _read_stocks(self, ids: Sequence[str]) -> list[inventory_pb2.Stock]:
        stocks: list[inventory_pb2.Stock] = []
        for part in split_batches(ids, READ_BATCH):
            request = inventory_pb2.GetAvailabilityRequest(product_ids=part)
            found = await call_with_retries(
                self._inventory.GetAvailability, request, Deadline(TIMEOUT_MS)
            )
            stocks += found.stocks
        return stocks

    async def _remove(self, ids: Sequence[str]) -> None:
        """Their stock stays, and an import that publishes them again restores them."""
        deadline, request = (
            Deadline(TIMEOUT_MS),
            catalog_pb2.BatchGetProductsRequest(product_ids=ids),
        )
        found = await call_with_retries(self._catalog.BatchGetProducts, request, deadline)

        async def remove(product: catalog_pb2.Product) -> None:
            removal = catalog_pb2.DeleteProductRequest(product_id=product.product_id)
            await call_with_retries(self._catalog.DeleteProduct, removal, deadline)
            self.counts["removed"] += 1

        await for_each(found.products, remove, READ_BATCH)

    async def _set_stock(self, batch: Sequence[StockedProduct], deadline: Deadline) -> None:
        targets = {
            product.product_id: units
            for product, stock in batch
            if (units := self._default_stock if stock is None else stock) is not None
        }
        if not targets:
            return
        sold: dict[str, int] = {}
        if self._reset_stock:  # a count includes the sold units that are not packed
            # Sales are read first, so that a concurrent one is subtracted at least once.
            sold = {each.product_id: each.sold for each in await self._read_stocks(list(targets))}
            with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
                count = warehouse_pb2.CountUnpackedRequest(product_ids=list(targets))
                unpacked = await call_with_retries(self._warehouse.CountUnpacked, count, deadline)
                targets = {id: max(0, units - unpacked.units[id]) for id, units in targets.items()}
        reset_id = secrets.token_hex(16) if self._reset_stock else ""
        request = inventory_pb2.BatchSetStockRequest(units=targets, reset_id=reset_id, sold=sold)
        try:
            done = await call_with_retries(self._inventory.BatchSetStock, request, deadline)
        except PeerFailed as error:
            if error.code != "UNIMPLEMENTED":
                raise
            problem = "the shop has no inventory service of release 0.6.0 or later"
            raise InvalidArgument("--address", f"{problem}; start or upgrade it") from None
        self.counts.update(stocked=done.stocked, kept=done.kept)


def _split_products(products: Iterable[StockedProduct]) -> Iterator[list[StockedProduct]]:
    """Products without media get their own batches, and so keep what staff have uploaded."""
    batches, sizes = dict[bool, list[StockedProduct]](), Counter[bool]()
    for each in products:
        has_media = bool(each.product.media)
        batches.setdefault(has_media, []).append(each)
        sizes[has_media] += each.product.ByteSize()
        if len(batches[has_media]) == BATCH or sizes[has_media] >= BATCH_BYTES:
            del sizes[has_media]
            yield batches.pop(has_media)
    yield from batches.values()
