"""Seed a shop with the bundled products.

Stock is set before a product enters the catalog, so an interrupted run can be repeated. Existing
products are left alone, except that --stock resets their stock.
"""

import asyncio
import secrets
from collections.abc import Iterator

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    common_pb2,
    config_pb2,
    config_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
)
from dynamo_shop.domain.demo import is_demo
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.products.samples import read_sample_products
from dynamo_shop.runtime.peers import Peers, call_with_retries
from dynamo_shop.util.deadline import Deadline

DEFAULT_STOCK = 1_000_000
TIMEOUT_MS = 60_000


async def seed_demo(peers: Peers, stock: int | None) -> None:
    """Like `seed_products`, but leave a shop alone that has a name or uses Stripe."""
    config = peers.stub("config", config_pb2_grpc.ConfigServiceStub)
    request = config_pb2.GetShopProfileRequest()
    if is_demo(await call_with_retries(config.GetShopProfile, request, Deadline(TIMEOUT_MS))):
        await seed_products(peers, stock)


async def seed_products(peers: Peers, stock: int | None) -> None:
    """Add missing sample products; `stock`, if given, sets the units of every one."""
    seeder = _Seeder(peers, Deadline(TIMEOUT_MS))
    await asyncio.gather(*(seeder.seed(product, stock) for product in load_sample_products()))


def load_sample_products() -> Iterator[catalog_pb2.Product]:
    for fields in read_sample_products():
        price = fields["priceUsd"]
        yield catalog_pb2.Product(
            product_id=fields["id"],
            name=fields["name"],
            description=fields["description"],
            picture=fields["picture"],
            price=common_pb2.Money(
                currency_code=price["currencyCode"],
                units=price.get("units", 0),
                nanos=price.get("nanos", 0),
            ),
            categories=fields["categories"],
            featured=True,
        )


class _Seeder:
    def __init__(self, peers: Peers, deadline: Deadline) -> None:
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._until = deadline

    async def seed(self, product: catalog_pb2.Product, stock: int | None) -> None:
        is_new = not await self._exists(product.product_id)
        if is_new or stock is not None:
            await self._set_stock(product.product_id, DEFAULT_STOCK if stock is None else stock)
        if is_new:
            request = catalog_pb2.PutProductRequest(product=product)
            await call_with_retries(self._catalog.PutProduct, request, self._until)

    async def _exists(self, product_id: str) -> bool:
        request = catalog_pb2.GetProductRequest(product_id=product_id, even_removed=True)
        try:
            await call_with_retries(self._catalog.GetProduct, request, self._until)
        except PeerFailed as error:
            if error.code != "NOT_FOUND":
                raise
            return False
        return True

    async def _set_stock(self, product_id: str, target: int) -> None:
        request = inventory_pb2.GetAvailabilityRequest(product_ids=[product_id])
        response = await call_with_retries(self._stock.GetAvailability, request, self._until)
        difference = target - response.stocks[0].on_hand
        if difference:
            adjust = inventory_pb2.AdjustRequest(
                product_id=product_id, difference=difference, request_id=secrets.token_hex(16)
            )
            await call_with_retries(self._stock.Adjust, adjust, self._until)
