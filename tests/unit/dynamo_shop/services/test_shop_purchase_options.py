"""Quotes, promotions, fraud decisions, split payment and saga administration, in virtual time."""

from typing import Any

import pytest
from shop.journeys import (
    ADDRESS,
    BLOCKED_UNITS,
    CODE,
    REVIEWED_UNITS,
    VERIFIED_UNITS,
    JourneyScenario,
    in_shop,
)
from shop.payment_stack import euros
from shop.store import Fault
from timing.virtual_loop import passing

from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    fraud_pb2,
    inventory_pb2,
    order_pb2,
    pricing_pb2,
)
from dynamo_protos.shop.checkout_pb2 import CHECKOUT_STATE_CONFIRMED as CONFIRMED
from dynamo_protos.shop.checkout_pb2 import CHECKOUT_STATE_REQUIRES_ACTION as CHALLENGED
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.services.checkout import saga
from dynamo_shop.services.checkout.cards import CARDS_MAX
from dynamo_shop.services.checkout.records import RETENTION_MS
from dynamo_shop.services.email.logic import build_confirmation

RELEASED_STEPS = "claim reserve fraud authorize take confirm clear capture ship record mail"


@in_shop
async def test_order_ships_by_events_with_few_writes(shop: JourneyScenario) -> None:
    await shop.buy("warm")
    await passing(30)
    request, used = await shop.fill_cart("ann", 1), shop.shop.operations
    used.clear()
    id = (await shop.ask("checkout", "PlaceOrder", request)).order_id
    await passing(1)
    log = await shop.get_saga(id)
    assert (log.stage, [step.name for step in log.steps]) == ("done", RELEASED_STEPS.split())
    order = await shop.get_order(id)
    assert (log.steps[-3].remark, shop.mailbox.mails[id]) == (order.tracking_id, 1)
    await passing(120)
    writes = [used[f"shop_{name}", True] for name in ("saga", "claim", "payment", "order")]
    assert writes == [3, 1, 4, 2]
    assert used["shop_saga", False] == 1, "only GetSaga reads it"
    shop.check()


@in_shop
async def test_other_process_reports_a_confirmed_purchase(shop: JourneyScenario) -> None:
    shop.shop.flags.apply({"warehouse.manual_picking": True})
    request = await shop.fill_cart("ann", 1)
    first = await shop.ask("checkout", "PlaceOrder", request)
    shop.front.kill()
    shop.shop.start()
    status = checkout_pb2.GetStatusRequest(order_id=first.order_id)
    assert await shop.ask("checkout", "GetStatus", status) == first
    assert await shop.ask("checkout", "PlaceOrder", request) == first


@in_shop
async def test_deadline_watcher_ships_while_events_are_down(shop: JourneyScenario) -> None:
    async def fail_events(table: str, writes: bool) -> Fault | None:
        await passing(0.001)
        return Fault.REFUSED if table == "shop_event" else None

    working, shop.shop.store.fault_hook = shop.shop.store.fault_hook, fail_events
    id = (await shop.buy("ann")).order_id
    await passing(saga.WATCH_MS / 1000 + 5)
    assert (await shop.get_saga(id)).stage == "done"
    shop.shop.store.fault_hook = working
    await passing(30)
    assert len(shop.check()) == shop.mailbox.mails[id] == 1


@in_shop
async def test_finished_purchase_expires(shop: JourneyScenario) -> None:
    await shop.buy("ann")
    await shop.recover(closed_s=1)
    shop.shop.processes[-1].kill()
    await passing(RETENTION_MS / 1000)
    assert not shop.shop.store.strong("shop_saga").dump()


