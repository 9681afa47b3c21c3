"""Helpers for tests of the catalog and the services around it."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import grpc.aio
import pytest

from dynamo_protos.shop import catalog_pb2, common_pb2, order_pb2, order_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.runtime.failures import peer_error
from dynamo_shop.tools.importer.contents import FileContents


def money(amount: str, currency: str = "USD") -> common_pb2.Money:
    return as_message(Money.of(currency, amount))


def product(id: str, name: str = "Mug", price: str = "5", **fields: Any) -> catalog_pb2.Product:
    return catalog_pb2.Product(product_id=id, name=name, price=money(price), **fields)


def hold_in_lists(contents: FileContents) -> FileContents:
    """Replace the spools with lists, which tests can slice and compare."""
    names = ("products", "problems", "withdrawn")
    return replace(contents, **{name: list(getattr(contents, name)) for name in names})


async def put_products(shop: Any, *products: catalog_pb2.Product, **fields: Any) -> Any:
    request = catalog_pb2.BatchPutProductsRequest(products=products, **fields)
    return await shop.catalog.BatchPutProducts(request, timeout=30)


async def confirm_order(shop: Any, order_id: str, user_id: str, product_id: str) -> None:
    order = order_pb2.Order(
        order_id=order_id,
        user_id=user_id,
        email="ann@example.com",
        lines=[order_pb2.OrderLine(product_id=product_id, quantity=1, price=money("5"))],
        shipping_cost=money("0"),
        total=money("5"),
        payment_id=order_id,
        placed_ms=time.time_ns() // 1_000_000,
    )
    orders: Any = order_pb2_grpc.OrderServiceStub(shop.channel)
    await orders.ConfirmOrder(order_pb2.ConfirmOrderRequest(order=order), timeout=30)


async def refusal(call: Awaitable[Any]) -> PeerFailed:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return peer_error(caught.value)


@asynccontextmanager
async def background_work(shop: Any, *names: str) -> AsyncIterator[None]:
    """Run the named services' background tasks, and report their failures."""
    tasks = [
        asyncio.ensure_future(service.work(servicer))
        for service, servicer in shop.server.running
        if service.name in names and service.work
    ]
    await asyncio.sleep(0)
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        for result in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(result, Exception):
                raise result
