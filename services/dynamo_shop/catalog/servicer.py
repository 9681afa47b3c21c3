"""The methods of `shop.v1.CatalogService`: parse, read or write tables, render. No rule is here.

A write reads first, from so many replicas that the last write is among the answers: then it is the
later one by its stamps, whatever the clocks of two services say.

shop_product    product id                -> the product; decides what is true
shop_featured   "featured", product id    -> nothing: which products may be featured
"""

import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, TypeAlias

from dynamo_client import DynamoError, InvalidRequest
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc
from dynamo_shop.catalog.logic import Product, check, check_batch, fields_of
from dynamo_shop.catalog.merging import NOTHING, Stamped, found, joined
from dynamo_shop.domain.errors import Full, NotThere, Refused
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, from_message
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import once_begun
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.idempotency import first_choice
from dynamo_shop.store.read_models import ReadModel, Row
from dynamo_shop.store.tables import KEYS, Tables, TableSpec

PRODUCTS = TableSpec("shop_product", "siblings", {"r": 1})
FEATURED = TableSpec("shop_featured", "lww")

FEATURED_MAX = 50
PAGE_DEFAULT, PAGE_MAX = 50, 100
"""Products of one answer."""
_FEATURED = "featured"

Change: TypeAlias = Callable[[Stamped, int], Stamped]
"""(what is stored, now_ms) -> what is to be."""
Request: TypeAlias = catalog_pb2.PutProductRequest | catalog_pb2.DeleteProductRequest


