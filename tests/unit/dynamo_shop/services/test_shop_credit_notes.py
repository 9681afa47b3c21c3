"""Cancellations and refunds take their tax off the sale, and correct its invoice."""

import asyncio
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples
from shop.journeys import JourneyScenario, in_shop
from shop.pages import Shopper, running_storefront
from shop.payment_stack import euros
from timing.virtual_loop import passing

from dynamo_protos.shop import order_pb2, payment_pb2
from dynamo_protos.shop.common_pb2 import Address, Line
from dynamo_protos.shop.pricing_pb2 import TaxRate, TaxTable
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.domain.order_credits import extend_credits, list_tax_shares
from dynamo_shop.domain.spreadsheets import ORDER_COLUMNS, build_order_row
from dynamo_shop.services.order.logic import as_value
from dynamo_shop.services.pricing.basket import BasketItem, build_breakdown
from dynamo_shop.services.pricing.tax import compute_tax, parse_tax_table


def build_order(general: bool = True, books: bool = True, mugs: int = 1) -> order_pb2.Order:
    """A book at 7% and mugs at 19%. The arguments say which rates tax shipping."""
    rates = [
        TaxRate(country="DE", percent="19", taxes_shipping=general),
        TaxRate(country="DE", percent="7", taxes_shipping=books, category="books"),
    ]
    items = [
        BasketItem("book", 1, Money.of("EUR", 10), frozenset({"books"})),
        *[BasketItem("mug", mugs, Money.of("EUR", 30))] * bool(mugs),
        BasketItem("", 1, Money.of("EUR", 4)),
    ]
    net = [item.amount for item in items]
    taxes = compute_tax(parse_tax_table(TaxTable(rates=rates)), Address(country="DE"), items, net)
    breakdown = build_breakdown(items, net, *taxes)
    return order_pb2.Order(
        breakdown=breakdown,
        total=breakdown.total,
        payment_state="ORDER_PAYMENT_STATE_CAPTURED",
        fulfilment_state="FULFILMENT_STATE_SHIPPED",
    )


def sum_taxes(shares: Any) -> dict[str, Decimal]:
    taxes: dict[str, Decimal] = {}
    for each in shares:
        tax = from_message("tax", each.tax).amount
        taxes[each.tax_percent] = taxes.get(each.tax_percent, 0) + tax
    return taxes


@pytest.mark.parametrize(
    ("general", "books", "mugs", "taxes"),
    [
        (True, True, 1, {"7": "0.77", "19": "6.27"}),
        (True, False, 1, {"7": "0.70", "19": "6.46"}),
        (False, True, 1, {"7": "0.77", "19": "5.70", "": "0"}),
        (True, True, 0, {"7": "0.98"}),
    ],
)
def test_shipping_is_taxed_at_the_rates_of_the_goods(
    general: bool, books: bool, mugs: int, taxes: dict[str, str]
) -> None:
    shares = list_tax_shares(build_order(general, books, mugs))
    assert sum_taxes(shares) == {rate: Decimal(tax) for rate, tax in taxes.items()}


@pytest.mark.parametrize("is_returned", [True, False])
def test_goods_are_credited_at_their_own_rate(is_returned: bool) -> None:
    order = build_order()
    price = order.breakdown.lines[0].total
    lines = [Line(product_id="book", quantity=1)]
    if is_returned:
        order.returns.add(lines=lines, refund=price, state="RETURN_STATE_REFUNDED")
    else:
        order.staff_refunds.add(refunded_lines=lines, refund=price, state="RETURN_STATE_REFUNDED")
    order.refunds.add(amount=price)
    for _ in range(2):
        extend_credits(order, 1)
    (credit,) = order.credits
    assert (credit.total, sum_taxes(credit.tax_shares)) == (price, {"7": Decimal("0.70")})
    assert list(credit.lines) == lines


def test_a_credit_names_the_units_that_it_takes_off_the_sale() -> None:
    order = build_order(mugs=2)
    order.lines.add(product_id="book", quantity=1)
    order.lines.add(product_id="mug", quantity=2)
    refunded = order.refunds.add(amount=euros(1))
    extend_credits(order, 1)
    mug = Line(product_id="mug", quantity=1)
    order.staff_refunds.add(refunded_lines=[mug], refund=euros(35), state="RETURN_STATE_REFUNDED")
    refunded.amount.CopyFrom(euros(36))
    extend_credits(order, 2)
    order.fulfilment_state = order_pb2.FULFILMENT_STATE_CANCELLED
    extend_credits(order, 3)
    book = Line(product_id="book", quantity=1)
    assert [list(each.lines) for each in order.credits] == [[], [mug], [book, mug]]


