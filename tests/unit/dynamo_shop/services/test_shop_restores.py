"""The shop after a restore of its store, beside a provider that has forgotten nothing."""

import asyncio
from typing import Any

import pytest
from shop.journeys import JourneyScenario, in_shop
from shop.payment_stack import euros
from timing.virtual_loop import passing

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import as_message
from dynamo_shop.domain.order_accounts import find_hold
from dynamo_shop.domain.orders import is_shipped, refunded_total
from dynamo_shop.runtime.flags import refresh_config
from dynamo_shop.runtime.transport.rpcs import find_rpc
from dynamo_shop.services.config.restores import RestoreDetector
from dynamo_shop.services.order.refund_requests import derive_request_id
from dynamo_shop.util.deadline import Deadline

pytestmark = pytest.mark.slow


async def call(shop: JourneyScenario, rpc: str, **fields: Any) -> Any:
    return await shop.ask(*rpc.split("."), find_rpc(rpc).request(**fields), timeout=20)


async def buy(shop: JourneyScenario, name: str, *cards: str) -> str:
    shop.shop.flags.apply({"warehouse.manual_picking": True})
    checkout = await shop.buy(name, 1, *cards)
    await passing(15)
    return str(checkout.order_id)


async def refund(shop: JourneyScenario, id: str, units: int, force: bool = False) -> Any:
    return await call(
        shop,
        "order.RefundOrder",
        order_id=id,
        request_id=f"r{units}",
        amount=euros(units),
        force=force,
    )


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
    assert as_message(refunded_total(await refund(shop, refunded, 4, force=True))) == euros(5)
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
    buying, store = asyncio.ensure_future(shop.buy("ann")), shop.shop.store
    while not store.strong("shop_order").items:  # a slow response can arrive after the capture
        await passing(0.001)
    backup = store.back_up()
    assert not shop.bank.captured()
    id = (await buying).order_id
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
    await shop.name_shop()
    kept, id = await buy(shop, "ann"), await buy(shop, "bob")
    invoice = await call(shop, "order.IssueInvoice", order_id=kept)
    await shop.shop.store.strong("shop_invoice").delete(kept)  # as before its copy
    backup, numbers = shop.shop.store.back_up(), []
    for units in (1, 2, 3):
        await call(shop, "order.IssueInvoice", order_id=id)
        order = await refund(shop, id, units, force=True)
        numbers += [order.invoice_number, *(each.number for each in order.credits)]
        assert await call(shop, "order.IssueInvoice", order_id=kept) == invoice
        await shop.restore(backup)
    series = numbers[2].split("-")[1]
    assert numbers[:4] == ["INV-000002", "CN-000001", f"INV-{series}-000001", f"CN-{series}-000001"]
    assert len(set(numbers)) == len(numbers)
    assert list_refunded(shop) == [euros(1), euros(2), euros(3)]


@pytest.mark.parametrize("way", ["pick job", "worker", "advance"])
@in_shop
async def test_every_way_to_ship_issues_the_invoice(shop: JourneyScenario, way: str) -> None:
    await shop.name_shop()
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


async def issue(shop: JourneyScenario, id: str) -> str:
    return str((await call(shop, "order.IssueInvoice", order_id=id)).number)


async def resolve_all(shop: JourneyScenario) -> None:
    for each in (await call(shop, "payment.GetReconciliation")).discrepancies:
        await call(shop, "payment.CloseDiscrepancy", reference=each.reference)


@in_shop
async def test_restarts_and_refunds_do_not_look_like_a_restore(shop: JourneyScenario) -> None:
    await shop.name_shop()
    for count, card in enumerate(("good", "norefund"), 1):
        id = await buy(shop, card, card)
        await refund(shop, id, 1)
        await call(shop, "order.RetryRefund", order_id=id, return_id="r1")
        await shop.close_for(1)
        assert await issue(shop, id) == f"INV-{count:06}"
        assert not (await shop.get_order(id)).lost_refunds
    assert not (await call(shop, "payment.GetReconciliation")).discrepancies


@pytest.mark.parametrize("overwrite", [False, True])
@pytest.mark.parametrize("table", ["shop_invoice", "shop_order", "shop_config"])
@in_shop
async def test_restored_table_is_noticed(
    shop: JourneyScenario, table: str, overwrite: bool
) -> None:
    await shop.name_shop()
    kept, lost, later = [await buy(shop, name) for name in ("ann", "bob", "cy")]
    await issue(shop, kept)
    backup = shop.shop.store.back_up()
    await issue(shop, lost)
    await refund(shop, lost, 1)
    await shop.shop.store.restore_table(backup, table, overwrite)
    await shop.close_for(1)
    await refund(shop, lost, 2, force=True)
    assert (await issue(shop, later)).startswith("INV-R")
    assert list_refunded(shop) == [euros(1), euros(2)]
    assert as_message(refunded_total(await shop.get_order(lost))) == euros(3)


@in_shop
async def test_running_process_notices_overwritten_orders(shop: JourneyScenario) -> None:
    await shop.name_shop()
    id = await buy(shop, "ann")
    backup = shop.shop.store.back_up()
    await call(shop, "order.ShipOrder", order_id=id, tracking={"carrier": "DHL"})
    await shop.shop.store.restore_table(backup, "shop_order", overwrite=True)
    await shop.get_order(id)
    assert shop.shop.flags.outdated.is_set()


