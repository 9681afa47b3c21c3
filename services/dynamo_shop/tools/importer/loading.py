"""Write a file's products to a running shop.

Stock is set before a product enters the catalog, and only if the product has never had any. An
interrupted import can therefore be repeated, and a repeat does not restock what was sold meanwhile.
"""

import secrets
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    warehouse_pb2,
    warehouse_pb2_grpc,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import as_message
from dynamo_shop.runtime.peers import Peers, call_with_retries, ignore_reasons
from dynamo_shop.tools.importer.contents import FileContents, StockedProduct
from dynamo_shop.util.concurrency import for_each, split_batches
from dynamo_shop.util.deadline import Deadline

BATCH = 50
"""The limit of GetAvailability; this many of the largest products also fit in one message."""
CONCURRENT_BATCHES = 2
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

    async def load(self, contents: FileContents) -> None:
        """Raises PeerFailed or Indeterminate."""
        contents = await self._limit_shared_stock(contents)

        async def load_batch(batch: Sequence[StockedProduct]) -> None:
            deadline = Deadline(TIMEOUT_MS)
            await self._set_stock(batch, deadline)
            request = catalog_pb2.BatchPutProductsRequest(
                products=[each.product for each in batch],
                only=[*contents.fields, *(["media"] if batch[0].product.media else [])],
            )
            for id in (each.product.product_id for each in batch):
                for at_ms, price in contents.price_changes.get(id, ()):
                    request.scheduled_prices.add(
                        product_id=id, at_ms=at_ms, price=as_message(price)
                    )
            done = await call_with_retries(self._catalog.BatchPutProducts, request, deadline)
            self.counts.update(created=done.created, updated=done.updated, unchanged=done.unchanged)

        # A product that comes without media keeps those that staff have uploaded.
        for has_media in (True, False):
            products = [each for each in contents.products if bool(each.product.media) == has_media]
            await for_each(split_batches(products, BATCH), load_batch, CONCURRENT_BATCHES)
        await for_each(split_batches(contents.withdrawn, BATCH), self._remove, CONCURRENT_BATCHES)

    async def _limit_shared_stock(self, contents: FileContents) -> FileContents:
        """Give a new variant only the shared units that earlier imports left to no other."""
        if self._reset_stock or not contents.stock_pools:
            return contents
        shares, given = {p.product_id: stock for p, stock in contents.products}, dict[str, int]()
        for ids in split_batches([id for pool in contents.stock_pools for id in pool], BATCH):
            request = inventory_pb2.GetAvailabilityRequest(product_ids=ids)
            found = await call_with_retries(
                self._inventory.GetAvailability, request, Deadline(TIMEOUT_MS)
            )
            given |= {each.product_id: each.on_hand + each.sold for each in found.stocks}
        for pool in contents.stock_pools:
            left = max(0, sum((shares[id] or 0) - given[id] for id in pool))
            for id in pool:
                if (share := shares[id]) and not given[id]:
                    shares[id], left = min(share, left), max(0, left - share)
        products = [StockedProduct(each, shares[each.product_id]) for each, _ in contents.products]
        return replace(contents, products=products)

    async def _remove(self, ids: Sequence[str]) -> None:
        """Their stock stays, and an import that publishes them again restores them."""
        deadline, request = (
            Deadline(TIMEOUT_MS),
            catalog_pb2.BatchGetProductsRequest(product_ids=ids),
        )
        found = await call_with_retries(self._catalog.BatchGetProducts, request, deadline)
        for product in found.products:
            removal = catalog_pb2.DeleteProductRequest(product_id=product.product_id)
            await call_with_retries(self._catalog.DeleteProduct, removal, deadline)
            self.counts["removed"] += 1

    async def _set_stock(self, batch: Sequence[StockedProduct], deadline: Deadline) -> None:
        targets = {
            product.product_id: units
            for product, stock in batch
            if (units := self._default_stock if stock is None else stock) is not None
        }

        if self._reset_stock and targets:  # a count includes the sold units that are not packed
            with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
                count = warehouse_pb2.CountUnpackedRequest(product_ids=list(targets))
                sold = await call_with_retries(self._warehouse.CountUnpacked, count, deadline)
                targets = {id: units - sold.units[id] for id, units in targets.items()}

        async def read(ids: Sequence[str]) -> Sequence[inventory_pb2.Stock]:
            request = inventory_pb2.GetAvailabilityRequest(product_ids=ids)
            found = await call_with_retries(self._inventory.GetAvailability, request, deadline)
            return list(found.stocks)

        async def adjust(stock: inventory_pb2.Stock) -> None:
            target, is_new = targets[stock.product_id], not stock.on_hand and not stock.sold
            if not (difference := max(target, stock.held) - stock.on_hand):
                return
            if is_new or self._reset_stock:
                # A fixed id keeps two concurrent imports from both adding the first stock.
                id = secrets.token_hex(16) if self._reset_stock else f"import-{target}"
                request = inventory_pb2.AdjustRequest(
                    product_id=stock.product_id, difference=difference, request_id=id
                )
                if self._reset_stock:
                    request.expected_on_hand = stock.on_hand
                try:
                    await call_with_retries(self._inventory.Adjust, request, deadline)
                except PeerFailed as error:
                    if error.reason != "STOCK_CHANGED":
                        raise
                    await adjust(*await read([stock.product_id]))
                    return
            self.counts["stocked" if is_new or self._reset_stock else "kept"] += 1

        if targets:
            await for_each(await read(list(targets)), adjust, BATCH)
