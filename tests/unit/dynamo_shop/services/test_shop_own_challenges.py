"""A customer's abandoned 3-D Secure challenge holds nothing against them, only against others."""

import asyncio
from typing import Any

import pytest
from shop.journeys import ADDRESS, CAP, CODE, JourneyScenario, in_shop
from shop.scenario import STOCK, purchase
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, checkout_pb2
from dynamo_protos.shop.checkout_pb2 import CHECKOUT_STATE_CONFIRMED as CONFIRMED
from dynamo_protos.shop.checkout_pb2 import CHECKOUT_STATE_REQUIRES_ACTION as CHALLENGED


async def prepare(shop: JourneyScenario, cart_id: str, card: str, units: int, **more: Any) -> Any:
    """Return Ann's request to buy a cart. Its card's token is also its idempotency key."""
    add = cart_pb2.AddItemRequest(cart_id=cart_id, product_id="mug", quantity=units, request_id="a")
    await shop.ask("cart", "AddItem", add)
    request = purchase("ann", card)
    fields = {"cart_id": cart_id, "idempotency_key": card, "address": ADDRESS}
    request.MergeFrom(checkout_pb2.PlaceOrderRequest(**fields, **more))
    return request


async def settle(shop: JourneyScenario, request: Any) -> Any:
    while True:
        answer = await shop.ask("checkout", "PlaceOrder", request, timeout=10)
        if answer.state != checkout_pb2.CHECKOUT_STATE_PENDING:
            return answer


@pytest.mark.parametrize(
    ("first_cart", "second_cart", "reason"),
    [("ann", "ann", "CART_SOLD"), ("click", "ann", "SUPERSEDED"), ("ann", "click", "SUPERSEDED")],
)
@in_shop
async def test_the_last_units_go_to_the_second_card(
    shop: JourneyScenario, first_cart: str, second_cart: str, reason: str
) -> None:
    await shop.buy("bob", STOCK - 3)
    first = await prepare(shop, first_cart, "asking", 3)
    assert (await settle(shop, first)).state == CHALLENGED
    assert (await shop.buy("eve")).reason == "OUT_OF_STOCK"
    second = await prepare(shop, second_cart, "good", 3)
    for user_id, short in (("ann", []), ("eve", ["mug"])):
        quote = checkout_pb2.CreateQuoteRequest(
            cart_id=second_cart, user_id=user_id, currency_code="EUR"
        )
        quotes = [await shop.ask("checkout", "CreateQuote", quote) for _ in range(3)]
        assert max(list(each.short_product_ids) for each in quotes) == short  # a slow one has none
    assert (await settle(shop, second)).state == CONFIRMED
    first.challenge_answer = "yes"
    assert (await settle(shop, first)).reason == reason
    await shop.recover()
    assert len(shop.check()) == 2


@in_shop
async def test_the_last_use_of_a_promotion_goes_to_the_second_card(shop: JourneyScenario) -> None:
    for number in range(CAP - 1):
        await shop.buy(f"bob{number}", promotion_codes=[CODE])
    await settle(shop, await prepare(shop, "ann", "asking", 1, promotion_codes=[CODE]))
    assert (await shop.buy("eve", promotion_codes=[CODE])).reason == "PROMOTION_REJECTED"
    bought = await settle(shop, await prepare(shop, "ann", "good", 1, promotion_codes=[CODE]))
    assert (len(bought.order.breakdown.promotions), await shop.count_redemptions()) == (1, CAP)


@in_shop
async def test_a_challenge_that_is_not_in_the_way_can_be_answered(shop: JourneyScenario) -> None:
    first = await prepare(shop, "click", "asking", 1)
    await settle(shop, first)
    assert (await settle(shop, await prepare(shop, "ann", "good", 1))).state == CONFIRMED
    first.challenge_answer = "yes"
    assert (await settle(shop, first)).state == CONFIRMED


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_a_late_answer_and_a_second_card_never_both_buy(seed: int) -> None:
    async def race() -> None:
        shop = JourneyScenario(seed, faults=0.0)
        await shop.open(stock=1)
        first = await prepare(shop, ("ann", "click")[seed % 2], "asking", 1)
        await settle(shop, first)
        second = await prepare(shop, "ann", "good", 1)
        shop.shop.start()
        shop.shop.faults, first.challenge_answer = 0.05, "yes"

        async def send(request: Any) -> None:
            await passing(shop.shop.rng.random() / 20)
            await shop.ask("checkout", "PlaceOrder", request)

        await asyncio.gather(send(first), send(second))
        await shop.recover()
        assert len(shop.check()) <= 1

    run_virtually(race())