class CatalogService(catalog_pb2_grpc.CatalogServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._table = host.tables.table(PRODUCTS.name)
        self._featured = host.tables.table(FEATURED.name)
        self._keys = host.tables.strong(KEYS.name)
        self._r = host.tables.r_of_last_write(PRODUCTS.name)

    @reads
    async def GetProduct(
        self, request: catalog_pb2.GetProductRequest, timeout_ms: float
    ) -> catalog_pb2.Product:
        """One product."""
        check_id("product_id", request.product_id)
        product = await self._read(request.product_id, timeout_ms)
        if product is None or (product.is_removed and not request.even_removed):
            raise NotThere(f"there is no product {request.product_id!r}")
        return _rendered(product)

    @reads
    async def BatchGetProducts(
        self, request: catalog_pb2.BatchGetProductsRequest, timeout_ms: float
    ) -> catalog_pb2.BatchGetProductsResponse:
        """Several at once."""
        wanted = list(dict.fromkeys(request.product_ids))
        check_batch(wanted)
        products = await self._several(wanted, timeout_ms)
        there = {product.product_id for product in products}
        return catalog_pb2.BatchGetProductsResponse(
            products=map(_rendered, products), missing=[id for id in wanted if id not in there]
        )

    @reads
    async def ListFeatured(
        self, request: catalog_pb2.ListFeaturedRequest, timeout_ms: float
    ) -> catalog_pb2.ListFeaturedResponse:
        """What is shown first."""
        until = Deadline(timeout_ms)
        places = self._featured.query(_FEATURED, limit=FEATURED_MAX, timeout_ms=until.left_ms())
        ids = [entry.sort_key.decode() async for entry in places]
        products = await self._several(ids, until.left_ms())
        return catalog_pb2.ListFeaturedResponse(
            products=[_rendered(product) for product in products if product.is_featured]
        )

    @reads
    async def ListProducts(
        self, request: catalog_pb2.ListProductsRequest, timeout_ms: float
    ) -> catalog_pb2.ListProductsResponse:
        """A page of all."""
        limit = request.limit or PAGE_DEFAULT
        if not 1 <= limit <= PAGE_MAX:
            raise Full(f"limit {limit} is not within 1 to {PAGE_MAX}")
        try:
            entries = self._table.scan(
                limit=limit, after=request.page_token or None, timeout_ms=timeout_ms
            )
            products = [found(entry.values) async for entry in entries]
        except InvalidRequest:
            if not request.page_token:
                raise
            raise Refused("page_token", "this is no page_token of ListProducts") from None
        return catalog_pb2.ListProductsResponse(
            products=_sold(products), next_page_token=entries.cursor or b""
        )

    @changes
    async def PutProduct(
        self, request: catalog_pb2.PutProductRequest, timeout_ms: float
    ) -> catalog_pb2.Product:
        """A whole product, or some fields of one."""
        fields, until = fields_of(request.only), Deadline(timeout_ms)
        said = _parsed(request.product, has_price=not fields or "price" in fields)
        id = said.product_id
        check_id("product.product_id", id)
        if not fields:
            check(said)
        change = await self._once(request, id, lambda old, ms: old.put(said, fields, ms), until)
        if said.is_featured and (not fields or "is_featured" in fields):
            # What will be refused takes no place, nor what has been replaced since.
            may_differ = fields or request.idempotency_key
            after = (await self._foreseen(id, change, until)).product if may_differ else said
            if after.is_featured and not after.is_removed:
                await self._featured.put(_FEATURED, None, sort_key=id, timeout_ms=until.left_ms())
        return _rendered(await self._written(id, change, until))

    @changes
    async def DeleteProduct(
        self, request: catalog_pb2.DeleteProductRequest, timeout_ms: float
    ) -> catalog_pb2.DeleteProductResponse:
        """No product any more."""
        check_id("product_id", request.product_id)
        id, until = request.product_id, Deadline(timeout_ms)
        await self._written(id, await self._once(request, id, Stamped.removed, until), until)
        return catalog_pb2.DeleteProductResponse()

    async def _several(self, product_ids: Sequence[str], timeout_ms: float) -> list[Product]:
        """Those that are sold, in this order. One replica may have yet to hear of a new product,
        and nobody's purchase is to be refused for that: more are asked before one is missing."""
        until = Deadline(timeout_ms)
        known = await self._batch(product_ids, None, until)
        known |= await self._batch([id for id in known if known[id] is None], self._r, until)
        return [product for product in known.values() if product and not product.is_removed]

    async def _batch(
        self, product_ids: Sequence[str], r: int | None, until: Deadline
    ) -> dict[str, Product | None]:
        if not product_ids:
            return {}
        items = await self._table.batch_get(product_ids, r=r, timeout_ms=until.left_ms())
        known = {}
        for id, item in zip(product_ids, items, strict=True):
            if isinstance(item, DynamoError):
                raise item
            known[id] = found(item.values)
        return known

    async def _read(self, product_id: str, timeout_ms: float) -> Product | None:
        return found((await self._table.get(product_id, timeout_ms=timeout_ms)).values)

    async def _once(self, request: Request, id: str, change: Change, until: Deadline) -> Change:
        """The change with the stamps that the first call of its key gave it: later ones stay."""
        if not request.idempotency_key:
            return change

        async def stamped() -> list[Any]:
            return (await self._foreseen(id, change, until)).as_value()

        digest = hashlib.sha256(request.SerializeToString(deterministic=True)).digest()
        asked = [request.DESCRIPTOR.name, digest]
        first = await first_choice(self._keys, request.idempotency_key, asked, stamped, until)
        return lambda old, _: old.merged(joined([first]))

    async def _foreseen(self, id: str, change: Change, until: Deadline) -> Stamped:
        item = await self._table.get(id, r=self._r, timeout_ms=until.left_ms())
        return change(joined(item.values), self._wall_ms())

    async def _written(self, id: str, change: Change, until: Deadline) -> Product:
        """The product as written; a place that it had among the featured is free for others."""
        before = after = NOTHING

        def changed(values: list[Any]) -> list[Any]:
            nonlocal before, after
            before = joined(values)
            after = change(before, self._wall_ms())
            return after.as_value()

        await self._table.update(id, changed, r=self._r, timeout_ms=until.left_ms())
        product = after.product
        if before.product.is_featured and (product.is_removed or not product.is_featured):
            with once_begun():
                await self._featured.delete(_FEATURED, sort_key=id, timeout_ms=until.left_ms())
        return product


def _sold(products: Iterable[Product | None]) -> list[catalog_pb2.Product]:
    return [_rendered(product) for product in products if product and not product.is_removed]


def _parsed(said: catalog_pb2.Product, *, has_price: bool) -> Product:
    price = from_message("product.price", said.price) if has_price else NOTHING.product.price
    texts = (said.product_id, said.name, said.description, said.picture)
    return Product(*texts, price, tuple(said.categories), said.featured)


def _rendered(product: Product) -> catalog_pb2.Product:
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


async def _featured(tables: Tables) -> AsyncIterator[Row]:
    """`shop_featured`, from the products."""
    async for entry in tables.table(PRODUCTS.name).scan():
        product = found(entry.values)
        if product is not None and product.is_featured and not product.is_removed:
            yield Row(_FEATURED.encode(), entry.key, None)


SERVICE = Service(
    name="catalog",
    grpc_names=("shop.v1.CatalogService",),
    make=CatalogService,
    register=catalog_pb2_grpc.add_CatalogServiceServicer_to_server,
    tables=(PRODUCTS, FEATURED, KEYS),
    read_models=(ReadModel(FEATURED, _featured),),
)
