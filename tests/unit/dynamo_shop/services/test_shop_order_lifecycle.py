"""Cancellation, returns, watching and erasure of orders, in virtual time."""

import asyncio
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from shop.journeys import CODE, JourneyScenario, in_shop
from shop.payment_stack import euros
from timing.virtual_loop import passing

from dynamo_protos.shop import cart_pb2, order_pb2, payment_pb2, privacy_pb2, warehouse_pb2
from dynamo_protos.shop.common_pb2 import Line
from dynamo_shop.domain.errors import LimitExceeded, PeerFailed
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.services.order.balancing import split_refund
from dynamo_shop.services.order.returns import RETURNS_MAX, add_return
from dynamo_shop.services.payment.reconciliation import find_differences
from dynamo_shop.services.payment.streams import EventStreams

MANUAL = {"warehouse.manual_picking": True}
CENT = 10**7


def mugs(count: int) -> list[Line]:
    return [Line(product_id="mug", quantity=count)]


def list_kinds(order: Any) -> str:
    return " ".join(event.kind.removeprefix("order.") for event in order.history)


async def pack(shop: JourneyScenario, id: str) -> Any:
    request = warehouse_pb2.AdvanceJobRequest(job_id=id, state=warehouse_pb2.JOB_STATE_PACKED)
    return await shop.ask("warehouse", "AdvanceJob", request)


async def reconcile(shop: JourneyScenario, order: Any) -> list[Any]:
    streams: Any = EventStreams(shop.shop.store.strong("shop_payment"))  # type: ignore[arg-type]
    return [
        difference
        for each in order.payments
        for payment in [await streams.load(each.payment_id, 1000)]
        for difference in find_differences(each.payment_id, payment, None, order)
    ]


@in_shop
async def test_cancel_restocks_releases_and_refunds_once(shop: JourneyScenario) -> None:
    shop.shop.flags.apply(MANUAL)
    id = (await shop.buy("ann", 2, "good", "good", promotion_codes=[CODE])).order_id
    await passing(2)
    assert (shop.mailbox.mails, await shop.count_redemptions()) == ({id: 1}, 1)
    assert (await shop.give_back(id, "early", [])).reason == "NOT_SHIPPED"
    await asyncio.gather(*(shop.cancel(id) for _ in range(3)))
    await passing(2)
    order = await shop.cancel(id)
    assert list_kinds(order) == "confirmed paid cancelled refunded refunded"
    assert [entry.request.kind for entry in shop.bank.entries].count("refund") == 2
    assert (shop.check(), await shop.count_redemptions()) == ([], 0)
    assert not await reconcile(shop, order)


@pytest.mark.parametrize("lead_s", [-0.02, -0.008, -0.004, 0, 0.02])
@in_shop
async def test_cancel_or_packing_wins(shop: JourneyScenario, lead_s: float) -> None:
    async def after(seconds: float, call: Any) -> Any:
        await passing(seconds)
        return await call

    shop.shop.flags.apply(MANUAL)
    id = (await shop.buy("ann")).order_id
    await passing(2)
    cancelled, packed = await asyncio.gather(
        after(0.1 + lead_s, shop.cancel(id)), after(0.1, pack(shop, id))
    )
    (lost,) = [each.reason for each in (cancelled, packed) if isinstance(each, PeerFailed)]
    await passing(2)
    assert len(shop.check()) == {"ALREADY_PACKED": 1, "JOB_CANCELLED": 0}[lost]


@in_shop
async def test_returns_refund_exactly_what_was_paid(shop: JourneyScenario) -> None:
    id = (await shop.buy("ann", 3, "good", "good", promotion_codes=[CODE])).order_id
    await shop.watch(id)
    assert (await shop.cancel(id)).reason == "ALREADY_PACKED"
    order = await shop.give_back(id, "one", mugs(1))
    line_cents = from_message("", order.breakdown.lines[0].total).nanos // CENT
    assert from_message("", order.returns[0].refund).nanos == line_cents // 3 * CENT
    assert await shop.give_back(id, "one", mugs(1)) == order
    assert not await reconcile(shop, order)
    order.refunds[0].amount.units += 1
    assert await reconcile(shop, order)
    for return_id, lines, reason in (
        ("one", mugs(2), "IDEMPOTENCY_MISMATCH"),
        ("two", mugs(3), "QUANTITY_EXCEEDED"),
        ("two", [Line(product_id="hat", quantity=1)], "QUANTITY_EXCEEDED"),
        ("two", mugs(0), "INVALID"),
        ("two", mugs(1) * 2, "INVALID"),
    ):
        assert (await shop.give_back(id, return_id, lines)).reason == reason
    order = await shop.give_back(id, "rest", [])
    assert order.fulfilment_state == order_pb2.FULFILMENT_STATE_RETURNED
    assert (order.payment_state, shop.bank.captured()) == (
        order_pb2.ORDER_PAYMENT_STATE_REFUNDED,
        {},
    )
    await passing(1)
    shop.check()