@in_shop
async def test_quote_binds_discount_tax_and_shipping(shop: JourneyScenario) -> None:
    terms = {"promotion_codes": [CODE], "shipping_option": "express"}
    request = await shop.fill_cart("ann", 2, **terms)
    asked = checkout_pb2.CreateQuoteRequest(
        cart_id="ann", user_id="ann", address=ADDRESS, currency_code="EUR", **terms
    )
    quote = await shop.ask("checkout", "CreateQuote", asked)
    request.quote_token, request.shipping_option = quote.quote_token, "standard"
    assert (await shop.ask("checkout", "PlaceOrder", request)).reason == "PRICE_CHANGED"
    request.shipping_option = "express"
    order = (await shop.ask("checkout", "PlaceOrder", request)).order
    assert (order.total, order.breakdown) == (quote.total, quote.breakdown)
    mail = build_confirmation(order).get_payload(decode=True).decode()
    assert "discount  -" in mail
    assert "tax  " in mail
    await passing(2)
    assert shop.bank.captured() == {order.order_id: quote.total}


@in_shop
async def test_declined_card_releases_the_promotion(shop: JourneyScenario) -> None:
    failed = await shop.buy("ann", 1, "declined", promotion_codes=[CODE])
    steps = [step.name for step in (await shop.get_saga(failed.order_id)).steps]
    assert (failed.reason, steps[-2:]) == ("CARD_DECLINED", ["unredeem", "release"])
    assert await shop.count_redemptions() == 0


@in_shop
async def test_reusing_an_expired_key_keeps_the_redemption(shop: JourneyScenario) -> None:
    twice = pricing_pb2.Promotion(
        promotion_id="two", code="TWO", kind="PROMOTION_KIND_FREE_SHIPPING", max_per_user=2
    )
    await shop.ask("pricing", "PutPromotion", twice)
    request = await shop.fill_cart("ann", 1, promotion_codes=["TWO"])
    id = (await shop.ask("checkout", "PlaceOrder", request)).order_id
    await passing(2)
    await shop.shop.store.strong("shop_saga").delete(id)  # as its expiry does
    await passing(120)

    async def buy_again(key: str) -> Any:
        add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id=key)
        await shop.ask("cart", "AddItem", add)
        request.idempotency_key = key
        return await shop.ask("checkout", "PlaceOrder", request)

    reused = await buy_again(request.idempotency_key)
    await passing(5)
    assert (await buy_again("second")).state == CONFIRMED
    assert (await buy_again("third")).reason == "PROMOTION_REJECTED"
    assert reused.reason == "IDEMPOTENCY_MISMATCH"


async def offer_free_codes(shop: JourneyScenario) -> list[str]:
    """Return the codes that together make an order free."""
    for kind, percent in (("PERCENTAGE", "100"), ("FREE_SHIPPING", "")):
        free = pricing_pb2.Promotion(
            promotion_id=kind, code=kind[:4], kind=f"PROMOTION_KIND_{kind}", percent=percent
        )
        await shop.ask("pricing", "PutPromotion", free)
    return ["PERC", "FREE"]


@pytest.mark.parametrize(
    ("was_free", "is_free", "units", "has_reservation"),
    [
        (False, False, 1, True),
        (False, False, 2, True),
        (False, False, 1, False),
        (False, True, 1, False),
        (True, False, 1, False),
    ],
)
@in_shop
async def test_reusing_an_expired_key_fails_and_ends(
    shop: JourneyScenario, was_free: bool, is_free: bool, units: int, has_reservation: bool
) -> None:
    """A reservation outlives its purchase by the length of its hold."""
    codes, store = await offer_free_codes(shop), shop.shop.store
    order = (await shop.buy("ann", promotion_codes=codes * was_free)).order
    await passing(2)
    for table in ("shop_saga", "shop_reservation")[: 2 - has_reservation]:
        await store.strong(table).delete(order.order_id)  # as its expiry does
    await shop.close_for(0)
    add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=units, request_id="b")
    await shop.ask("cart", "AddItem", add)
    reused = await shop.buy("ann", promotion_codes=codes * is_free)
    assert reused.reason
    if has_reservation:
        assert reused.reason == "IDEMPOTENCY_MISMATCH"
    assert {value[6][0] for (value,) in store.strong("shop_saga").dump().values()} <= {"failed"}
    assert list(shop.bank.captured().values()) == ([] if was_free else [order.total])
    assert (await count_available(shop), shop.bank.open()) == (shop.stock - 1, [])


