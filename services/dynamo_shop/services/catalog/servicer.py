"""gRPC handlers for `shop.v1.CatalogService`; see catalog.proto.

    shop_product    product id              -> product (authoritative)
    shop_featured   "featured", product id  -> nothing (index of possibly featured products)
    shop_variant    group id, product id    -> nothing (index of possible variants)
    shop_price_schedule  product id         -> future prices, the first price and the import record

A write first reads N-W+1 replicas, so its stamps exceed those of every acknowledged write
regardless of clock skew.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from copy import deepcopy
from functools import partial
from typing import Any, TypeAlias

from dynamo_client import DynamoError, Entry, Write
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, LimitExceeded, NotFound
from dynamo_shop.domain.ids import check_id, hash_message
from dynamo_shop.domain.money import as_message
from dynamo_shop.domain.products.groups import VARIANTS_MAX
from dynamo_shop.domain.products.listings import apply_listing, parse_market
from dynamo_shop.domain.products.offers import OFFER_OF, copy_details, is_offer
from dynamo_shop.runtime.calls import poll_rpc, read_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.catalog.feed import RESPONSE_BYTES_MAX, read_changes
from dynamo_shop.services.catalog.first_prices import read_first_price, save_first_prices
from dynamo_shop.services.catalog.import_records import read_import_records, save_import_records
from dynamo_shop.services.catalog.logic import Product, check_batch, check_product, parse_field_mask
from dynamo_shop.services.catalog.merging import (
    NOTHING,
    StampedProduct,
    merge_siblings,
    resolve_product,
    resolve_stamped,
)
from dynamo_shop.services.catalog.messages import from_proto, to_proto
from dynamo_shop.services.catalog.reader import (
    BULK_CHANGES,
    CACHE_TTL_S,
    CACHED_PRODUCTS_MAX,
    ProductReader,
)
from dynamo_shop.services.catalog.schedules import (
    SCHEDULES,
    WRITE_CONCURRENCY,
    PriceSchedule,
    PriceSchedules,
    parse_schedules,
)
from dynamo_shop.store.batches import read_batch, require_success, write_batch
from dynamo_shop.store.idempotency import choose_once
from dynamo_shop.store.paging import scan_matching
from dynamo_shop.store.read_models import ReadModel, Row
from dynamo_shop.store.tables import KEYS, Tables, TableSpec
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.store.turns import take_turn
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

PRODUCTS = TableSpec("shop_product", "siblings", {"r": 1})
FEATURED = TableSpec("shop_featured", "lww")
VARIANTS = TableSpec("shop_variant", "lww")

PUT_BATCH_MAX = 500
FEATURED_MAX = 50
PAGE_DEFAULT, PAGE_MAX = 50, 100
TIMER_TIMEOUT_MS = 5_000
_FEATURED = "featured"

Change: TypeAlias = Callable[[StampedProduct, int], StampedProduct]
"""(stored product, now_ms) -> new product."""
Edit: TypeAlias = tuple[StampedProduct, StampedProduct]
"""A product before and after a write."""
Request: TypeAlias = catalog_pb2.PutProductRequest | catalog_pb2.DeleteProductRequest


class CatalogService(catalog_pb2_grpc.CatalogServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._table = host.tables.table(PRODUCTS.name)
        self._side_items = host.tables.table(SCHEDULES.name)
        self._tables = host.tables
        self._keys = host.tables.strong(KEYS.name)
        self._r = host.tables.overlapping_r(PRODUCTS.name)
        self.schedules = PriceSchedules(host, CACHED_PRODUCTS_MAX, CACHE_TTL_S)
        self._isolation = host.tables.isolation
        self._reader = ProductReader(self._table, self._r, self.schedules, self._isolation)

    async def follow_changes(self) -> None:
        await self._reader.follow_changes()

    async def work(self) -> None:
        """Keep the cache current and apply scheduled prices."""
        timers = self.schedules.timers
        watching = asyncio.create_task(timers.watch_each_minute(self.on_price_timer))
        try:
            await self.follow_changes()
        finally:
            watching.cancel()
            await asyncio.wait([watching])

    async def on_price_timer(self, timer_id: str, since_ms: int) -> None:
        (at_ms, id), deadline = timer_id.split("/", 1), Deadline(TIMER_TIMEOUT_MS)
        if (schedule := await self.schedules.read(id, deadline)) is None:
            return

        def change(old: StampedProduct, now_ms: int) -> StampedProduct:
            price = schedule.find_price(old.product.price, int(at_ms), now_ms)
            if price is None or price == old.product.price:
                return old
            return old.apply_change(old.product._replace(price=price), ["price"], now_ms)

        if (await self._preview(id, change, deadline)).product.name:
            await self._write(id, change, deadline)

    @read_rpc
    async def GetProduct(
        self, request: catalog_pb2.GetProductRequest, timeout_ms: float
    ) -> catalog_pb2.Product:
        check_id("product_id", request.product_id)
        market = parse_market(request.market)
        for listed in await self._read_listed([request.product_id], market, Deadline(timeout_ms)):
            product = catalog_pb2.Product()
            product.CopyFrom(listed)
            if request.even_removed or not product.removed:
                return product
        raise NotFound(f"there is no product {request.product_id!r}")

    @read_rpc
    async def GetStoredProduct(
        self, request: catalog_pb2.GetStoredProductRequest, timeout_ms: float
    ) -> catalog_pb2.StoredProduct:
        check_id("product_id", request.product_id)
        if stored := await self._find_stored(request.product_id, Deadline(timeout_ms)):
            return stored
        raise NotFound(f"there is no product {request.product_id!r}")

    @read_rpc
    async def GetFirstPrice(
        self, request: catalog_pb2.GetStoredProductRequest, timeout_ms: float
    ) -> catalog_pb2.ScheduledPrice:
        id, deadline = request.product_id, Deadline(timeout_ms)
        check_id("product_id", id)
        item = await self._table.get(id, r=self._r, timeout_ms=timeout_ms)
        first = await read_first_price(self._side_items, resolve_stamped(item.values), deadline)
        if first is None:
            raise NotFound(f"the first price of {id!r} is not known")
        return catalog_pb2.ScheduledPrice(product_id=id, at_ms=first[0], price=as_message(first[1]))

    async def _find_stored(self, id: str, deadline: Deadline) -> catalog_pb2.StoredProduct | None:
        item = await self._table.get(id, r=self._r, timeout_ms=deadline.left_ms())
        if not (stamped := resolve_stamped(item.values)).product.name:
            return None
        stored = self._render_stored(id, stamped, await self.schedules.read(id, deadline))
        stored.version = hash_message(stored)
        return stored

    def _render_stored(
        self, id: str, stamped: StampedProduct, schedule: PriceSchedule | None
    ) -> catalog_pb2.StoredProduct:
        stored = catalog_pb2.StoredProduct(product=to_proto(stamped.product))
        if schedule:
            now_ms = self._wall_ms()
            current = schedule.find_due_price(stamped, now_ms) or stamped.product.price
            stored.product.price.CopyFrom(as_message(current))
            for at_ms, price in schedule.list_pending(current, now_ms):
                stored.scheduled_prices.add(product_id=id, at_ms=at_ms, price=as_message(price))
        return stored

    @read_rpc
    async def BatchGetStoredProducts(
        self, request: catalog_pb2.BatchGetStoredProductsRequest, timeout_ms: float
    ) -> catalog_pb2.BatchGetStoredProductsResponse:
        ids, deadline = list(dict.fromkeys(request.product_ids)), Deadline(timeout_ms)
        check_batch(ids, PUT_BATCH_MAX)
        items = await read_batch(self._table, ids, self._r, deadline)
        found = {id: resolve_stamped(item.values) for id, item in items.items() if item.values}
        schedules = await self.schedules.read_all(list(found), deadline)
        records = await read_import_records(self._side_items, ids, deadline)
        response, size = catalog_pb2.BatchGetStoredProductsResponse(), 0
        for id in ids:
            if size >= RESPONSE_BYTES_MAX:
                response.unread.append(id)
                continue
            if id in records:
                response.import_records[id] = records[id]
                size += len(records[id].encode())
            if id in found and found[id].product.name:
                response.products.append(self._render_stored(id, found[id], schedules.get(id)))
                size += response.products[-1].ByteSize()
        return response

    @write_rpc
    async def PutImportRecords(
        self, request: catalog_pb2.PutImportRecordsRequest, timeout_ms: float
    ) -> catalog_pb2.PutImportRecordsResponse:
        if len(request.records) > PUT_BATCH_MAX:
            raise LimitExceeded(f"pass at most {PUT_BATCH_MAX} records, got {len(request.records)}")
        await save_import_records(self._side_items, request.records, Deadline(timeout_ms))
        return catalog_pb2.PutImportRecordsResponse()

    @read_rpc
    async def BatchGetProducts(
        self, request: catalog_pb2.BatchGetProductsRequest, timeout_ms: float
    ) -> catalog_pb2.BatchGetProductsResponse:
        product_ids = list(dict.fromkeys(request.product_ids))
        check_batch(product_ids)
        products = await self._read_on_sale(
            product_ids, request.market, Deadline(timeout_ms), request.ignore_schedules
        )
        found_ids = {product.product_id for product in products}
        return catalog_pb2.BatchGetProductsResponse(
            products=products, missing=[id for id in product_ids if id not in found_ids]
        )

    @read_rpc
    async def ListFeatured(
        self, request: catalog_pb2.ListFeaturedRequest, timeout_ms: float
    ) -> catalog_pb2.ListFeaturedResponse:
        deadline, index = Deadline(timeout_ms), self._tables.table(FEATURED.name)
        ids, token = await self._reader.list_ids(
            index, _FEATURED, FEATURED_MAX, request.page_token, deadline
        )
        products = await self._read_on_sale(ids, "", deadline, request.ignore_schedules)
        return catalog_pb2.ListFeaturedResponse(
            products=[product for product in products if product.featured], next_page_token=token
        )

    @read_rpc
    async def ListVariants(
        self, request: catalog_pb2.ListVariantsRequest, timeout_ms: float
    ) -> catalog_pb2.ListVariantsResponse:
        check_id("group_id", request.group_id)
        deadline, index = Deadline(timeout_ms), self._tables.table(VARIANTS.name)
        ids, token = await self._reader.list_ids(
            index, request.group_id, VARIANTS_MAX, request.page_token, deadline
        )
        products = await self._read_on_sale(ids, request.market, deadline, request.ignore_schedules)
        return catalog_pb2.ListVariantsResponse(
            products=[product for product in products if product.group_id == request.group_id],
            next_page_token=token,
        )

    @poll_rpc
    async def ListChanges(
        self, request: catalog_pb2.ListChangesRequest, timeout_ms: float
    ) -> catalog_pb2.ListChangesResponse:
        has_quorum = self._isolation.quorum_loss is None
        return await read_changes(self._table, self._r, has_quorum, request, Deadline(timeout_ms))

    @read_rpc
    async def ListProducts(
        self, request: catalog_pb2.ListProductsRequest, timeout_ms: float
    ) -> catalog_pb2.ListProductsResponse:
        limit = request.limit or PAGE_DEFAULT
        if not 1 <= limit <= PAGE_MAX:
            raise LimitExceeded(f"limit {limit} is not within 1 to {PAGE_MAX}")

        def is_sold(entry: Entry) -> bool:
            return (resolve_product(entry.values) or NOTHING.product).is_on_sale

        token, deadline = request.page_token, Deadline(timeout_ms)
        entries, next_token = await scan_matching(self._table, is_sold, limit, token, timeout_ms)
        stored = _render_on_sale(resolve_product(entry.values) for entry in entries)
        products = await self._follow_bases(stored, "", deadline)
        return catalog_pb2.ListProductsResponse(
            products=[each for each in products if not each.removed], next_page_token=next_token
        )

    @write_rpc
    async def PutProduct(
        self, request: catalog_pb2.PutProductRequest, timeout_ms: float
    ) -> catalog_pb2.Product:
        fields, deadline = parse_field_mask(request.only), Deadline(timeout_ms)
        update = from_proto(request.product, has_price=not fields or "price" in fields)
        id = update.product_id
        check_id("product.product_id", id)
        if not fields:
            check_product(update)
        change = await self._make_idempotent(
            request, id, lambda old, ms: old.put(update, fields, ms), deadline
        )
        if _list_index_entries(update):
            # Do not index a write that will be rejected or has been superseded.
            may_differ = fields or request.idempotency_key
            after = (await self._preview(id, change, deadline)).product if may_differ else update
            await self._index([after], deadline)
        return to_proto(await self._write(id, change, deadline))

    @write_rpc
    async def BatchPutProducts(
        self, request: catalog_pb2.BatchPutProductsRequest, timeout_ms: float
    ) -> catalog_pb2.BatchPutProductsResponse:
        updates, deadline = _parse_batch(request.products), Deadline(timeout_ms)
        if not request.HasField("expected_version"):
            return await self._put_batch(request, updates, deadline)
        id, *others = updates
        if others:
            raise InvalidArgument("expected_version", "expected_version needs a batch of one")
        async with take_turn(self._keys, f"editing {id}", deadline):
            stored = await self._find_stored(id, deadline)
            if request.expected_version != (stored.version if stored else ""):
                message = f"somebody else has changed {id!r}; read it again"
                raise FailedPrecondition("VERSION_CHANGED", message)
            return await self._put_batch(request, updates, deadline)

    async def _put_batch(
        self,
        request: catalog_pb2.BatchPutProductsRequest,
        updates: dict[str, Product],
        deadline: Deadline,
    ) -> catalog_pb2.BatchPutProductsResponse:
        fields = parse_field_mask(request.only)
        priced = updates if not fields or "price" in fields else {}
        schedules = parse_schedules(request.scheduled_prices, priced)
        items = await read_batch(self._table, list(updates), self._r, deadline)
        writes: list[Write] = []
        edits: list[Edit] = []
        for id, item in items.items():
            before = merge_siblings(item.values)
            if fields and before.product.is_on_sale:
                after = before.put(updates[id], fields, self._wall_ms())
            elif fields and request.keep_removed and before.product.name:
                after = before.apply_change(updates[id], fields, self._wall_ms())
                check_product(after.product)
            else:  # `_parse_batch` has checked it
                after = before.replace(updates[id], self._wall_ms())
            if after.product != before.product:
                writes.append(Write(id, after.as_value(), item.context))
                edits.append((before, after))
        edited = {new.product.product_id: old.product.price for old, new in edits}
        async with self.schedules.replacing(list(priced), schedules, edited, deadline):
            if writes:
                await self._write_batch(writes, edits, deadline)
        created = sum(new.product.is_on_sale and not old.product.is_on_sale for old, new in edits)
        return catalog_pb2.BatchPutProductsResponse(
            created=created, updated=len(edits) - created, unchanged=len(updates) - len(edits)
        )

    @write_rpc
    async def DeleteProduct(
        self, request: catalog_pb2.DeleteProductRequest, timeout_ms: float
    ) -> catalog_pb2.DeleteProductResponse:
        check_id("product_id", request.product_id)
        id, deadline = request.product_id, Deadline(timeout_ms)
        await self._write(
            id, await self._make_idempotent(request, id, StampedProduct.remove, deadline), deadline
        )
        return catalog_pb2.DeleteProductResponse()

    async def _read_on_sale(
        self, product_ids: Sequence[str], market: str, deadline: Deadline, ignore_schedules: bool
    ) -> list[catalog_pb2.Product]:
        listed = await self._read_listed(
            product_ids, parse_market(market), deadline, ignore_schedules
        )
        return [product for product in listed if not product.removed]

    async def _read_listed(
        self,
        product_ids: Sequence[str],
        market: str,
        deadline: Deadline,
        ignore_schedules: bool = False,
    ) -> list[catalog_pb2.Product]:
        stored = await self._reader.read(product_ids, deadline, ignore_schedules)
        products = await self._follow_bases(stored, market, deadline)
        return [apply_listing(each, market) for each in products]

    async def _follow_bases(
        self, stored: Sequence[catalog_pb2.Product], market: str, deadline: Deadline
    ) -> list[catalog_pb2.Product]:
        """Give each offer its product's current details and media, and remove it with it."""
        products = list(stored)
        base_ids = {
            at: each.attributes[OFFER_OF]
            for at, each in enumerate(products)
            if is_offer(each.product_id) and each.attributes.get(OFFER_OF)
        }
        if base_ids:
            found = await self._reader.read(
                sorted(set(base_ids.values())), deadline, ignore_schedules=True
            )
            bases = {each.product_id: apply_listing(each, market) for each in found}
            for at, base_id in base_ids.items():
                offer = products[at] = deepcopy(products[at])  # the cache owns the original
                base = bases.get(base_id)
                offer.removed |= base is None or base.removed
                if base is not None:
                    copy_details(base, offer)
                    if not offer.media:
                        offer.media.extend(base.media)
        return products

    async def _make_idempotent(
        self, request: Request, id: str, change: Change, deadline: Deadline
    ) -> Change:
        """Pin the change to the first call's stamps, so a retry cannot overwrite later writes."""
        if not request.idempotency_key:
            return change

        async def choose_stamps() -> list[Any]:
            return (await self._preview(id, change, deadline)).as_value()

        digest = hashlib.sha256(request.SerializeToString(deterministic=True)).digest()
        fingerprint = [request.DESCRIPTOR.name, digest]
        first = await choose_once(
            self._keys, request.idempotency_key, fingerprint, choose_stamps, deadline
        )
        return lambda old, _: old.merge(merge_siblings([first]))

    async def _preview(self, id: str, change: Change, deadline: Deadline) -> StampedProduct:
        item = await self._table.get(id, r=self._r, timeout_ms=deadline.left_ms())
        return change(merge_siblings(item.values), self._wall_ms())

    async def _write(self, id: str, change: Change, deadline: Deadline) -> Product:
        before = after = NOTHING

        def apply(values: list[Any]) -> list[Any]:
            nonlocal before, after
            before = merge_siblings(values)
            after = change(before, self._wall_ms())
            return after.as_value()

        await self._table.update(id, apply, r=self._r, timeout_ms=deadline.left_ms())
        await self._finish_write(id, before.product, after, deadline)
        with after_first_write():
            await save_first_prices(self._side_items, [(before, after)], deadline)
        return after.product

    async def _write_batch(
        self, writes: list[Write], edits: list[Edit], deadline: Deadline
    ) -> None:
        await self._index([new.product for _, new in edits], deadline)
        await save_first_prices(self._side_items, edits, deadline)
        results = await self._table.batch_put(writes, timeout_ms=deadline.left_ms())
        pairs = zip(edits, results, strict=True)
        done = [
            (old.product, new)
            for (old, new), result in pairs
            if not isinstance(result, DynamoError)
        ]
        if len(done) >= BULK_CHANGES:
            # An import's new products stay out of the cache: a read that misses asks more replicas.
            self._reader.forget([new.product.product_id for old, new in done if not old.name])
            done = [(old, new) for old, new in done if old.name]
        with after_first_write():
            await for_each(
                done,
                lambda edit: self._finish_write(edit[1].product.product_id, *edit, deadline),
                WRITE_CONCURRENCY,
            )
            require_success(results)

    async def _index(self, products: Sequence[Product], deadline: Deadline) -> None:
        """Add index entries. This precedes the write; readers skip entries that do not match."""
        writes: dict[str, list[Write]] = {}
        for product in products:
            for table, key in _list_index_entries(product):
                writes.setdefault(table, []).append(Write(key, None, None, product.product_id))
        for table, entries in writes.items():
            await write_batch(self._tables.table(table), entries, deadline)

    async def _finish_write(
        self, id: str, before: Product, after: StampedProduct, deadline: Deadline
    ) -> None:
        """Update the cache and delete obsolete index entries."""
        self._reader.remember(id, after)
        kept = _list_index_entries(after.product)
        for table, key in _list_index_entries(before):
            if (table, key) not in kept:
                with after_first_write():
                    await self._tables.table(table).delete(
                        key, sort_key=id, timeout_ms=deadline.left_ms()
                    )