@in_shop
async def test_return_after_a_direct_refund_refunds_the_rest(shop: JourneyScenario) -> None:
    id = (await shop.buy("ann")).order_id
    await shop.watch(id)
    goodwill = payment_pb2.RefundRequest(payment_id=id, amount=euros(2), request_id="goodwill")
    await shop.ask("payment", "Refund", goodwill)
    order = await shop.give_back(id, "all", [])
    assert (order.refunds[0].amount, shop.bank.captured()) == (order.total, {})


@in_shop
async def test_declined_refund_is_shown_on_the_return(shop: JourneyScenario) -> None:
    shop.bank.declines_refunds = True
    id = (await shop.buy("ann")).order_id
    await shop.watch(id)
    order = await shop.give_back(id, "all", [])
    assert list_kinds(order).endswith("return_requested returned refund_failed")


def build_shipped_order(quantity: int, line_cents: int, first_card_cents: int) -> order_pb2.Order:
    def cents(count: int) -> Any:
        return as_message(Money("EUR", count * CENT))

    order = order_pb2.Order(
        lines=[order_pb2.OrderLine(product_id="mug", quantity=quantity)],
        total=cents(line_cents + 500),
        fulfilment_state=order_pb2.FULFILMENT_STATE_SHIPPED,
    )
    order.breakdown.lines.add(total=cents(line_cents))
    order.payments.add(payment_id="a", amount=cents(first_card_cents))
    order.payments.add(payment_id="b", amount=cents(line_cents + 500 - first_card_cents))
    return order


@given(
    st.lists(st.integers(1, 9), min_size=1, max_size=6), st.integers(0, 999), st.integers(1, 499)
)
def test_any_division_into_returns_refunds_each_card_in_full(
    counts: list[int], line_cents: int, first_card_cents: int
) -> None:
    order = build_shipped_order(sum(counts), line_cents, first_card_cents)
    for index, count in enumerate(counts):
        add_return(order, order_pb2.RequestReturnRequest(request_id=str(index), lines=mugs(count)))
    parts = [split_refund(order, index) for index in range(len(counts))]
    for share in order.payments:
        refunded = sum(each[share.payment_id].nanos for each in parts if share.payment_id in each)
        assert refunded == from_message("", share.amount).nanos


def test_return_limit() -> None:
    order = build_shipped_order(100, 1000, 1)
    for index in range(RETURNS_MAX):
        add_return(order, order_pb2.RequestReturnRequest(request_id=str(index), lines=mugs(1)))
    with pytest.raises(LimitExceeded):
        add_return(order, order_pb2.RequestReturnRequest(request_id="more"))


@in_shop
async def test_watch_resumes_on_another_process_without_a_gap(shop: JourneyScenario) -> None:
    async def watch(after: int) -> Any:
        request = order_pb2.WatchOrderRequest(order_id=id, after_sequence=after, wait_ms=5000)
        return await shop.ask("order", "WatchOrder", request, timeout=10)

    shop.shop.flags.apply(MANUAL)
    id = (await shop.buy("ann")).order_id
    assert [event.kind for event in (await watch(1)).events] == ["order.paid"]
    assert not (await watch(2)).events
    waiting = asyncio.ensure_future(watch(2))
    await passing(1)
    shop.shop.start()
    shop.front.kill()
    await pack(shop, id)
    await shop.watch(id)
    await waiting
    assert [(e.sequence, e.kind) for e in (await watch(2)).events] == [(3, "order.shipped")]
    assert (await watch(4)).code == "INVALID_ARGUMENT"


@in_shop
async def test_cart_watch_returns_on_a_change(shop: JourneyScenario) -> None:
    cart = await shop.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="ann"))
    request = cart_pb2.WatchCartRequest(cart_id="ann", context=cart.context, wait_ms=20_000)
    waiting = asyncio.ensure_future(shop.ask("cart", "WatchCart", request, timeout=30))
    await passing(5.1)
    assert not waiting.done()
    await shop.fill_cart("ann", 2)
    await passing(0.5)
    assert list(waiting.result().lines) == mugs(2)


@in_shop
async def test_erasure_waits_for_the_shipment(shop: JourneyScenario) -> None:
    shop.shop.flags.apply(MANUAL)
    user, bought = privacy_pb2.UserDataRequest(user_id="ann"), await shop.buy("ann")
    (record,) = (await shop.ask("order", "ExportUserData", user)).records
    assert json.loads(record.json)["email"] == "ann@example.com"
    assert (await shop.ask("order", "EraseUserData", user)).pending
    await passing(2)
    await pack(shop, bought.order_id)
    await passing(2)
    assert not (await shop.ask("order", "EraseUserData", user)).pending
    stored = repr(shop.shop.store.strong("shop_order").dump())
    assert not [text for text in ("ann@example.com", "Rue Haute", "Paris") if text in stored]
    again = await shop.ask(
        "order", "ConfirmOrder", order_pb2.ConfirmOrderRequest(order=bought.order)
    )
    assert (again.email, again.total, again.address.country) == ("", bought.order.total, "France")
