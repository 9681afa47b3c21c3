"""Quotes: their tokens, advisory stock, and working without the pricing service."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from shop.catalog import money
from shop.server import FakeTables, Shop, running_shop

from dynamo_protos.shop import (
    catalog_pb2,
    common_pb2,
    inventory_pb2,
    inventory_pb2_grpc,
    pricing_pb2,
    pricing_pb2_grpc,
)
from dynamo_shop.domain.errors import PeerFailed, ShopError
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services.checkout.quote import Quote, QuoteBuilder, Terms, check_quote, issue_token
from dynamo_shop.util.deadline import Deadline

RELEASED = ("catalog", "currency", "shipping", "inventory")


async def set_price(shop: Shop, amount: str) -> None:
    product = catalog_pb2.Product(product_id="mug", name="Mug", price=money(amount))
    await shop.catalog.PutProduct(catalog_pb2.PutProductRequest(product=product))


@asynccontextmanager
async def quoting(*names: str) -> AsyncIterator[tuple[Shop, QuoteBuilder]]:
    tables = FakeTables()
    tables.known.clear()
    async with running_shop(names=names, tables=tables) as shop, Peers() as peers:
        peers.register_local(f"127.0.0.1:{shop.server.port}", names)
        await set_price(shop, "10")
        yield shop, QuoteBuilder(peers)


async def price(builder: QuoteBuilder, *codes: str) -> Quote:
    lines, address = [common_pb2.Line(product_id="mug", quantity=2)], common_pb2.Address()
    return await builder.price_lines(lines, address, "USD", Deadline(30_000), Terms("ann", codes))


def refusal(quote: Quote, token: str, now_ms: int) -> str:
    with pytest.raises(ShopError) as caught:
        check_quote(quote, token, now_ms)
    return caught.value.reason


async def test_a_quote_binds_until_it_expires_or_a_price_changes() -> None:
    async with quoting(*RELEASED, "pricing") as (shop, builder):
        quote = await price(builder)
        assert (quote.total, quote.breakdown) == (money("28.99"), None)
        token, expires_ms = issue_token(quote, 1_000)
        check_quote(await price(builder), token, expires_ms - 1)
        assert refusal(quote, token, expires_ms) == "QUOTE_EXPIRED"
        assert refusal(quote, token.replace("q", "q9"), expires_ms) == "PRICE_CHANGED"
        assert refusal(quote, "28.99", 0) == "INVALID"
        await set_price(shop, "10.01")
        assert refusal(await price(builder), token, 1_000) == "PRICE_CHANGED"


async def test_a_code_is_never_dropped_silently() -> None:
    async with quoting(*RELEASED, "pricing") as (shop, builder):
        assert refusal(await price(builder, "free"), "", 0) == "PROMOTION_REJECTED"
        stub: Any = pricing_pb2_grpc.PricingServiceStub(shop.channel)
        kind = pricing_pb2.PROMOTION_KIND_FREE_SHIPPING
        await stub.PutPromotion(
            pricing_pb2.Promotion(promotion_id="p", code="FREE", kind=kind, max_per_user=1)
        )
        quote = await price(builder, "free")
        assert (quote.total, quote.capped_promotion_ids) == (money("20"), ["p"])
    async with quoting(*RELEASED) as (shop, builder):
        assert (await price(builder)).total == money("28.99")
        with pytest.raises(PeerFailed, match="pricing"):
            await price(builder, "free")


async def test_stock_in_a_quote_is_advisory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo_shop.services.checkout.quote.STOCK_TIMEOUT_MS", 30_000)
    async with quoting(*RELEASED) as (shop, builder):
        quote = await price(builder)
        inventory: Any = inventory_pb2_grpc.InventoryServiceStub(shop.channel)
        await inventory.Receive(
            inventory_pb2.ReceiveRequest(product_id="mug", quantity=2, request_id="r")
        )
        assert await builder.find_short_products(quote, "", Deadline(30_000)) == []
        held = [common_pb2.Line(product_id="mug", quantity=1)]
        await inventory.Reserve(
            inventory_pb2.ReserveRequest(reservation_id="r", lines=held, ttl_ms=600_000)
        )
        assert await builder.find_short_products(quote, "", Deadline(30_000)) == ["mug"]
