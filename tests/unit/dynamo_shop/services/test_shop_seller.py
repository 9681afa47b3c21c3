"""Sellers, offers, the buy box and the payout ledger."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from decimal import Decimal
from random import Random
from typing import Any

import pytest
import pytest_asyncio
from shop.backoffice import BackOffice, back_office
from shop.store import Fault, MemoryStore
from timing.virtual_loop import passing, run_virtually

from dynamo_client import DynamoError
from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order, OrderChange
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.domain.money import NANOS, Money, as_message, from_message
from dynamo_shop.domain.products.offers import build_offer_id
from dynamo_shop.runtime.events import build_event
from dynamo_shop.services.seller import offers
from dynamo_shop.services.seller.accounts import SellerAccounts
from dynamo_shop.services.seller.bookkeeping import Share, book_order, book_payout, compute_share
from dynamo_shop.services.seller.journal import Journal
from dynamo_shop.services.seller.sales import PAUSE_S, SalesRecorder
from dynamo_shop.util.deadline import Deadline

ANN, BOB = build_offer_id("ann", "mug"), build_offer_id("bob", "mug")


def usd(amount: str) -> Any:
    return as_message(Money.of("USD", amount))


@pytest_asyncio.fixture
async def office() -> AsyncIterator[BackOffice]:
    async with back_office("catalog", "inventory", "order", "seller") as office:
        mug = {"product_id": "mug", "name": "Mug", "price": usd("10")}
        await office.call("catalog.PutProduct", product=mug)
        for id in ("ann", "bob"):
            await office.call("seller.PutSeller", seller={"seller_id": id, "name": id.title()})
        yield office


async def offer(office: BackOffice, seller_id: str, price: str, units: int = 0) -> None:
    key = {"seller_id": seller_id, "product_id": "mug"}
    await office.call("seller.PutOffer", **key, price=usd(price))
    if units:
        await office.call("seller.AdjustOfferStock", **key, difference=units, request_id=price)


def build_order(**fields: Any) -> Order:
    """Ann sells 3 at 9.99, Bob 1 at 20 and the shop 1 at 5; shipping is 5.03."""
    prices = ((ANN, 3, "9.99"), (BOB, 1, "20"), ("mug", 1, "5"))
    order = Order(
        order_id="o",
        user_id="u",
        payment_id="p",
        email="u@example.com",
        lines=[{"product_id": id, "quantity": n, "price": usd(each)} for id, n, each in prices],  # type: ignore[misc]
        shipping_cost=usd("5.03"),
        total=usd("60"),
        payment_state=order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
    )
    order.MergeFrom(Order(**fields))
    return order


async def deliver(recorder: SalesRecorder, order: Order) -> None:
    await recorder.on_event(build_event("order.paid", "o", OrderChange(order=order)))


async def read_balances(office: BackOffice, seller_id: str) -> dict[str, Decimal]:
    """Also check that the entries balance and add up to the balances."""
    ledger, sums = await office.call("seller.GetSellerLedger", seller_id=seller_id), Counter[str]()
    for entry in ledger.entries:
        postings = {each.account: from_message("", each.amount).nanos for each in entry.postings}
        assert sum(postings.values()) == 0
        sums.update(postings)
    balances = {each.account: from_message("", each.amount) for each in ledger.balances}
    assert {account: money.nanos for account, money in balances.items()} == dict(sums)
    return {account: money.amount for account, money in balances.items()}


async def test_buy_box_is_the_cheapest_offer_in_stock(office: BackOffice) -> None:
    async def rank() -> tuple[str, list[str]]:
        response = await office.call("seller.ListOffers", product_id="mug")
        return response.buy_box_id, [each.seller_name for each in response.offers]

    assert await rank() == ("mug", [])
    await offer(office, "ann", "8")
    await offer(office, "bob", "12", 5)
    assert await rank() == (BOB, ["Bob"]), "neither the shop nor Ann has stock"
    await office.call("inventory.Receive", product_id="mug", quantity=1, request_id="a")
    await offer(office, "bob", "10")
    assert await rank() == ("mug", ["Bob"]), "the shop wins a tie"
    await offer(office, "ann", "9", 1)
    assert await rank() == (ANN, ["Ann", "Bob"])
    await office.call("seller.DeleteOffer", seller_id="ann", product_id="mug")
    assert await rank() == ("mug", ["Bob"])
    assert await office.refuse("catalog.GetProduct", product_id=ANN) == "NOT_FOUND"


async def test_suspension_and_erasure_withdraw_offers(office: BackOffice) -> None:
    await offer(office, "ann", "8", 1)
    await offer(office, "bob", "8", 1)
    await office.call("seller.PutSeller", seller={"seller_id": "ann", "suspended": True})
    renamed = await office.call("seller.PutSeller", seller={"seller_id": "ann", "name": "A"})
    assert (renamed.suspended, renamed.commission_bp) == (True, 1500)
    again = {"seller_id": "ann", "product_id": "mug", "price": usd("8")}
    assert await office.refuse("seller.PutOffer", **again) == "SELLER_SUSPENDED"
    assert "Bob" in (await office.call("seller.ExportUserData", user_id="bob")).records[0].json
    await office.call("seller.EraseUserData", user_id="bob")
    assert "Bob" not in (await office.call("seller.ExportUserData", user_id="bob")).records[0].json
    batch = await office.call("catalog.BatchGetProducts", product_ids=[ANN, BOB])
    assert not batch.products
    assert "Bob" not in str(office.store.dump())


async def test_offer_is_not_sold_while_its_product_is_removed(office: BackOffice) -> None:
    await offer(office, "ann", "8", 1)
    mug = await office.call("catalog.GetProduct", product_id="mug")
    await office.call("catalog.DeleteProduct", product_id="mug")
    assert (await office.call("catalog.BatchGetProducts", product_ids=[ANN])).missing == [ANN]
    assert await office.refuse("catalog.GetProduct", product_id=ANN) == "NOT_FOUND"
    assert (await office.call("catalog.GetProduct", product_id=ANN, even_removed=True)).removed
    await office.call("catalog.PutProduct", product=mug)
    assert (await office.call("catalog.GetProduct", product_id=ANN)).price == usd("8")


async def test_offer_has_the_current_details_of_its_product(office: BackOffice) -> None:
    mug = {"product_id": "mug", "name": "Mug", "price": usd("10"), "categories": ["Books"]}
    banned = [{"market": "DE", "unavailable": True}]
    await office.call("catalog.PutProduct", product=mug | {"listings": banned})
    await offer(office, "ann", "8", 1)
    edits = {"name": "Cup", "categories": ["Kitchen"], "weight_grams": 300}
    await office.call("catalog.PutProduct", product=mug | edits)
    listed = (await office.call("catalog.ListProducts")).products
    for found in (
        await office.call("catalog.GetProduct", product_id=ANN, market="DE"),
        next(each for each in listed if each.product_id == ANN),
    ):
        assert (found.name, found.categories) == ("Cup (marketplace)", ["Kitchen"])
        assert (found.weight_grams, found.price) == (300, usd("8"))


async def test_only_a_withdrawn_offer_loses_its_units(office: BackOffice) -> None:
    key = {"seller_id": "ann", "product_id": "mug"}
    await offer(office, "ann", "8", 3)
    assert (await office.call("seller.PutOffer", **key, price=usd("7"))).available == 3
    await office.call("seller.DeleteOffer", **key)
    returned = {"product_id": ANN, "quantity": 2, "warehouse_id": "berlin", "request_id": "r"}
    await office.call("inventory.Receive", **returned)
    assert (await office.call("seller.PutOffer", **key, price=usd("7"))).available == 0


async def test_invalid_offers_are_rejected(office: BackOffice) -> None:
    async def refuse(product_id: str, price: Any) -> str:
        fields = {"seller_id": "bob", "product_id": product_id, "price": price}
        return await office.refuse("seller.PutOffer", **fields)

    await offer(office, "ann", "8")
    for price in (usd("0"), usd("-1"), usd("1.001"), as_message(Money.of("EUR", 5))):
        assert await refuse("mug", price) == "price"
    assert await refuse(ANN, usd("5")) == "product_id"
    assert await refuse("unknown", usd("5")) == "NOT_FOUND"
    assert not (await office.call("seller.ListSellerOffers", seller_id="bob")).offers
    impostor = {"seller_id": "ann:x", "name": "Ann"}
    assert await office.refuse("seller.PutSeller", seller=impostor) == "seller.seller_id"


async def test_sellers_per_product_limit(
    office: BackOffice, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(offers, "SELLERS_PER_PRODUCT_MAX", 1)
    for price in ("8", "7"):
        await offer(office, "ann", price)
    fields = {"seller_id": "bob", "product_id": "mug", "price": usd("5")}
    assert await office.refuse("seller.PutOffer", **fields) == "FULL"


async def test_ledger_follows_sale_return_payout_and_refund(office: BackOffice) -> None:
    recorder, paid = office.servicers["seller"].sales, build_order()
    await deliver(recorder, build_order(payment_state=order_pb2.ORDER_PAYMENT_STATE_VOIDED))
    assert await read_balances(office, "ann") == {}
    back = {
        "lines": [{"product_id": ANN, "quantity": 1}],
        "state": order_pb2.RETURN_STATE_REFUNDED,
        "refund": usd("9.99"),
    }
    returned = build_order(returns=[back], refunds=[{"amount": usd("9.99")}])
    for order in (returned, paid, returned):
        await deliver(recorder, order)
    expected = {"customers": Decimal("-19.98"), "commission": 3, "payable": Decimal("16.98")}
    assert await read_balances(office, "ann") == expected
    assert await read_balances(office, "bob") == {"customers": -20, "commission": 3, "payable": 17}

    pay = {"seller_id": "ann", "currency_code": "USD"}
    calls = [office.call("seller.CreatePayout", **pay, payout_id="a") for _ in range(3)]
    first, *repeats = await asyncio.gather(*calls)
    assert repeats == [first, first]
    assert await office.refuse("seller.CreatePayout", **pay, payout_id="b") == "NOTHING_PAYABLE"
    await office.call("seller.PutSeller", seller={"seller_id": "ann", "commission_bp": 0})
    await deliver(recorder, build_order(payment_state=order_pb2.ORDER_PAYMENT_STATE_REFUNDED))
    owed = {"payable": Decimal("-16.98"), "paid_out": Decimal("16.98")}
    assert await read_balances(office, "ann") == {"customers": 0, "commission": 0, **owed}
    payouts = await office.call("seller.GetSellerLedger", seller_id="ann", only_payouts=True)
    assert list(payouts.entries) == [first]
    page = await office.call("seller.GetSellerLedger", seller_id="ann", limit=3)
    rest = await office.call(
        "seller.GetSellerLedger", seller_id="ann", page_token=page.next_page_token
    )
    assert [entry.sequence for entry in (*page.entries, *rest.entries)] == [4, 3, 2, 1]


def test_share_is_after_discounts_without_tax_and_bears_its_part_of_a_refund() -> None:
    charges = [{"total": usd("24"), "tax": usd("4")}, {"total": usd("20")}, {"total": usd("5")}]
    order = build_order(breakdown={"lines": charges}, refunds=[{"amount": usd("15")}])
    assert compute_share(order, "ann") == Share(Money.of("USD", 20), Money.of("USD", 5))


async def test_failing_seller_holds_up_no_other_and_catches_up(office: BackOffice) -> None:
    await offer(office, "ann", "8", 1)
    await offer(office, "bob", "9", 1)
    sellers = office.store.strong("shop_seller")
    healthy = (await sellers.get("ann")).value
    await sellers.put("ann", "damaged")
    assert (await office.call("seller.ListOffers", product_id="mug")).buy_box_id == BOB
    await office.call("order.ConfirmOrder", order=build_order())
    captured = order_pb2.ORDER_PAYMENT_STATE_CAPTURED
    order = await office.call("order.Advance", order_id="o", payment_state=captured)
    await deliver(office.servicers["seller"].sales, order)
    assert (await read_balances(office, "bob"))["payable"] == 17
    await sellers.put("ann", healthy)
    assert await read_balances(office, "ann") == {}
    office.now_ms += PAUSE_S * 1000
    successor = SalesRecorder(office.host, SellerAccounts(sellers))  # type: ignore[arg-type]
    await successor.timers.fire_due(successor.on_timer)
    assert (await read_balances(office, "ann"))["customers"] == Decimal("-29.97")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(15))
def test_journal_books_once_under_races_and_faults(seed: int) -> None:
    rng = Random(seed)

    async def inject(table: str, writes: bool) -> Fault | None:
        await passing(rng.expovariate(100))
        return rng.choice(list(Fault)) if rng.random() < 0.03 else None

    store = MemoryStore(inject)

    def open_journal() -> Journal:
        return Journal(store.strong("ledger"), "ann", lambda: 0, Deadline(10**7))  # type: ignore[arg-type]

    async def book(id: str, is_payout: bool, decide: Any) -> None:
        await passing(rng.random())
        while True:
            with suppress(DynamoError):
                with suppress(FailedPrecondition):
                    await open_journal().book(id, is_payout, decide)
                return

    def sell(id: str, reversed: int) -> Any:
        share = Share(Money.of("USD", 10), Money.of("USD", reversed))
        return book(id, False, lambda last, _: book_order(id, share, 1000, last))

    def decide_payout(last: Any, balances: Any) -> Any:
        payable = Money("USD", balances.get("USD", {}).get("payable", 0))
        return None if last else book_payout("p", payable)

    async def run() -> None:
        sales = [sell(id, reversed) for id in "abc" for reversed in (0, 0, 2, 4, 4)]
        await asyncio.gather(*sales, *(book("p", True, decide_payout) for _ in range(3)))
        store.fault_hook = lambda table, writes: passing(0)
        entries, _ = await open_journal().read_page(100, "", only_payouts=False)
        balances = entries[0].balances["USD"]
        assert (balances["customers"], balances["commission"]) == (-18 * NANOS, 18 * NANOS // 10)
        assert sum(balances.values()) == 0
        kinds = Counter(entry.booking.kind for entry in entries)
        assert (kinds["SALE"], kinds["PAYOUT"] <= 1) == (3, True)

    run_virtually(run())


async def test_won_dispute_credits_the_seller_again() -> None:
    journal = Journal(MemoryStore().strong("ledger"), "bob", lambda: 0, Deadline(60_000))
    whole = [{"payment_id": "p", "amount": usd("60")}]
    lost, won = build_order(chargebacks=whole), build_order(reinstated=whole)
    lost_again = build_order(chargebacks=whole, reinstated=whole)
    for order, payable in ((lost, 0), (won, 20), (lost, 20), (won, 20), (lost_again, 0), (won, 0)):
        share = compute_share(order, "bob")
        assert share is not None
        entry = await journal.book("o", False, lambda last, _, s=share: book_order("o", s, 0, last))
        assert entry is not None
        assert entry.balances["USD"]["payable"] == payable * NANOS
