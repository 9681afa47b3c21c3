"""Promotions, caps, tax and demand pricing."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples
from shop.catalog import money
from shop.server import Shop, running_shop
from shop.store import Fault, MemoryStore

from dynamo_protos.shop import catalog_pb2, common_pb2, pricing_pb2, pricing_pb2_grpc
from dynamo_protos.shop.pricing_pb2 import Promotion, TaxRate, TaxTable
from dynamo_shop.domain.errors import LimitExceeded, PeerFailed
from dynamo_shop.domain.money import Money, from_message, share_of_units, total
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.pricing import basket, demand, history, promotions, redemptions, tax
from dynamo_shop.store import policies

PERCENTAGE, AMOUNT = pricing_pb2.PROMOTION_KIND_PERCENTAGE, pricing_pb2.PROMOTION_KIND_AMOUNT
FREE_SHIPPING = pricing_pb2.PROMOTION_KIND_FREE_SHIPPING
BUY_X_GET_Y = pricing_pb2.PROMOTION_KIND_BUY_X_GET_Y


def percent_off(id: str, percent: str = "10", **fields: Any) -> Promotion:
    return Promotion(promotion_id=id, kind=PERCENTAGE, percent=percent, **fields)


class Pricing:
    """Prices three mugs at 10 and a book at 20, with shipping at 5."""

    def __init__(self, shop: Shop) -> None:
        self.shop = shop
        self.stub: Any = pricing_pb2_grpc.PricingServiceStub(shop.channel)

    async def price(
        self, *codes: str, user_id: str = "ann", currency: str = "USD", **address: str
    ) -> Any:
        lines = [
            pricing_pb2.BasketLine(
                product_id=id, quantity=count, list_price=money(price, currency), categories=[kind]
            )
            for id, count, price, kind in (("mug", 3, "10", "Kitchen"), ("book", 1, "20", "books"))
        ]
        request = pricing_pb2.PriceBasketRequest(
            lines=lines,
            shipping_cost=money("5", currency),
            address=common_pb2.Address(**address),
            user_id=user_id,
            promotion_codes=codes,
        )
        return await call_peer(self.stub.PriceBasket, request, 30_000)

    async def redeem(self, order_id: str, user_id: str, method: str = "RedeemPromotions") -> str:
        request = pricing_pb2.RedemptionRequest(
            order_id=order_id, user_id=user_id, promotion_ids=["p"]
        )
        try:
            await call_peer(getattr(self.stub, method), request, 30_000)
        except PeerFailed as error:
            return error.reason
        return "OK"

    async def list_promotions(self) -> Any:
        return (await self.stub.ListPromotions(pricing_pb2.ListPromotionsRequest())).promotions


@pytest.fixture
async def pricing() -> AsyncIterator[Pricing]:
    async with running_shop(names=["pricing", "currency"]) as shop:
        yield Pricing(shop)


FIVE_OFF = Promotion(promotion_id="five", kind=AMOUNT, amount=money("5"), priority=1)


@pytest.mark.parametrize(
    ("offered", "expected"),
    [
        ([], "55"),
        ([percent_off("p")], "50"),
        ([percent_off("p", categories=["kitchen"])], "52"),
        ([percent_off("p", product_ids=["book"])], "53"),
        ([percent_off("p", min_subtotal=money("50"))], "50"),
        ([percent_off("p", min_subtotal=money("50.01"))], "55"),
        ([percent_off("p", countries=["DE"])], "50"),
        ([percent_off("p", countries=["France"])], "55"),
        ([percent_off("p", ends_ms=1), percent_off("q", starts_ms=2**60)], "55"),
        ([percent_off("p", code="UNUSED")], "55"),
        ([Promotion(promotion_id="p", kind=FREE_SHIPPING)], "50"),
        ([Promotion(promotion_id="p", kind=AMOUNT, amount=money("999"))], "5"),
        ([Promotion(promotion_id="p", kind=BUY_X_GET_Y, buy_quantity=1, free_quantity=1)], "35"),
        ([Promotion(promotion_id="p", kind=BUY_X_GET_Y, buy_quantity=4, free_quantity=1)], "55"),
        ([percent_off("p"), FIVE_OFF], "45"),
        ([percent_off("p", priority=2), FIVE_OFF], "45.50"),
        ([percent_off("p", "20", exclusive=True), FIVE_OFF], "45"),
        ([percent_off("p", "20", exclusive=True, priority=2), FIVE_OFF], "50"),
    ],
)
async def test_promotions(pricing: Pricing, offered: Sequence[Promotion], expected: str) -> None:
    for promotion in offered:
        await pricing.stub.PutPromotion(promotion)
    assert (await pricing.price(country="germany")).total == money(expected)


async def test_codes_are_applied_or_explained(pricing: Pricing) -> None:
    for promotion in (
        percent_off("a", code="Save10"),
        percent_off("b", code="OLD", ends_ms=1),
        percent_off("c", code="ALONE", exclusive=True),
        percent_off("d", code="TOYS", categories=["toys"]),
    ):
        await pricing.stub.PutPromotion(promotion)
    breakdown = await pricing.price(" save10 ", "old", "alone", "toys", "typo")
    assert breakdown.total == money("50")
    reasons = [each.reason for each in breakdown.rejected_codes]
    assert reasons == ["NOT_ACTIVE", "NOT_COMBINABLE", "CONDITIONS_NOT_MET", "UNKNOWN_CODE"]
    await pricing.stub.DeletePromotion(pricing_pb2.DeletePromotionRequest(promotion_id="a"))
    assert (await pricing.price("save10")).total == money("55")


async def test_amounts_are_converted_to_the_basket_currency(pricing: Pricing) -> None:
    await pricing.stub.PutPromotion(
        Promotion(promotion_id="p", kind=AMOUNT, amount=money("0.1", "EUR"))
    )
    breakdown = await pricing.price(currency="JPY")
    assert [line.discount for line in breakdown.lines] == [money("8", "JPY"), money("5", "JPY")]


async def test_caps_hold_under_races_between_processes(pricing: Pricing) -> None:
    await pricing.stub.PutPromotion(percent_off("p", code="GO", max_redemptions=7, max_per_user=2))
    async with running_shop(names=["pricing", "currency"], tables=pricing.shop.tables) as second:
        both = pricing, Pricing(second)
        orders = [(f"o{n}", f"u{n % 5}") for n in range(30)]
        results = await asyncio.gather(*(each.redeem(*order) for order in orders for each in both))
    assert set(results) == {"OK", "PROMOTION_EXHAUSTED"}
    assert results[::2] == results[1::2], "a repeat gets the same answer"
    winners = [user for (_, user), got in zip(orders, results[::2], strict=True) if got == "OK"]
    assert len(winners) == 7 == (await pricing.list_promotions())[0].redemptions
    assert max(map(winners.count, winners)) == 2
    assert (await pricing.price("go")).rejected_codes[0].reason == "PROMOTION_EXHAUSTED"


async def test_release_commutes_with_redeem(pricing: Pricing) -> None:
    await pricing.stub.PutPromotion(percent_off("p", max_redemptions=1, max_per_user=1))
    assert await pricing.redeem("late", "ann", "ReleasePromotions") == "OK"
    assert await pricing.redeem("late", "ann") == "PROMOTION_RELEASED"
    assert await pricing.redeem("first", "ann") == "OK"
    assert (await pricing.price()).total == money("55"), "a used-up promotion is not offered"
    for _ in range(2):
        assert await pricing.redeem("first", "ann", "ReleasePromotions") == "OK"
        assert await pricing.redeem("second", "ann") == "OK"
    assert await pricing.redeem("third", "bob") == "PROMOTION_EXHAUSTED"


async def test_tax_by_destination(pricing: Pricing) -> None:
    assert (await pricing.price(country="Atlantis")).total == money("55")
    rates = [
        TaxRate(country="DE", percent="19", included=True, taxes_shipping=True),
        TaxRate(country="DE", percent="7", included=True, category="Books"),
        TaxRate(country="US", state="CA", percent="7.25"),
        TaxRate(country="US", state="CA", postal_prefix="900", percent="9.5"),
    ]
    await pricing.stub.PutTaxTable(TaxTable(rates=rates))
    for address, amount, due in (
        ({"country": "Germany"}, "6.90", "55"),
        ({"country": "U.S.A.", "state": "ca", "postal_code": "95014"}, "3.62", "58.62"),
        ({"country": "United States", "state": "CA", "postal_code": "90012"}, "4.75", "59.75"),
        ({"country": "US", "state": "OR"}, "0", "55"),
        ({}, "0", "55"),
    ):
        breakdown = await pricing.price(**address)
        assert (breakdown.tax, breakdown.total) == (money(amount), money(due)), address
    with pytest.raises(PeerFailed) as caught:
        await pricing.price(country="Germny")
    assert caught.value.field == "address.country"
    for bad in (rates[0], TaxRate(country="DE", state="BY", percent="1"), TaxRate(country="FR")):
        with pytest.raises(PeerFailed) as caught:
            await call_peer(pricing.stub.PutTaxTable, TaxTable(rates=[*rates, bad]), 30_000)
        assert caught.value.code == "INVALID_ARGUMENT"
    assert list((await pricing.stub.GetTaxTable(pricing_pb2.GetTaxTableRequest())).rates) == rates


@settings(max_examples=scale_examples(60))
@given(
    st.sampled_from(["USD", "JPY", "KWD"]),
    st.lists(st.tuples(st.decimals(0, 500, places=3), st.integers(1, 7)), min_size=1, max_size=6),
    st.decimals(0, 100, places=2),
    st.booleans(),
)
def test_lines_and_refunds_add_up_exactly(
    currency: str, lines: list[tuple[Decimal, int]], percent: Decimal, included: bool
) -> None:
    items = [
        basket.BasketItem(f"p{at}", count, Money.of(currency, price).rounded())
        for at, (price, count) in enumerate(lines)
    ]
    items.append(basket.BasketItem("", 1, Money.of(currency, 9)))
    offered = [
        percent_off("a", str(percent)),
        Promotion(promotion_id="b", kind=BUY_X_GET_Y, buy_quantity=2, free_quantity=1),
        Promotion(promotion_id="c", kind=AMOUNT, amount=money("7", currency)),
    ]
    net, applied, _ = promotions.stack_promotions(
        [promotions.parse_promotion(each) for each in offered],
        items,
        basket.Delivery("FR", "standard", items[-1].amount),
    )
    rate = TaxRate(country="FR", percent="5.5", included=included, taxes_shipping=True)
    rates = tax.parse_tax_table(TaxTable(rates=[rate]))
    taxes = tax.compute_tax(rates, common_pb2.Address(country="FR"), items, net)
    breakdown = basket.build_breakdown(items, net, *taxes)
    refunds = [
        share_of_units(from_message("total", charge.total), charge.quantity, already, 1)
        for charge in (*breakdown.lines, breakdown.shipping)
        for already in range(charge.quantity)
    ]
    assert all(each == each.rounded() and each.nanos >= 0 for each in refunds)
    discount = total(currency, (amount for _, amount in applied))
    due = total(currency, (item.amount for item in items)) - discount
    if not included:
        due += Money.of(currency, due.amount * Decimal("0.055")).rounded()
    assert total(currency, refunds) == due == from_message("total", breakdown.total)


async def test_invalid_promotions_change_nothing(pricing: Pricing) -> None:
    good = await pricing.stub.PutPromotion(percent_off("good", code="TAKEN"))
    for field, bad in (
        ("promotion_id", percent_off("a b")),
        ("kind", Promotion(promotion_id="p")),
        *(("percent", percent_off("p", text)) for text in ("", "101", "-1", "NaN", "1e1", "5%")),
        ("amount", percent_off("p", amount=money("1"))),
        ("amount", Promotion(promotion_id="p", kind=AMOUNT, amount=money("-1"))),
        ("min_subtotal.currency_code", percent_off("p", min_subtotal=money("1", "XXX"))),
        ("free_quantity", Promotion(promotion_id="p", kind=BUY_X_GET_Y, buy_quantity=1)),
        ("code", percent_off("p", code="taken")),
        ("name", percent_off("p", name="x" * (promotions.NAME_CHARS_MAX + 1))),
        ("max_redemptions", percent_off("p", max_redemptions=promotions.REDEMPTIONS_MAX + 1)),
        ("ends_ms", percent_off("p", starts_ms=5, ends_ms=5)),
        ("countries", percent_off("p", countries=["Atlantis"])),
    ):
        with pytest.raises(PeerFailed) as caught:
            await call_peer(pricing.stub.PutPromotion, bad, 30_000)
        assert (caught.value.code, caught.value.field) == ("INVALID_ARGUMENT", field)
    assert list(await pricing.list_promotions()) == [good]
    with pytest.raises(PeerFailed) as caught:
        await pricing.price(*"x" * (promotions.CODES_MAX + 1))
    assert caught.value.field == "promotion_codes"


async def test_pricing_size_limits(pricing: Pricing) -> None:
    many = [percent_off("p")] * (promotions.PROMOTIONS_MAX + 1)
    with pytest.raises(LimitExceeded):
        promotions.parse_promotions(pricing_pb2.PromotionList(promotions=many))
    with pytest.raises(LimitExceeded):
        demand.parse_policies(pricing_pb2.DemandPolicyList(policies=[{}] * 1_001))
    huge = percent_off("p", categories=["x" * policies.POLICY_BYTES_MAX])
    lines = pricing_pb2.GetPricesRequest(lines=[{}] * (basket.LINES_MAX + 1))
    for method, request in ((pricing.stub.PutPromotion, huge), (pricing.stub.GetPrices, lines)):
        with pytest.raises(PeerFailed) as caught:
            await call_peer(method, request, 30_000)
        assert caught.value.code == "RESOURCE_EXHAUSTED"
    full = redemptions.RedemptionLedger((), (b"old",) * redemptions.TOMBSTONES_MAX)
    assert redemptions.release(full, b"new").released == (*full.released[1:], b"new")


async def test_history_and_sales_limits() -> None:
    store = MemoryStore()
    histories = history.PriceHistories(store.table(history.HISTORY.name))
    for price in range(history.CHANGES_MAX + 1):
        product = catalog_pb2.Product(product_id="mug", price=money(str(price)))
        for _ in range(2):
            await histories.record([product], {}, price)
    changes = (await histories.read("mug", 1_000)).changes
    assert [each.at_ms for each in changes] == list(range(history.CHANGES_MAX, 0, -1))
    sales = store.table(demand.SALES.name)
    now_ms = 10**12
    await sales.batch_put(
        [("mug", 1, None, f"{now_ms:015}/{n}") for n in range(demand.SALES_MAX + 1)]
    )
    assert await demand.count_sold(sales, "mug", now_ms) == demand.SALES_MAX
    assert await demand.count_sold(sales, "mug", now_ms + demand.WINDOW_MS + 1) == 0


async def test_policies_are_cached_and_survive_a_store_outage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fault: list[Fault] = []

    async def inject(table: str, writes: bool) -> Fault | None:
        return fault[0] if fault else None

    def build() -> Any:
        return policies.Policy(policies.PolicyTable(table), "t", TaxTable(), tax.parse_tax_table)

    table: Any = MemoryStore(inject).strong("policies")
    monkeypatch.setattr(policies, "MAX_AGE_S", 3_600)
    writer, cached = build(), build()
    monkeypatch.setattr(policies, "MAX_AGE_S", 0)
    expired = build()
    assert [await each.get(1_000) for each in (writer, cached, expired)] == [{}] * 3
    await writer.replace(TaxTable(rates=[TaxRate(country="FR", percent="20")]), 1_000)
    seen = [list(await each.get(1_000)) for each in (writer, cached, expired)]
    assert seen == [["FR"], [], ["FR"]]
    fault.append(Fault.REFUSED)
    assert list(await expired.get(1_000)) == ["FR"]
