"""Searching, shipping, refunding and invoicing orders, in virtual time."""

import asyncio
from decimal import Decimal
from typing import Any

import pytest
from shop.journeys import JourneyScenario, in_shop
from shop.payment_stack import euros
from timing.virtual_loop import passing

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.common_pb2 import Line
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.domain.order_accounts import owed_total, refundable_total
from dynamo_shop.domain.order_numbers import derive_order_number, parse_order_number
from dynamo_shop.domain.orders import refunded_total
from dynamo_shop.runtime.transport.rpcs import find_rpc
from dynamo_shop.services.order import directory
from dynamo_shop.services.order.logic import (
    advance_order,
    as_value,
    cancel_order,
    erase_personal_data,
    from_value,
)
from dynamo_shop.services.registry import SERVICES

MANUAL = {"demo.fulfilment": False}
ONE = [Line(product_id="mug", quantity=1)]
DHL = {"carrier": "DHL", "number": "JJD 0123"}


async def call(shop: JourneyScenario, rpc: str, **fields: Any) -> Any:
    """Return the response, or the PeerFailed of a refusal."""
    found = find_rpc(rpc if "." in rpc else f"order.{rpc}")
    return await shop.ask(found.peer, found.method, found.request(**fields), timeout=10)


async def buy(shop: JourneyScenario, name: str, units: int = 2, *cards: str, **fields: Any) -> str:
    id: str = (await shop.buy(name, units, *cards, **fields)).order_id
    await passing(2)
    return id


async def refund(shop: JourneyScenario, id: str, key: str, amount: str, **fields: Any) -> Any:
    money = as_message(Money.of("EUR", amount))
    return await call(shop, "RefundOrder", order_id=id, request_id=key, amount=money, **fields)


async def search(shop: JourneyScenario, **fields: Any) -> list[str]:
    ids, token = [], ""
    while True:
        page = await call(shop, "SearchOrders", page_token=token, **fields)
        ids += [order.order_id for order in page.orders]
        if not (token := page.next_page_token):
            return ids


def count_kept(shop: JourneyScenario) -> Decimal:
    """Return what the bank has captured and not refunded."""
    return sum((from_message("", each).amount for each in shop.bank.captured().values()), Decimal())


def test_an_order_number_is_stable_and_forgives_typing() -> None:
    assert derive_order_number("o1") == "4D9D-MWM0"
    assert parse_order_number("#7k3m 9qxo") == "7K3M-9QX0"
    assert [parse_order_number(text) for text in ("7K3M", "7K3M-9QXU", "é" * 8)] == [None] * 3


@in_shop
async def test_search_pages_through_filters(
    shop: JourneyScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory, "BATCH_ORDERS", 1)
    monkeypatch.setattr(directory, "EXAMINED_MAX", 1)
    shop.shop.flags.apply(MANUAL)
    ann, bob, cat = [await buy(shop, name, 1) for name in ("ann", "bob", "cat")]
    await call(shop, "ShipOrder", order_id=ann, tracking=DHL)
    await shop.cancel(bob)
    assert await search(shop, limit=2) == await search(shop, query="MUG") == [cat, bob, ann]
    for status, id in (("TO_SHIP", cat), ("CANCELLED", bob), ("SHIPPED", ann)):
        assert await search(shop, status=f"ORDER_FILTER_{status}") == [id]
    first = await call(shop, "SearchOrders", status="ORDER_FILTER_SHIPPED")
    assert (list(first.orders), bool(first.next_page_token)) == ([], True)
    order = await shop.get_order(ann)
    for query in (order.number.lower().replace("-", ""), ann, "jjd 01", "01 JJĎ"):
        assert await search(shop, query=query) == [ann]
    assert ann in await search(shop, query=order.email.upper())
    assert await search(shop, query="jjd 01", by_number=True) == []
    assert await search(shop, from_date="9999-01-01") == []
    for field, bad in (("from_date", "3 May"), ("query", "x" * 321), ("page_token", "x")):
        assert (await call(shop, "SearchOrders", **{field: bad})).field == field

    await call(shop, "EraseUserData", user_id="ann")
    keys = shop.shop.store.table("shop_order_index").items
    assert sum(key.startswith(b"email/") and ann.encode() in sort for key, sort in keys) == 0
    assert (await shop.get_order(ann)).history[-1].kind == "order.shipped"


@in_shop
async def test_orders_of_an_earlier_release_are_listed(shop: JourneyScenario) -> None:
    id, store = await buy(shop, "ann"), shop.shop.store
    order = from_value((await store.strong("shop_order").get(id)).value)
    order.ClearField("number")
    await store.strong("shop_order").put(id, as_value(order, len(order.history)))
    store.table("shop_order_index").items.clear()
    await store.table("shop_alarm").delete("order", sort_key="orders are indexed")
    await shop.close_for(1)
    page = await call(shop, "SearchOrders", query=derive_order_number(id))
    assert [(each.order_id, each.number) for each in page.orders] == [(id, derive_order_number(id))]
    assert not page.is_indexing