@in_shop
async def test_interrupted_reuse_of_an_expired_key_ends(shop: JourneyScenario) -> None:
    id = (await shop.buy("ann")).order_id
    await passing(2)
    await shop.shop.store.strong("shop_saga").delete(id)
    await shop.close_for(0)
    add = cart_pb2.AddItemRequest(cart_id="ann", product_id="mug", quantity=1, request_id="b")
    await shop.ask("cart", "AddItem", add)
    store, working = shop.shop.store, shop.shop.store.fault_hook

    async def fail_once(table: str, writes: bool) -> Fault | None:
        if table != "shop_reservation":
            return None
        store.fault_hook = working
        return Fault.REFUSED

    store.fault_hook = fail_once
    assert (await shop.buy("ann")).reason == "IDEMPOTENCY_MISMATCH"
    assert (await shop.get_saga(id)).steps[-1].name == "release"


async def count_available(shop: JourneyScenario) -> int:
    request = inventory_pb2.GetAvailabilityRequest(product_ids=["mug"])
    return int((await shop.ask("inventory", "GetAvailability", request)).stocks[0].available)


@in_shop
async def test_confirmation_is_mailed_before_the_cancel_window_ends(shop: JourneyScenario) -> None:
    id = (await shop.buy("ann", shipping_option="standard")).order_id
    await passing(2)
    assert shop.mailbox.mails == {id: 1}
    await passing(70)
    assert (len(shop.check()), shop.mailbox.mails) == (1, {id: 1})


@in_shop
async def test_free_order_charges_nothing(shop: JourneyScenario) -> None:
    codes = await offer_free_codes(shop)
    assert (await shop.buy("ann", promotion_codes=codes)).order.total == euros(0)
    await passing(2)
    assert (len(shop.check()), shop.bank.entries) == (1, [])


@in_shop
async def test_fraud_blocks_or_forces_a_challenge(shop: JourneyScenario) -> None:
    assert (await shop.buy("eve", BLOCKED_UNITS)).reason == "FRAUD_BLOCKED"
    assert not shop.bank.entries
    request = await shop.fill_cart("ann", VERIFIED_UNITS, ip_address="192.0.2.1")
    assert (await shop.ask("checkout", "PlaceOrder", request)).state == CHALLENGED
    request.challenge_answer, request.ip_address = "yes", "192.0.2.2"
    assert (await shop.ask("checkout", "PlaceOrder", request)).state == CONFIRMED
    await passing(2)
    shop.check()


@pytest.mark.parametrize(
    ("approve", "reason"), [(True, ""), (False, "FRAUD_BLOCKED"), (None, "REVIEW_EXPIRED")]
)
@in_shop
async def test_review_holds_stock_until_it_ends(
    shop: JourneyScenario, approve: bool | None, reason: str
) -> None:
    pending = await shop.buy("ann", REVIEWED_UNITS)
    assert (pending.in_review, shop.bank.entries) == (True, [])
    await shop.close_for(1200)
    assert await count_available(shop) == shop.stock - REVIEWED_UNITS
    assert (await shop.buy("bob", 3)).reason == "OUT_OF_STOCK"
    if approve is None:
        await shop.close_for(saga.REVIEW_MS / 1000)
    else:
        decision = fraud_pb2.DecideRequest(
            order_id=pending.order_id, approve=approve, decided_by="s"
        )
        await shop.ask("fraud", "Decide", decision)
    await passing(3)
    status = checkout_pb2.GetStatusRequest(order_id=pending.order_id)
    assert (await shop.ask("checkout", "GetStatus", status)).reason == reason
    assert not (await shop.ask("fraud", "ListReviews", fraud_pb2.ListReviewsRequest())).assessments
    assert len(shop.check()) == bool(approve)


