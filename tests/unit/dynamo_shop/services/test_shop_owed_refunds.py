"""A declined refund stays on a staff list until it is paid, and is never paid twice."""

import asyncio
import csv
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from shop.journeys import JourneyScenario, in_shop
from shop.pages import Shopper, enter_card, running_storefront
from shop.payment_stack import euros
from shop.scenario import STOCK
from timing.virtual_loop import passing

from dynamo_protos.shop import checkout_pb2, inventory_pb2, order_pb2, payment_pb2, warehouse_pb2
from dynamo_protos.shop.common_pb2 import Line
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.order_accounts import derive_account, owed_total
from dynamo_shop.domain.orders import is_shipped, owed_for, refunded_total, sum_refunds
from dynamo_shop.services.order.logic import as_value
from dynamo_shop.services.order.returns import RETRIES_MAX

DAY_S = 24 * 3600
NO_REFUNDS = "4000 0000 0000 5126"


async def decline_return(shop: JourneyScenario, *cards: str, lines: Any = ()) -> str:
    id: str = (await shop.buy("ann", 2, *cards)).order_id
    await passing(2)
    shop.bank.declines_refunds = True
    await shop.give_back(id, "r", list(lines))
    return id


async def list_open(shop: JourneyScenario) -> list[str]:
    listed = await shop.ask("order", "ListOpenReturns", order_pb2.ListOpenReturnsRequest())
    return [order.order_id for order in listed.orders]


async def retry(shop: JourneyScenario, id: str, force: bool = False) -> Any:
    request = order_pb2.RetryRefundRequest(order_id=id, return_id="r", force=force)
    return await shop.ask("order", "RetryRefund", request)


@in_shop
async def test_a_refund_stays_listed_until_it_is_paid(shop: JourneyScenario) -> None:
    id = await decline_return(shop)
    for _ in range(RETRIES_MAX):
        (failed,) = (await retry(shop, id)).returns
        assert (failed.state, failed.declined) == (
            order_pb2.RETURN_STATE_REFUND_FAILED,
            failed.refund,
        )
    request = order_pb2.RetryRefundRequest(order_id=id, return_id="r")
    with pytest.raises(PeerFailed, match="pay in another way"):
        await shop.front.stub("order", None).RetryRefund(request, timeout=2)
    assert await list_open(shop) == [id]

    settle = order_pb2.SettleRefundRequest(order_id=id, return_id="r", note=" ")
    assert (await shop.ask("order", "SettleRefund", settle)).code == "INVALID_ARGUMENT"
    settle.note = "Bank transfer"
    order = await shop.ask("order", "SettleRefund", settle)
    shop.bank.declines_refunds = False
    assert order == await shop.ask("order", "SettleRefund", settle) == await retry(shop, id)
    assert (order.history[-1].kind, await list_open(shop)) == ("order.refund_settled", [])
    assert shop.bank.captured() == {id: order.total}


@in_shop
async def test_a_retry_refunds_only_the_card_that_declined(shop: JourneyScenario) -> None:
    id = await decline_return(shop, "good", "norefund", lines=[Line(product_id="mug", quantity=1)])
    shop.bank.declines_refunds = False
    order = await retry(shop, id)
    assert (refunded_total(order).amount, owed_for(order.returns[0]).nanos > 0) == (5, True)
    assert await list_open(shop) == [id]
    shop.bank.entries = [
        each._replace(request=each.request._replace(last_four="4242"))
        if each.request.kind == "authorize"
        else each
        for each in shop.bank.entries
    ]
    await shop.close_for(2 * DAY_S)
    assert (order := await retry(shop, id)) == await retry(shop, id)
    assert order.returns[0].state == order_pb2.RETURN_STATE_REFUNDED
    assert await list_open(shop) == []
    kept = sum(from_message("kept", each).nanos for each in shop.bank.captured().values())
    assert refunded_total(order) == from_message("refund", order.returns[0].refund)
    assert kept == (from_message("total", order.total) - refunded_total(order)).nanos
    stock = inventory_pb2.GetAvailabilityRequest(product_ids=["mug"])
    assert (await shop.ask("inventory", "GetAvailability", stock)).stocks[0].on_hand == STOCK - 1


async def refund_directly(shop: JourneyScenario, payment_id: str, amount: int) -> None:
    direct = payment_pb2.RefundRequest(payment_id=payment_id, amount=euros(amount), request_id="x")
    await shop.ask("payment", "Refund", direct)


async def rewrite_order(shop: JourneyScenario, order: Any) -> None:
    orders = shop.shop.store.strong("shop_order")
    await orders.put(order.order_id, as_value(order, len(order.history)))