@pytest.mark.parametrize("witness", ["refund", "payment", "process", "operator"])
@in_shop
async def test_copied_directories_are_noticed_once(shop: JourneyScenario, witness: str) -> None:
    await shop.name_shop()
    first, second = await buy(shop, "ann"), await buy(shop, "bob")
    backup, flags = shop.shop.store.back_up(), shop.shop.flags
    assert await issue(shop, first) == "INV-000001"
    if witness == "refund":
        await shop.cancel(first)
    elif witness == "payment":
        await buy(shop, "cy")
    await passing(15)
    seen = flags.store_heartbeat
    await shop.restore(backup, is_copy=True)
    if witness == "process":
        flags.store_heartbeat = seen
        await refresh_config(flags, shop.front.host.peers)
        assert flags.outdated.is_set()
    elif witness == "operator":
        await RestoreDetector(shop.front.host.tables, shop.shop.wall_ms).declare(Deadline(5000))
    await passing(15)
    number = await issue(shop, second)
    assert bool(find_hold(await shop.get_order(first))) == (witness == "refund")
    await shop.close_for(1)
    config = await call(shop, "config.GetConfig", seen_heartbeat=seen)
    assert number == f"INV-{config.restore_id}-000001"


@in_shop
async def test_lost_refund_of_an_amount_is_not_paid_again(shop: JourneyScenario) -> None:
    id = await buy(shop, "ann")
    backup = shop.shop.store.back_up()
    await refund(shop, id, 2)
    await shop.restore(backup, is_copy=True)
    assert (await refund(shop, id, 2)).reason == "ALREADY_REPAID"
    await resolve_all(shop)
    assert (await refund(shop, id, 2)).reason == "ALREADY_REPAID"
    assert list_refunded(shop) == [euros(2)]
    for _ in range(2):
        await refund(shop, id, 2, force=True)
    assert list_refunded(shop) == [euros(2), euros(2)]


@in_shop
async def test_key_of_a_lost_declined_refund_is_not_used_again(shop: JourneyScenario) -> None:
    id = await buy(shop, "ann")
    backup, shop.bank.declines_refunds = shop.shop.store.back_up(), True
    await refund(shop, id, 2)
    shop.bank.declines_refunds = False
    await shop.restore(backup)
    await refund(shop, id, 3)
    assert list_refunded(shop) == [euros(3)]


@in_shop
async def test_rollback_after_a_restore_repeats_no_number_or_refund(shop: JourneyScenario) -> None:
    """Release 0.4.0 reads only the first counters, and replays a refund's ids from the first."""
    await shop.name_shop()
    id = await buy(shop, "ann", "good", "norefund")
    backup = shop.shop.store.back_up()
    await issue(shop, id)
    await refund(shop, id, 1)
    await shop.restore(backup)
    await passing(5)
    for key in ("last issued", "last credited"):
        count, *latest = (await shop.shop.store.strong("shop_invoice").get(key)).value
        assert (count > 10**12, any(latest)) == (True, False)
    order = await refund(shop, id, 2, force=True)
    first = derive_request_id(order, 0)
    replays = [
        await call(shop, "payment.Refund", payment_id=id, request_id=each, amount=euros(2))
        for each in (first, f"{first}:1")
    ]
    assert [isinstance(each, PeerFailed) for each in replays] == [True, False]
    events = (await call(shop, "payment.ListEvents", payment_id=id)).events
    assert {each.remark for each in events if each.request_id == first} == {""}, "0.4.0 compares it"
    assert list_refunded(shop) == [euros(1), euros(2)]


@pytest.mark.parametrize("is_repeated", [True, False])
@in_shop
async def test_lost_refund_of_an_item_waits_for_its_cause(
    shop: JourneyScenario, is_repeated: bool
) -> None:
    """The mugs are taxed, and shipping is not."""
    shop.shop.flags.apply({"warehouse.manual_picking": True})
    id = (await shop.buy("ann", 2)).order_id
    await passing(15)
    backup = shop.shop.store.back_up()
    request = {"order_id": id, "request_id": "r", "lines": [{"product_id": "mug", "quantity": 1}]}
    (original,) = (await call(shop, "order.RefundOrder", **request)).credits
    await shop.restore(backup)
    refusal = await call(shop, "order.ShipOrder", order_id=id, tracking={"carrier": "DHL"})
    assert (refusal.reason, list((await shop.get_order(id)).credits)) == ("ON_HOLD", [])
    if is_repeated:
        await call(shop, "order.RefundOrder", **request)
    await resolve_all(shop)
    order = await shop.get_order(id)
    (credit,) = order.credits
    assert (credit.tax_shares == original.tax_shares, find_hold(order)) == (is_repeated, "")
    assert list_refunded(shop) == [credit.total] == [original.total]


@pytest.mark.parametrize("is_held", [False, True])
@in_shop
async def test_shelf_count_includes_orders_without_a_pick_job(
    shop: JourneyScenario, is_held: bool
) -> None:
    shop.shop.flags.apply({"warehouse.manual_picking": True})
    id = (await shop.buy("ann", 2)).order_id
    if is_held:
        share = {"payment_id": id, "amount": euros(1)}
        await call(shop, "order.Advance", order_id=id, charged_back=share)
    assert (await call(shop, "warehouse.CountUnpacked")).units == {"mug": 2}
    await passing(90)
    assert bool((await call(shop, "warehouse.ListJobs")).jobs) != is_held
    assert (await call(shop, "warehouse.CountUnpacked")).units == {"mug": 2}
    await shop.cancel(id)
    assert not (await call(shop, "warehouse.CountUnpacked")).units