@in_shop
async def test_an_order_waits_for_staff_and_books_no_carrier(shop: JourneyScenario) -> None:
    shop.shop.flags.apply(MANUAL)
    id = await buy(shop, "ann", shipping_option="standard")
    await shop.close_for(3 * 24 * 3600)
    assert not (await call(shop, "checkout.ListStuckSagas")).sagas
    for field, bad in (("carrier", " "), ("number", "a\nb"), ("url", "javascript:alert(1)")):
        refused = await call(shop, "ShipOrder", order_id=id, tracking=DHL | {field: bad})
        assert refused.field == f"tracking.{field}"
    assert [each.kind for each in (await shop.get_order(id)).history][-1] == "order.paid"
    await asyncio.gather(*(call(shop, "ShipOrder", order_id=id, tracking=DHL) for _ in range(2)))
    order = await call(shop, "ShipOrder", order_id=id, tracking=DHL | {"number": "2"})
    assert [each.kind for each in order.history[2:]] == ["order.shipped", "order.tracking_changed"]
    assert (await call(shop, "shipping.Track", tracking_id=order.tracking_id)).option == ""
    await passing(2)
    assert (await shop.get_saga(id)).stage == "done"
    assert (await shop.cancel(id)).reason == "ALREADY_PACKED"


@in_shop
async def test_a_cancelled_order_is_neither_shipped_nor_refunded_again(
    shop: JourneyScenario,
) -> None:
    shop.shop.flags.apply(MANUAL)
    id = await buy(shop, "ann")
    await refund(shop, id, "a", "3")
    await shop.cancel(id)
    assert (await call(shop, "ShipOrder", order_id=id, tracking=DHL)).reason == "ORDER_CANCELLED"
    assert (await refund(shop, id, "b", "1")).reason == "ORDER_CANCELLED"
    await passing(2)
    assert count_kept(shop) == 0


@in_shop
async def test_a_refund_is_made_once(shop: JourneyScenario) -> None:
    id = await buy(shop, "ann")
    paid = count_kept(shop)
    for bad in ("0", "-1", "0.001", str(paid + 1)):
        assert (await refund(shop, id, "a", bad)).field == "amount"
    copies = (refund(shop, id, key, "2.50", expected_refunds=0) for key in "aab")
    reasons = [getattr(each, "reason", "") for each in await asyncio.gather(*copies)]
    assert set(reasons) == {"", "ORDER_CHANGED"}
    order = await shop.get_order(id)
    (made,) = order.staff_refunds
    assert (await refund(shop, id, made.return_id, "3")).reason == "IDEMPOTENCY_MISMATCH"
    assert (count_kept(shop), refunded_total(order).amount) == (paid - Decimal("2.5"), 2.5)
    order = await refund(shop, id, "rest", str(refundable_total(order).amount))
    assert (count_kept(shop), order.payment_state) == (0, order_pb2.ORDER_PAYMENT_STATE_REFUNDED)


@in_shop
async def test_refunds_and_returns_of_two_cards_add_up_to_the_total(shop: JourneyScenario) -> None:
    id = await buy(shop, "ann", 3, "good", "good")
    paid = count_kept(shop)
    await refund(shop, id, "a", "3")
    await call(shop, "RequestReturn", order_id=id, request_id="no", lines=ONE)
    await shop.give_back(id, "yes", ONE)
    assert (await call(shop, "RejectReturn", order_id=id, return_id="no")).field == "note"
    for _ in range(2):
        order = await call(shop, "RejectReturn", order_id=id, return_id="no", note="Used")
    assert order.history[-1].kind == "order.return_rejected"
    assert count_kept(shop) == paid - 3 - from_message("", order.returns[1].refund).amount
    assert not (await call(shop, "ListOpenReturns")).orders
    late = await call(shop, "CompleteReturn", order_id=id, return_id="no")
    too_late = await call(shop, "RejectReturn", order_id=id, return_id="yes", note="Used")
    assert (late.reason, too_late.reason) == ("RETURN_REJECTED", "ALREADY_RECEIVED")

    order = await call(shop, "RequestReturn", order_id=id, request_id="rest")
    assert from_message("", order.returns[-1].refund).amount == count_kept(shop)
    assert (await refund(shop, id, "b", "1")).field == "amount", "the open return keeps its part"
    order = await call(shop, "CompleteReturn", order_id=id, return_id="rest")
    assert (count_kept(shop), order.fulfilment_state) == (0, order_pb2.FULFILMENT_STATE_RETURNED)


@in_shop
async def test_a_declined_refund_is_listed_and_retried(shop: JourneyScenario) -> None:
    id = await buy(shop, "ann")
    paid, shop.bank.declines_refunds = count_kept(shop), True
    (failed,) = (await refund(shop, id, "a", "4")).staff_refunds
    assert (failed.state, failed.declined) == (order_pb2.RETURN_STATE_REFUND_FAILED, euros(4))
    assert [each.order_id for each in (await call(shop, "ListOpenReturns")).orders] == [id]
    shop.bank.declines_refunds = False
    await shop.give_back(id, "r", ONE)
    for _ in range(2):
        order = await call(shop, "RetryRefund", order_id=id, return_id="a")
    assert count_kept(shop) == paid - 4 - from_message("", order.returns[0].refund).amount
    assert not (await call(shop, "ListOpenReturns")).orders


