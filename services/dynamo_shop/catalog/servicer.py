"""gRPC handlers for `shop.v1.CatalogService`; see catalog.proto.

    shop_product    product id              -> product (authoritative)
    shop_featured   "featured", product id  -> nothing (index of possibly featured products)

A write first reads N-W+1 replicas, so its stamps exceed those of every acknowledged write
regardless of clock skew.
"""

import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, TypeAlias

from dynamo_client import DynamoError, InvalidRequest
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_shop.catalog.logic import Product, check_batch, check_product, parse_field_mask
from dynamo_shop.catalog.merging import NOTHING, StampedProduct, merge_siblings, resolve_product
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, from_message
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.store.idempotency import choose_once
from dynamo_shop.store.read_models import ReadModel, Row
from dynamo_shop.store.tables import KEYS, Tables, TableSpec

PRODUCTS = TableSpec("shop_product", "siblings", {"r": 1})
FEATURED = TableSpec("shop_featured", "lww")

FEATURED_MAX = 50
PAGE_DEFAULT, PAGE_MAX = 50, 100
_FEATURED = "featured"

Change: TypeAlias = Callable[[StampedProduct, int], StampedProduct]
"""(stored product, now_ms) -> new product."""
Request: TypeAlias = catalog_pb2.PutProductRequest | catalog_pb2.DeleteProductRequest


