"""The goods of a new shop: the catalog that comes with the package, and stock of it.

each product:  in the catalog? ──no──▶ so many on the shelves ──▶ into the catalog, featured
                     └─yes─▶ as it is; with --stock: so many on the shelves

So it is done once, also where it was cut short, and what a shopkeeper has changed stays.
"""

import asyncio
import json
import secrets
from collections.abc import Iterator
from importlib.resources import files

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    common_pb2,
    inventory_pb2,
    inventory_pb2_grpc,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import Peers, patiently

PLENTY = 1_000_000
"""Of each product, unless somebody says otherwise."""
TIME_MS = 60_000
"""For all of it."""


async def fill(peers: Peers, stock: int | None) -> None:
    """Have all of it in the shop; `stock`: so many of each. Raises PeerFailed, Unsettled."""
    shelves = _Shelves(peers, Deadline(TIME_MS))
    await asyncio.gather(*(shelves.offer(product, stock) for product in known_products()))


def known_products() -> Iterator[catalog_pb2.Product]:
    """Those that come with the package."""
    text = files("dynamo_shop").joinpath("data/products.json").read_text(encoding="utf-8")
    for said in json.loads(text)["products"]:
        price = said["priceUsd"]
        yield catalog_pb2.Product(
            product_id=said["id"],
            name=said["name"],
            description=said["description"],
            picture=said["picture"],
            price=common_pb2.Money(
                currency_code=price["currencyCode"],
                units=price.get("units", 0),
                nanos=price.get("nanos", 0),
            ),
            categories=said["categories"],
            featured=True,
        )


class _Shelves:
    def __init__(self, peers: Peers, until: Deadline) -> None:
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._until = until

    async def offer(self, product: catalog_pb2.Product, stock: int | None) -> None:
        """One product."""
        is_new = not await self._is_known(product.product_id)
        if is_new or stock is not None:
            await self._count(product.product_id, PLENTY if stock is None else stock)
        if is_new:
            request = catalog_pb2.PutProductRequest(product=product)
            await patiently(self._catalog.PutProduct, request, self._until)

    async def _is_known(self, product_id: str) -> bool:
        request = catalog_pb2.GetProductRequest(product_id=product_id, even_removed=True)
        try:
            await patiently(self._catalog.GetProduct, request, self._until)
        except PeerFailed as error:
            if error.code != "NOT_FOUND":
                raise
            return False
        return True

    async def _count(self, product_id: str, wanted: int) -> None:
        """So many on the shelves, whatever was there."""
        request = inventory_pb2.GetAvailabilityRequest(product_ids=[product_id])
        answer = await patiently(self._stock.GetAvailability, request, self._until)
        difference = wanted - answer.stocks[0].on_hand
        if difference:
            adjust = inventory_pb2.AdjustRequest(
                product_id=product_id, difference=difference, request_id=secrets.token_hex(16)
            )
            await patiently(self._stock.Adjust, adjust, self._until)