@pytest.mark.parametrize("delay_s", [0.002, 0.005, 0.008, 0.012, 0.02])
@in_shop
async def test_a_refund_survives_a_crash(shop: JourneyScenario, delay_s: float) -> None:
    id = await buy(shop, "ann")
    paid = count_kept(shop)
    request = order_pb2.RefundOrderRequest(order_id=id, request_id="a", amount=euros(4))
    sent = asyncio.ensure_future(shop.front.stub("order", None).RefundOrder(request, timeout=2))
    await passing(delay_s)
    await shop.close_for(30)
    await asyncio.gather(sent, return_exceptions=True)
    states = [each.state for each in (await shop.get_order(id)).staff_refunds]
    assert states in ([], [order_pb2.RETURN_STATE_REFUNDED])
    assert count_kept(shop) == paid - 4 * len(states)
    await refund(shop, id, "a", "4")
    assert count_kept(shop) == paid - 4


@in_shop
async def test_invoices_are_numbered_without_gaps_and_never_change(shop: JourneyScenario) -> None:
    shop.shop.services["config"] = SERVICES["config"]
    await shop.close_for(1)
    ids = [await buy(shop, name, 1) for name in ("ann", "bob", "cat")]
    assert (await call(shop, "IssueInvoice", order_id=ids[0])).reason == "NO_BUSINESS_DETAILS"
    await call(shop, "config.PutShopProfile", name="Mugs", address="1 Quay", tax_id="FR1")
    issued = await asyncio.gather(*(call(shop, "IssueInvoice", order_id=id) for id in ids[:2] * 2))
    assert issued[:2] == issued[2:]
    assert {each.number for each in issued} == {"INV-000001", "INV-000002"}
    assert issued[0].seller_lines == ["Mugs", "1 Quay", "Tax ID: FR1"]
    assert issued[0].order.breakdown.lines[0].tax_percent == "19.6"

    last = max(issued, key=lambda each: each.number)
    # As after a crash between taking the number and copying the invoice.
    await shop.shop.store.strong("shop_invoice").delete(last.order.order_id)
    await call(shop, "config.PutShopProfile", name="Cups", address="2 Quay")
    assert (await call(shop, "IssueInvoice", order_id=ids[2])).number == "INV-000003"
    await refund(shop, ids[0], "a", "1")
    await call(shop, "EraseUserData", user_id="ann")
    for rpc in ("GetInvoice", "IssueInvoice"):
        assert [await call(shop, rpc, order_id=id) for id in ids[:2]] == issued[:2]
    exported = await call(shop, "ExportUserData", user_id="bob")
    assert [each.kind for each in exported.records] == ["order", "invoice"]


@in_shop
async def test_a_refund_is_not_paid_by_hand_while_a_cancellation_would_repeat_it(
    shop: JourneyScenario,
) -> None:
    shop.shop.flags.apply(MANUAL)
    id = await buy(shop, "ann", 2, "norefund")
    await refund(shop, id, "a", "3")
    fields = {"order_id": id, "return_id": "a", "note": "Cash"}
    assert (await call(shop, "SettleRefund", **fields)).reason == "NOT_SHIPPED"
    await call(shop, "ShipOrder", order_id=id, tracking=DHL)
    assert (await call(shop, "SettleRefund", **fields)).staff_refunds[0].settlement_note == "Cash"


@pytest.mark.parametrize("step", [1, -1])
def test_late_reports_may_arrive_in_any_order(step: int) -> None:
    one, two = euros(1), euros(2)
    failure = {"refund_id": "re_1", "amount": one}
    reports: list[dict[str, Any]] = [
        {"charged_back": {"payment_id": "p", "amount": one}},
        {"charged_back": {"payment_id": "p", "amount": one}, "reinstated": one},
        {"charged_back": {"payment_id": "p", "amount": euros(3)}, "reinstated": one},
        {"late_failure": failure | {"is_owed": True, "revision": 2}},
        {"late_failure": failure | {"settlement_note": "To Ann's account", "revision": 3}},
    ]
    order = order_pb2.Order(
        payment_id="p", total=euros(10), fulfilment_state="FULFILMENT_STATE_UNFULFILLED"
    )
    for report in reports[::step] * 2:
        order = advance_order(order, order_pb2.AdvanceRequest(**report))
    assert [each.amount for each in (*order.chargebacks, *order.reinstated)] == [two, one]
    assert owed_total(order).amount == 0
    assert owed_total(cancel_order(order)).amount == 8
    assert erase_personal_data(order).late_failures[0].settlement_note == "(erased)"
