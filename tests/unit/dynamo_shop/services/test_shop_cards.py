"""How the vault reads cards, and who may pay with a token."""

from pathlib import Path
from typing import Any

import pytest
from shop.payment_stack import card_of, euros, intent
from shop.scenario import purchase
from shop.server import running_shop, whole_shop

from dynamo_protos.shop import (
    cart_pb2,
    catalog_pb2,
    checkout_pb2,
    checkout_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    payment_pb2_grpc,
    vault_pb2_grpc,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.vault.encryption import KEY_BYTES
from dynamo_shop.services.vault.servicer import vault_service

VISA = "4242424242424242"


async def test_pasted_numbers_and_short_years_give_the_same_card() -> None:
    async with running_shop(names=[], more=[vault_service(bytes(KEY_BYTES))]) as shop:
        vault: Any = vault_pb2_grpc.VaultServiceStub(shop.channel)
        card = await vault.Tokenize(card_of(VISA, 2099))
        for separator in "\u00a0\u202f\u2009\u2011\u2013\u200b\t":
            assert await vault.Tokenize(card_of(separator.join(["4242"] * 4), 99)) == card
        for year, problem in ((20, "expired"), (209, "four digits"), (20999, "four digits")):
            with pytest.raises(PeerFailed, match=problem):
                await call_peer(vault.Tokenize, card_of(VISA, year), 10_000)


async def test_only_its_owner_pays_with_a_token(tmp_path: Path) -> None:
    async with whole_shop(tmp_path / "ledger") as shop:
        vault: Any = vault_pb2_grpc.VaultServiceStub(shop.channel)
        stock: Any = inventory_pb2_grpc.InventoryServiceStub(shop.channel)
        checkout: Any = checkout_pb2_grpc.CheckoutServiceStub(shop.channel)
        payments: Any = payment_pb2_grpc.PaymentServiceStub(shop.channel)
        price = euros(5)
        price.currency_code = "USD"
        mug = catalog_pb2.Product(product_id="mug", name="Blue mug", price=price)
        await shop.catalog.PutProduct(catalog_pb2.PutProductRequest(product=mug), timeout=10)
        await stock.Receive(
            inventory_pb2.ReceiveRequest(product_id="mug", quantity=2, request_id="r"), timeout=10
        )
        card = card_of(VISA)
        card.user_id = "ann"
        token = (await vault.Tokenize(card, timeout=10)).card_token
        results = []
        for user in ("bob", "ann"):
            add = cart_pb2.AddItemRequest(
                cart_id=user, product_id="mug", quantity=1, request_id="a"
            )
            await shop.carts.AddItem(add, timeout=10)
            result = await checkout.PlaceOrder(purchase(user, token), timeout=10)
            results.append((result.state, result.reason))
        assert results == [
            (checkout_pb2.CHECKOUT_STATE_FAILED, "NOT_FOUND"),
            (checkout_pb2.CHECKOUT_STATE_CONFIRMED, ""),
        ]
        assert [line.name for line in result.order.lines] == ["Blue mug"]
        with pytest.raises(PeerFailed, match="another user"):
            await call_peer(payments.CreateIntent, intent(token), 10_000)