@pytest.mark.parametrize("cards", [(), ("good", "good")])
@in_shop
async def test_a_refund_outside_the_return_lowers_its_retry(
    shop: JourneyScenario, cards: tuple[str, ...]
) -> None:
    id = await decline_return(shop, *cards, lines=[Line(product_id="mug", quantity=1)])
    shop.bank.declines_refunds = False
    await refund_directly(shop, id, 1)
    order = await retry(shop, id)
    (paid,) = order.returns
    assert (paid.state, paid.credited) == (order_pb2.RETURN_STATE_REFUNDED, euros(1))
    assert refunded_total(order) == from_message("refund", paid.refund)


@in_shop
async def test_a_refund_outside_the_return_stops_a_retry_of_release_0_3_0(
    shop: JourneyScenario,
) -> None:
    id = await decline_return(shop, lines=[Line(product_id="mug", quantity=1)])
    order = await shop.get_order(id)
    order.returns[0].ClearField("declined_payment_ids")
    await rewrite_order(shop, order)
    shop.bank.declines_refunds = False
    await refund_directly(shop, id, 1)
    assert (await retry(shop, id)).reason == "ALREADY_REPAID"
    assert (await retry(shop, id, force=True)).returns[0].state == order_pb2.RETURN_STATE_REFUNDED


@in_shop
async def test_staff_can_refund_a_return_on_top_but_not_beyond_the_total(
    shop: JourneyScenario,
) -> None:
    id = (await shop.buy("ann", 2)).order_id
    await passing(2)
    await refund_directly(shop, id, 1)
    for return_id, lines in (("one", [Line(product_id="mug", quantity=1)]), ("rest", [])):
        request = order_pb2.RequestReturnRequest(order_id=id, request_id=return_id, lines=lines)
        await shop.ask("order", "RequestReturn", request)
        complete = order_pb2.CompleteReturnRequest(order_id=id, return_id=return_id, force=True)
        order = await shop.ask("order", "CompleteReturn", complete)
    assert [each.credited.units for each in order.returns] == [0, 1]
    assert not shop.bank.captured()


@in_shop
async def test_simultaneous_returns_share_one_direct_refund(shop: JourneyScenario) -> None:
    id = (await shop.buy("ann", 3)).order_id
    await passing(2)
    await refund_directly(shop, id, 12)
    lines = [Line(product_id="mug", quantity=1)]
    await asyncio.gather(*(shop.give_back(id, return_id, lines) for return_id in "ab"))
    order = await shop.get_order(id)
    assert refunded_total(order) == sum_refunds(order, order.returns)


@in_shop
async def test_the_simulated_worker_leaves_a_refunded_order_alone(shop: JourneyScenario) -> None:
    id = (await shop.buy("ann", shipping_option="standard")).order_id
    await passing(2)
    await shop.ask("payment", "Refund", payment_pb2.RefundRequest(payment_id=id, request_id="x"))
    await shop.close_for(DAY_S)
    (job,) = (await shop.ask("warehouse", "ListJobs", warehouse_pb2.ListJobsRequest())).jobs
    assert job.hold
    assert not is_shipped(await shop.get_order(id))


@in_shop
async def test_what_release_0_3_0_kept_of_a_disputed_cancellation_is_listed(
    shop: JourneyScenario,
) -> None:
    id = (await shop.buy("ann")).order_id
    await passing(60)
    order = await shop.get_order(id)
    order.state, order.fulfilment_state = "ORDER_STATE_CANCELLED", "FULFILMENT_STATE_CANCELLED"
    order.chargebacks.add(payment_id=id, amount=euros(1))
    await rewrite_order(shop, order)
    marks = shop.shop.store.table("shop_alarm")
    await marks.delete("order", sort_key="orders are balanced and indexed")
    await shop.close_for(1)
    assert await list_open(shop) == [id]
    (owed,) = (await shop.get_order(id)).staff_refunds
    assert owed_for(owed).amount == from_message("total", order.total).amount - 1


@in_shop
async def test_refunds_that_release_0_2_0_unlisted_return_to_the_list(
    shop: JourneyScenario,
) -> None:
    id = await decline_return(shop)
    await passing(60)
    index, marks = shop.shop.store.table("shop_open_return"), shop.shop.store.table("shop_alarm")
    async for entry in index.query("open"):
        await index.delete("open", entry.context, sort_key=entry.sort_key)
    await marks.delete("order", sort_key="orders are balanced and indexed")
    assert await list_open(shop) == []
    await shop.close_for(1)
    assert await list_open(shop) == [id]