def _list_index_entries(product: Product) -> list[tuple[str, str]]:
    """Return the (table, partition key) pairs under which a product is indexed."""
    keys = {
        FEATURED.name: _FEATURED if product.is_featured else "",
        VARIANTS.name: product.group_id,
    }
    return [(table, key) for table, key in keys.items() if key and not product.is_removed]


def _parse_batch(protos: Sequence[catalog_pb2.Product]) -> dict[str, Product]:
    if len(protos) > PUT_BATCH_MAX:
        raise LimitExceeded(
            f"{len(protos)} products exceed the limit of {PUT_BATCH_MAX}; split the batch"
        )
    products = {proto.product_id: from_proto(proto) for proto in protos}
    if not products or len(products) < len(protos):
        raise InvalidArgument("products", "give at least one product, and each only once")
    for product in products.values():
        check_product(product)
    return products


def _render_on_sale(products: Iterable[Product | None]) -> list[catalog_pb2.Product]:
    return [to_proto(product) for product in products if product and not product.is_removed]


async def _derive_index_rows(index: TableSpec, tables: Tables) -> AsyncIterator[Row]:
    async for entry in tables.table(PRODUCTS.name).scan():
        for table, key in _list_index_entries(resolve_product(entry.values) or NOTHING.product):
            if table == index.name:
                yield Row(key.encode(), entry.key, None)


SERVICE = Service(
    name="catalog",
    grpc_names=("shop.v1.CatalogService",),
    make=CatalogService,
    register=catalog_pb2_grpc.add_CatalogServiceServicer_to_server,
    tables=(PRODUCTS, FEATURED, VARIANTS, SCHEDULES, declare_timers("price"), KEYS),
    read_models=tuple(
        ReadModel(index, partial(_derive_index_rows, index)) for index in (FEATURED, VARIANTS)
    ),
    work=CatalogService.work,
)