@in_shop
async def test_each_card_of_a_split_gets_its_own_answer(shop: JourneyScenario) -> None:
    request = await shop.fill_cart("ann", 1, "asking", "good", "asking")
    first = await shop.ask("checkout", "PlaceOrder", request)
    request.challenge_id, request.challenge_answer = first.challenge_id, "yes"
    second = await shop.ask("checkout", "PlaceOrder", request)
    assert (second.state, second.challenge_id) == (CHALLENGED, f"{first.order_id}.3")
    assert await shop.ask("checkout", "PlaceOrder", request) == second
    request.challenge_id = second.challenge_id
    order = (await shop.ask("checkout", "PlaceOrder", request)).order
    await passing(2)
    assert shop.bank.captured() == {each.payment_id: each.amount for each in order.payments}
    assert [each.amount for each in order.payments][:2] == [euros(5), euros(5)]
    shop.check()


@in_shop
async def test_declined_second_card_voids_the_first(shop: JourneyScenario) -> None:
    assert (await shop.buy("ann", 1, "good", "declined")).reason == "CARD_DECLINED"
    assert [entry.request.kind for entry in shop.bank.entries] == ["authorize", "authorize", "void"]
    assert not shop.check()


@in_shop
async def test_invalid_split_buys_nothing(shop: JourneyScenario) -> None:
    fraction, dollars = euros(1), euros(1)
    fraction.nanos, dollars.currency_code = 1, "USD"
    for amounts in (
        [euros(1)],
        [euros(1), euros(1)],
        [euros(999), None],
        [None, None],
        [euros(-1), None],
        [fraction, None],
        [dollars, None],
        [euros(1)] * CARDS_MAX + [None],
    ):
        request = await shop.fill_cart("ann", 1)
        del request.cards[:]
        request.cards.extend(checkout_pb2.CardShare(card_token="good", amount=a) for a in amounts)
        assert (await shop.ask("checkout", "PlaceOrder", request)).code == "INVALID_ARGUMENT"
    assert not shop.shop.store.strong("shop_saga").dump()
    cart = await shop.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="ann"))
    assert len(cart.lines) == 1


async def list_stuck(shop: JourneyScenario) -> list[Any]:
    listed = await shop.ask("checkout", "ListStuckSagas", checkout_pb2.ListStuckSagasRequest())
    return list(listed.sagas)


@in_shop
async def test_failing_saga_is_listed_parked_and_retried(shop: JourneyScenario) -> None:
    class Down:
        async def SendOrderConfirmation(self, *_: Any) -> None:
            raise PeerFailed("UNAVAILABLE", "MAIL_NOT_SENT", "no mail server", True)

    shop.front.servicers["email"] = Down()
    id = (await shop.buy("ann")).order_id
    await passing(125)
    assert shop.front.host.calls.metrics.registry.get_sample_value("shop_sagas_stuck") == 1
    park = checkout_pb2.ParkSagaRequest(order_id=id, note="mail outage")
    parked = await shop.ask("checkout", "ParkSaga", park)
    shop.front.servicers["email"] = shop.mailbox
    await passing(70)
    assert (await list_stuck(shop), parked.parked) == ([parked], "mail outage")
    retried = await shop.ask("checkout", "RetrySaga", checkout_pb2.RetrySagaRequest(order_id=id))
    assert (retried.stage, await list_stuck(shop)) == ("done", [])
    assert (await shop.ask("checkout", "ParkSaga", park)).reason == "SAGA_ENDED"


@in_shop
async def test_declined_refund_stops_for_an_operator(shop: JourneyScenario) -> None:
    shop.shop.flags.apply({"warehouse.manual_picking": True})
    shop.bank.declines_refunds = True
    id = (await shop.buy("ann")).order_id
    await passing(2)
    await shop.cancel(id)
    await passing(15)
    (stopped,) = await list_stuck(shop)
    assert (stopped.steps[-1].name, stopped.steps[-1].remark) == ("repay", "REFUND_FAILED")
    shop.bank.declines_refunds = False
    await shop.ask("checkout", "RetrySaga", checkout_pb2.RetrySagaRequest(order_id=id))
    assert (await shop.get_order(id)).payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED
    assert (shop.check(), await list_stuck(shop)) == ([], [])