@settings(max_examples=scale_examples(30))
@given(st.sets(st.integers(1, 5103), max_size=8))
def test_refunds_in_any_steps_reverse_each_rate_exactly(steps: set[int]) -> None:
    order = build_order()
    refunded = order.refunds.add()
    for cents in [*sorted(steps), 5104]:
        refunded.amount.CopyFrom(as_message(Money("EUR", cents * 10**7)))
        extend_credits(order, 1)
        assert sum(from_message("total", c.total).nanos for c in order.credits) == cents * 10**7
    credited = sum_taxes(share for each in order.credits for share in each.tax_shares)
    assert credited == sum_taxes(list_tax_shares(order))


async def buy_invoiced(shop: JourneyScenario, *names: str) -> list[str]:
    await shop.name_shop()
    ids = [(await shop.buy(name, shipping_option="standard")).order_id for name in names]
    await passing(2)
    for id in ids:
        await shop.ask("order", "IssueInvoice", order_pb2.GetOrderRequest(order_id=id))
    return ids


async def list_numbers(shop: JourneyScenario, *ids: str) -> list[str]:
    return sorted([each.number for id in ids for each in (await shop.get_order(id)).credits])


@in_shop
async def test_credit_notes_follow_the_money_without_gaps(shop: JourneyScenario) -> None:
    ann, bob = await buy_invoiced(shop, "ann", "bob")
    direct = payment_pb2.RefundRequest(payment_id=ann, amount=euros(1), request_id="x")
    by_staff = order_pb2.RefundOrderRequest(order_id=bob, request_id="a", amount=euros(2))
    await asyncio.gather(
        shop.ask("payment", "Refund", direct), shop.ask("order", "RefundOrder", by_staff)
    )
    await asyncio.gather(shop.cancel(ann), shop.cancel(bob), shop.cancel(ann))
    await passing(5)
    assert await list_numbers(shop, ann, bob) == [f"CN-00000{n}" for n in (1, 2, 3, 4)]
    row = dict(zip(ORDER_COLUMNS, build_order_row(await shop.get_order(ann)), strict=True))
    assert row["credit_total"] == row["refunded"] == row["total"]
    assert row["credit_tax"] == row["tax"] != "0.00"


@in_shop
async def test_a_number_that_a_crash_left_uncopied_is_used_once(shop: JourneyScenario) -> None:
    ann, bob = await buy_invoiced(shop, "ann", "bob")
    await shop.cancel(ann)
    await passing(60)
    order = await shop.get_order(ann)
    order.ClearField("credits")  # also how release 0.3.0 stored it
    await shop.shop.store.strong("shop_order").put(ann, as_value(order, len(order.history)))
    assert await list_numbers(shop, ann) == [""]
    await shop.cancel(bob)
    assert [await list_numbers(shop, id) for id in (ann, bob)] == [["CN-000001"], ["CN-000002"]]


@in_shop
async def test_shipping_over_the_api_issues_the_invoice(shop: JourneyScenario) -> None:
    await buy_invoiced(shop)
    id = (await shop.buy("ann", shipping_option="standard")).order_id
    await passing(2)
    ship = order_pb2.ShipOrderRequest(order_id=id, tracking={"carrier": "DHL"})
    assert (await shop.ask("order", "ShipOrder", ship)).invoice_number == "INV-000001"


@pytest.mark.slow
async def test_pages_show_the_credit_note_and_the_payment_mode(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        sam = await Shopper(web).register("sam", "staff")
        for path in ("/staff", "/staff/orders", "/staff/setup"):
            assert "Payments are simulated" in (await sam.open(path)).text
        await sam.open("/staff/shop")
        await sam.submit("/staff/shop", name="Mugs", address="1 Quay")
        await sam.buy("mug")
        await sam.reload_until("Get the invoice")
        order_url = sam.url
        assert "Payments are simulated" in sam.page.text
        await sam.submit("/invoice")
        await sam.open(order_url)
        await sam.submit("/cancel")
        (link,) = [each for each in sam.page.find_links("/orders/") if "credit-notes" in each]
        text = (await sam.open(link)).text
        assert "Corrects INV-000001" in text
        assert "Items credited 1 × Mug" in text
        assert "Total credited $17.98" in text
        await sam.open(link.replace("CN-000001", "CN-000002"), 404)
        await (await Shopper(web).register("eve")).open(link, 404)
        assert "keep your name and address" in (await sam.open("/account/privacy")).text
