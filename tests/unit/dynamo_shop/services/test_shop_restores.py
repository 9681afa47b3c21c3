"""The shop after a restore of its store, beside a provider that has forgotten nothing."""

from typing import Any

import pytest
from shop_journeys import JourneyScenario, in_shop
from shop_payment_stack import euros
from virtual_loop import passing

from dynamo_shop.domain.money import as_message
from dynamo_shop.domain.orders import is_shipped, refunded_total
from dynamo_shop.runtime.transport.rpcs import find_rpc
from dynamo_shop.services.registry import SERVICES

pytestmark = pytest.mark.slow


async def call(shop: JourneyScenario, rpc: str, **fields: Any) -> Any:
    return await shop.ask(*rpc.split("."), find_rpc(rpc).request(**fields), timeout=20)


async def buy(shop: JourneyScenario, name: str, *cards: str) -> str:
    shop.shop.flags.apply({"warehouse.manual_picking": True})
    checkout = await shop.buy(name, 1, *cards)
    await passing(15)
    return str(checkout.order_id)


async def refund(shop: JourneyScenario, id: str, units: int) -> Any:
    return await call(
        shop, "order.RefundOrder", order_id=id, request_id=f"r{units}", amount=euros(units)
    )


async def name_shop(shop: JourneyScenario) -> None:
    shop.shop.services["config"] = SERVICES["config"]
    await shop.close_for(1)
    await call(shop, "config.PutShopProfile", name="Mugs", address="1 Quay")


def list_refunded(shop: JourneyScenario) -> list[Any]:
    done = (each.request for each in shop.bank.entries if each.result == "succeeded")
    return [as_message(each.amount) for each in done if each.kind == "refund"]


@in_shop
async def test_lost_refunds_are_adopted_and_lost_payments_listed(shop: JourneyScenario) -> None:
    cancelled, refunded = await buy(shop, "ann"), await buy(shop, "bob")
    backup = shop.shop.store.back_up()
    await shop.cancel(cancelled)
    await refund(shop, refunded, 1)
    lost = await buy(shop, "cy")
    total = (await shop.get_order(lost)).total
    await shop.restore(backup)
    refusal = await call(shop, "order.ShipOrder", order_id=cancelled, tracking={"carrier": "DHL"})
    assert refusal.reason == "ON_HOLD"
    assert as_message(refunded_total(await refund(shop, refunded, 4))) == euros(5)
    await shop.cancel(cancelled)
    await passing(15)
    assert sorted(each.units for each in list_refunded(shop)) == [1, 4, total.units]
    found = await call(shop, "payment.GetReconciliation")
    assert not found.is_pending
    assert {each.payment_id: (each.kind, each.amount) for each in found.discrepancies} == {
        cancelled: ("adopted_refund", total),
        refunded: ("adopted_refund", euros(1)),
        lost: ("unknown_payment", total),
    }
    await call(shop, "payment.CloseDiscrepancy", reference=lost)
    await shop.restore(shop.shop.store.back_up())
    await passing(2)
    assert len((await call(shop, "payment.GetReconciliation")).discrepancies) == 2


@in_shop
async def test_backup_from_before_the_capture_gets_the_refund(shop: JourneyScenario) -> None:
    shop.shop.flags.apply({"warehouse.manual_picking": True})
    id = (await shop.buy("ann")).order_id
    backup = shop.shop.store.back_up()
    assert not shop.bank.captured()
    await passing(15)
    await refund(shop, id, 2)
    await shop.restore(backup)
    await passing(120)
    assert (
        [as_message(refunded_total(await shop.get_order(id)))] == list_refunded(shop) == [euros(2)]
    )


@in_shop
async def test_retry_after_a_restore_skips_the_card_that_was_refunded(
    shop: JourneyScenario,
) -> None:
    id = await buy(shop, "ann", "norefund", "good")
    await refund(shop, id, 6)
    await shop.restore(shop.shop.store.back_up())
    order = await call(shop, "order.RetryRefund", order_id=id, return_id="r6")
    assert (list_refunded(shop), order.staff_refunds[0].declined) == ([euros(1)], euros(5))


@in_shop
async def test_no_number_repeats_if_one_backup_is_restored_twice(shop: JourneyScenario) -> None:
    await name_shop(shop)
    kept, id = await buy(shop, "ann"), await buy(shop, "bob")
    invoice = await call(shop, "order.IssueInvoice", order_id=kept)
    await shop.shop.store.strong("shop_invoice").delete(kept)  # as before its copy
    backup, numbers = shop.shop.store.back_up(), []
    for units in (1, 2, 3):
        await call(shop, "order.IssueInvoice", order_id=id)
        order = await refund(shop, id, units)
        numbers += [order.invoice_number, *(each.number for each in order.credits)]
        assert await call(shop, "order.IssueInvoice", order_id=kept) == invoice
        await shop.restore(backup)
    assert numbers[:4] == ["INV-000002", "CN-000001", "INV-R1-000001", "CN-R1-000001"]
    assert len(set(numbers)) == len(numbers)
    assert list_refunded(shop) == [euros(1), euros(2), euros(3)]


@pytest.mark.parametrize("way", ["pick job", "worker", "advance"])
@in_shop
async def test_every_way_to_ship_issues_the_invoice(shop: JourneyScenario, way: str) -> None:
    await name_shop(shop)
    id = await buy(shop, "ann")
    if way == "pick job":
        await call(shop, "warehouse.AdvanceJob", job_id=id, state="JOB_STATE_PACKED")
    elif way == "worker":
        shop.shop.flags.apply({})
    else:
        await call(shop, "order.Advance", order_id=id, fulfilment_state="FULFILMENT_STATE_SHIPPED")
    await passing(35)
    order = await shop.get_order(id)
    assert (is_shipped(order), order.invoice_number) == (True, "INV-000001")