class CatalogService(catalog_pb2_grpc.CatalogServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._table = host.tables.table(PRODUCTS.name)
        self._featured = host.tables.table(FEATURED.name)
        self._keys = host.tables.strong(KEYS.name)
        self._r = host.tables.overlapping_r(PRODUCTS.name)

    @read_rpc
    async def GetProduct(
        self, request: catalog_pb2.GetProductRequest, timeout_ms: float
    ) -> catalog_pb2.Product:
        check_id("product_id", request.product_id)
        product = await self._read(request.product_id, timeout_ms)
        if product is None or (product.is_removed and not request.even_removed):
            raise NotFound(f"there is no product {request.product_id!r}")
        return _to_proto(product)

    @read_rpc
    async def BatchGetProducts(
        self, request: catalog_pb2.BatchGetProductsRequest, timeout_ms: float
    ) -> catalog_pb2.BatchGetProductsResponse:
        product_ids = list(dict.fromkeys(request.product_ids))
        check_batch(product_ids)
        products = await self._read_many(product_ids, timeout_ms)
        found_ids = {product.product_id for product in products}
        return catalog_pb2.BatchGetProductsResponse(
            products=map(_to_proto, products),
            missing=[id for id in product_ids if id not in found_ids],
        )

    @read_rpc
    async def ListFeatured(
        self, request: catalog_pb2.ListFeaturedRequest, timeout_ms: float
    ) -> catalog_pb2.ListFeaturedResponse:
        deadline = Deadline(timeout_ms)
        entries = self._featured.query(_FEATURED, limit=FEATURED_MAX, timeout_ms=deadline.left_ms())
        ids = [entry.sort_key.decode() async for entry in entries]
        products = await self._read_many(ids, deadline.left_ms())
        return catalog_pb2.ListFeaturedResponse(
            products=[_to_proto(product) for product in products if product.is_featured]
        )

    @read_rpc
    async def ListProducts(
        self, request: catalog_pb2.ListProductsRequest, timeout_ms: float
    ) -> catalog_pb2.ListProductsResponse:
        limit = request.limit or PAGE_DEFAULT
        if not 1 <= limit <= PAGE_MAX:
            raise LimitExceeded(f"limit {limit} is not within 1 to {PAGE_MAX}")
        try:
            entries = self._table.scan(
                limit=limit, after=request.page_token or None, timeout_ms=timeout_ms
            )
            products = [resolve_product(entry.values) async for entry in entries]
        except InvalidRequest:
            if not request.page_token:
                raise
            raise InvalidArgument(
                "page_token", "invalid page_token; use the last next_page_token"
            ) from None
        return catalog_pb2.ListProductsResponse(
            products=_render_on_sale(products), next_page_token=entries.cursor or b""
        )

    @write_rpc
    async def PutProduct(
        self, request: catalog_pb2.PutProductRequest, timeout_ms: float
    ) -> catalog_pb2.Product:
        fields, deadline = parse_field_mask(request.only), Deadline(timeout_ms)
        update = _from_proto(request.product, has_price=not fields or "price" in fields)
        id = update.product_id
        check_id("product.product_id", id)
        if not fields:
            check_product(update)
        change = await self._make_idempotent(
            request, id, lambda old, ms: old.put(update, fields, ms), deadline
        )
        if update.is_featured and (not fields or "is_featured" in fields):
            # Do not index a write that will be rejected or has been superseded.
            may_differ = fields or request.idempotency_key
            after = (await self._preview(id, change, deadline)).product if may_differ else update
            if after.is_featured and not after.is_removed:
                await self._featured.put(
                    _FEATURED, None, sort_key=id, timeout_ms=deadline.left_ms()
                )
        return _to_proto(await self._write(id, change, deadline))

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

    async def _read_many(self, product_ids: Sequence[str], timeout_ms: float) -> list[Product]:
        """Read the products on sale, in order. Misses are reread with a larger quorum, so that a
        stale replica cannot fail a purchase."""
        deadline = Deadline(timeout_ms)
        products = await self._read_batch(product_ids, None, deadline)
        products |= await self._read_batch(
            [id for id in products if products[id] is None], self._r, deadline
        )
        return [product for product in products.values() if product and not product.is_removed]

    async def _read_batch(
        self, product_ids: Sequence[str], r: int | None, deadline: Deadline
    ) -> dict[str, Product | None]:
        if not product_ids:
            return {}
        items = await self._table.batch_get(product_ids, r=r, timeout_ms=deadline.left_ms())
        products = {}
        for id, item in zip(product_ids, items, strict=True):
            if isinstance(item, DynamoError):
                raise item
            products[id] = resolve_product(item.values)
        return products

    async def _read(self, product_id: str, timeout_ms: float) -> Product | None:
        return resolve_product((await self._table.get(product_id, timeout_ms=timeout_ms)).values)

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
        """Write the change, and unindex the product if it is no longer featured."""
        before = after = NOTHING

        def apply(values: list[Any]) -> list[Any]:
            nonlocal before, after
            before = merge_siblings(values)
            after = change(before, self._wall_ms())
            return after.as_value()

        await self._table.update(id, apply, r=self._r, timeout_ms=deadline.left_ms())
        product = after.product
        if before.product.is_featured and (product.is_removed or not product.is_featured):
            with after_first_write():
                await self._featured.delete(_FEATURED, sort_key=id, timeout_ms=deadline.left_ms())
        return product


def _render_on_sale(products: Iterable[Product | None]) -> list[catalog_pb2.Product]:
    return [_to_proto(product) for product in products if product and not product.is_removed]


def _from_proto(proto: catalog_pb2.Product, *, has_price: bool) -> Product:
    price = from_message("product.price", proto.price) if has_price else NOTHING.product.price
    texts = (proto.product_id, proto.name, proto.description, proto.picture)
    return Product(*texts, price, tuple(proto.categories), proto.featured)


def _to_proto(product: Product) -> catalog_pb2.Product:
    return catalog_pb2.Product(
        product_id=product.product_id,
        name=product.name,
        description=product.description,
        picture=product.picture,
        price=as_message(product.price),
        categories=product.categories,
        featured=product.is_featured,
        removed=product.is_removed,
    )


async def _derive_featured_rows(tables: Tables) -> AsyncIterator[Row]:
    """Derive the rows of `shop_featured`."""
    async for entry in tables.table(PRODUCTS.name).scan():
        product = resolve_product(entry.values)
        if product is not None and product.is_featured and not product.is_removed:
            yield Row(_FEATURED.encode(), entry.key, None)


SERVICE = Service(
    name="catalog",
    grpc_names=("shop.v1.CatalogService",),
    make=CatalogService,
    register=catalog_pb2_grpc.add_CatalogServiceServicer_to_server,
    tables=(PRODUCTS, FEATURED, KEYS),
    read_models=(ReadModel(FEATURED, _derive_featured_rows),),
)