@pytest.mark.parametrize("was_released", [False, True])
@in_shop
async def test_a_cancellation_that_owes_a_refund_never_expires(
    shop: JourneyScenario, was_released: bool
) -> None:
    id = (await shop.buy("ann", shipping_option="standard")).order_id
    await passing(2)
    shop.bank.declines_refunds = True
    order = await shop.cancel(id)
    await passing(2)
    if was_released:
        sagas = shop.shop.store.strong("shop_saga")
        await sagas.put(id, (await sagas.get(id)).value, ttl=timedelta(days=28))
    await passing(60)
    await shop.close_for(29 * DAY_S)
    list_stuck = ("checkout", "ListStuckSagas", checkout_pb2.ListStuckSagasRequest())
    (saga,) = (await shop.ask(*list_stuck)).sagas
    assert (saga.order_id, saga.refund_owed) == (id, order.total)
    close = checkout_pb2.ParkSagaRequest(order_id=id, note="Bank transfer")
    assert (await shop.ask("checkout", "CloseSaga", close)).steps[-1].state == "done"
    assert not (await shop.ask(*list_stuck)).sagas
    account = derive_account(await shop.get_order(id))
    assert (account.paid_by_hand, account.kept.nanos) == (from_message("total", order.total), 0)


@pytest.mark.parametrize("cards", [("norefund", "good"), ("good", "norefund")])
@in_shop
async def test_a_cancellation_repays_the_other_card_and_owes_the_declined_one(
    shop: JourneyScenario, cards: tuple[str, ...]
) -> None:
    id = (await shop.buy("ann", 2, *cards, shipping_option="standard")).order_id
    await passing(2)
    await shop.cancel(id)
    await passing(60)
    await shop.ask("checkout", "RetrySaga", checkout_pb2.RetrySagaRequest(order_id=id))
    order = await shop.get_order(id)
    declined = order.payments[cards.index("norefund")]
    assert shop.bank.captured() == {declined.payment_id: declined.amount}
    assert owed_total(order) == from_message("amount", declined.amount)
    failures = [each.amount for each in order.history if each.kind == "order.refund_failed"]
    assert failures == [declined.amount]


@in_shop
async def test_a_cancellation_owes_nothing_after_a_retry_succeeds(shop: JourneyScenario) -> None:
    id = (await shop.buy("ann", shipping_option="standard")).order_id
    await passing(2)
    shop.bank.declines_refunds = True
    await shop.cancel(id)
    await passing(60)
    assert owed_total(await shop.get_order(id)).nanos
    shop.bank.declines_refunds = False
    await shop.ask("checkout", "RetrySaga", checkout_pb2.RetrySagaRequest(order_id=id))
    await passing(2)
    assert not owed_total(await shop.get_order(id)).nanos
    assert not shop.bank.captured()


@pytest.mark.slow
async def test_staff_see_retry_and_settle_what_is_owed(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        web.shop.flags.apply({"warehouse.cancel_window_s": 0})
        sam = await Shopper(web).register("sam", "staff")
        await sam.add_to_cart("mug")
        await sam.reach_payment()
        await sam.submit("/payment", **enter_card(NO_REFUNDS))
        await sam.reload_until("Return items")
        await sam.submit("/returns")
        await sam.submit(sam.page.find_form("/reject")[0].removesuffix("/reject"))
        page = await sam.open("/staff/orders")
        assert "$17.98 to refund" in page.text
        assert "The shop owes $17.98" in (await sam.open(page.find_links("/orders/")[0])).text
        assert "declined the refund again" in (await sam.submit("/retry", 409)).text
        assert "$17.98 paid in another way: Cash" in (await sam.submit("/settle", note="Cash")).text
        assert "No open returns" in (await sam.open("/staff/returns")).text


@pytest.mark.slow
async def test_the_export_shows_what_a_cancellation_owes_until_it_is_paid(tmp_path: Path) -> None:
    async def export() -> list[str]:
        (row,) = csv.DictReader((await sam.client.get("/staff/orders.csv")).text.splitlines())
        return [row[name] for name in ("refunded", "refund_owed", "paid_by_hand")]

    async with running_storefront(tmp_path) as web:
        web.shop.flags.apply({"warehouse.manual_picking": True})
        sam = await Shopper(web).register("sam", "staff")
        await sam.add_to_cart("mug")
        await sam.reach_payment()
        await sam.submit("/payment", **enter_card(NO_REFUNDS))
        await sam.reload_until("Payment received")
        await sam.submit("/cancel")
        await sam.open("/staff/stuck")
        await sam.reload_until("The bank declined the refund")
        assert await export() == ["0.00", "17.98", "0.00"]
        await sam.submit("/close", note="Bank transfer")
        assert await export() == ["0.00", "0.00", "17.98"]
