"""What pricing, warehouses, sellers and reviews make of real orders, in virtual time."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from shop.journeys import JourneyScenario
from shop.payment_stack import euros
from shop.scenario import ORDER_PATH
from shop.store import Fault
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import (
    cart_pb2,
    catalog_pb2,
    inventory_pb2,
    order_pb2,
    payment_pb2,
    pricing_pb2,
    review_pb2,
    seller_pb2,
    warehouse_pb2,
)
from dynamo_protos.shop.common_pb2 import Line
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.services.order.records import LARGE_ORDER_BYTES

DAY_S = 24 * 3600


class Market(JourneyScenario):
    async def call(self, service: str, method: str, request: Any) -> Any:
        answer = await self.ask(service, method, request)
        assert not isinstance(answer, PeerFailed), answer
        return answer

    async def add_product(self, id: str, name: str = "Hat") -> None:
        """Stock a product that costs 10 euros."""
        product = catalog_pb2.Product(product_id=id, name=name, price=euros(10))
        await self.call("catalog", "PutProduct", catalog_pb2.PutProductRequest(product=product))
        await self.receive(id, 5)

    async def receive(self, id: str, units: int, warehouse_id: str = "") -> None:
        request = inventory_pb2.ReceiveRequest(
            product_id=id, quantity=units, warehouse_id=warehouse_id, request_id=f"r{warehouse_id}"
        )
        await self.call("inventory", "Receive", request)

    async def add_offer(self) -> str:
        """Let the seller `sam` offer hats for 10 euros, without commission."""
        await self.add_product("hat")
        sam = seller_pb2.Seller(seller_id="sam", name="Sam", commission_bp=0)
        await self.call("seller", "PutSeller", seller_pb2.PutSellerRequest(seller=sam))
        put = seller_pb2.PutOfferRequest(seller_id="sam", product_id="hat", price=euros(10))
        offer_id: str = (await self.call("seller", "PutOffer", put)).offer_id
        await self.receive(offer_id, 5)
        return offer_id

    async def order(self, units: dict[str, int], *cards: str) -> str:
        for id, count in units.items():
            add = cart_pb2.AddItemRequest(
                cart_id="ann", product_id=id, quantity=count, request_id=id
            )
            await self.call("cart", "AddItem", add)
        order_id: str = (await self.buy("ann", 1, *cards)).order_id
        await passing(2)
        return order_id

    async def report_dispute(self) -> None:
        """Call the payment service back, as the provider does."""
        for number, entry in enumerate(self.bank.entries, 1):
            if entry.request.kind == "dispute":
                id = entry.request.payment_id
                notice = payment_pb2.NotifyRequest(payment_id=id, kind="dispute", entry=number)
                await self.call("payment", "Notify", notice)

    async def get_payable(self) -> Any:
        await passing(3)
        request = seller_pb2.GetSellerLedgerRequest(seller_id="sam")
        ledger = await self.call("seller", "GetSellerLedger", request)
        return next(each.amount for each in ledger.balances if each.account == "payable")

    async def get_stock(self, id: str) -> Any:
        request = inventory_pb2.GetAvailabilityRequest(product_ids=[id])
        return (await self.call("inventory", "GetAvailability", request)).stocks[0]


def run(story: Callable[[Market], Awaitable[None]], *services: str) -> None:
    async def open_and_run() -> None:
        shop = Market(1, faults=0.0, services=(*ORDER_PATH, *services))
        await shop.open()
        await story(shop)

    run_virtually(open_and_run())


def one(product_id: str) -> list[Line]:
    return [Line(product_id=product_id, quantity=1)]


def test_returning_the_paid_unit_does_not_leave_the_other_one_free() -> None:
    async def story(shop: Market) -> None:
        await shop.add_product("hat")
        await shop.add_product("cap")
        two_for_one = pricing_pb2.Promotion(
            promotion_id="two-for-one",
            kind=pricing_pb2.PROMOTION_KIND_BUY_X_GET_Y,
            buy_quantity=1,
            free_quantity=1,
            product_ids=["hat", "cap"],
        )
        await shop.call("pricing", "PutPromotion", two_for_one)
        id = await shop.order({"hat": 1, "cap": 1})
        await shop.give_back(id, "hat", one("hat"))
        order = await shop.give_back(id, "cap", one("cap"))
        assert order.breakdown.discount == euros(10)
        half_with_tax = as_message(Money.of("EUR", "5.98"))
        assert [each.refund for each in order.returns] == [half_with_tax] * 2

    run(story)


def test_refunding_a_failed_return_by_hand_reverses_the_sale_once() -> None:
    async def story(shop: Market) -> None:
        offer_id = await shop.add_offer()
        id = await shop.order({offer_id: 2})
        shop.bank.declines_refunds = True
        (failed,) = (await shop.give_back(id, "one", one(offer_id))).returns
        assert failed.state == order_pb2.RETURN_STATE_REFUND_FAILED
        assert await shop.get_payable() == euros(10)
        shop.bank.declines_refunds = False
        refund = payment_pb2.RefundRequest(payment_id=id, amount=failed.refund, request_id="staff")
        await shop.call("payment", "Refund", refund)
        assert await shop.get_payable() == euros(10)

    run(story, "seller")


def test_each_return_of_a_large_order_reverses_its_sale(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "dynamo_shop.services.order.records.LARGE_ORDER_BYTES", LARGE_ORDER_BYTES // 1000
    )

    async def story(shop: Market) -> None:
        offer_id = await shop.add_offer()
        id = await shop.order({offer_id: 2})
        for return_id in ("first", "second"):
            await shop.give_back(id, return_id, one(offer_id))
        assert await shop.get_payable() == euros(0)

    run(story, "seller")


def test_buying_an_offer_verifies_a_review_of_its_product() -> None:
    async def story(shop: Market) -> None:
        await shop.add_product("cap")
        await shop.order({await shop.add_offer(): 1})
        for product_id, is_verified in (("hat", True), ("cap", False)):
            review = review_pb2.Review(product_id=product_id, user_id="ann", stars=5)
            put = await shop.call("review", "PutReview", review_pb2.PutReviewRequest(review=review))
            assert put.verified_purchase == is_verified

    run(story, "seller", "review")


@pytest.mark.slow
@pytest.mark.parametrize("waited_s", [0, 2 * DAY_S])
def test_cancelled_units_go_back_to_their_warehouses(waited_s: int) -> None:
    async def story(shop: Market) -> None:
        shop.shop.flags.apply({"warehouse.manual_picking": True})
        hat = catalog_pb2.Product(product_id="hat", name="Hat", price=euros(10))
        await shop.call("catalog", "PutProduct", catalog_pb2.PutProductRequest(product=hat))
        for id in ("east", "west"):
            put = warehouse_pb2.PutWarehouseRequest(warehouse={"warehouse_id": id, "name": id})
            await shop.call("warehouse", "PutWarehouse", put)
            await shop.receive("hat", 1, id)
        before = await shop.get_stock("hat")
        id = await shop.order({"hat": 2})
        await shop.close_for(waited_s)
        await shop.cancel(id)
        await passing(15)
        assert (await shop.get_stock("hat")).warehouses == before.warehouses

    run(story)


@pytest.mark.parametrize("cards", [("disputed",), ("disputed", "good")])
def test_chargeback_reverses_the_sellers_share(cards: tuple[str, ...]) -> None:
    async def story(shop: Market) -> None:
        id = await shop.order({await shop.add_offer(): 2}, *cards)
        assert await shop.get_payable() == euros(20)
        for _ in range(2):
            await shop.report_dispute()
        order = await shop.get_order(id)
        lost = euros(5) if len(cards) > 1 else order.total
        kept = 1 - from_message("", lost).amount / from_message("", order.total).amount
        assert await shop.get_payable() == as_message(Money.of("EUR", 20 * kept).rounded())
        events = [each.amount for each in order.history if each.kind == "order.charged_back"]
        assert events == [each.amount for each in order.chargebacks] == [lost]

    run(story, "seller")


def test_chargeback_is_booked_after_an_outage_of_the_orders() -> None:
    async def fail_orders(table: str, writes: bool) -> Fault | None:
        return Fault.REFUSED if table == "shop_order" else None

    async def story(shop: Market) -> None:
        await shop.order({await shop.add_offer(): 2}, "disputed")
        working, shop.shop.store.fault_hook = shop.shop.store.fault_hook, fail_orders
        await shop.report_dispute()
        shop.shop.store.fault_hook = working
        assert await shop.get_payable() == euros(20)
        await shop.close_for(120)
        assert await shop.get_payable() == euros(0)

    run(story, "seller")


@pytest.mark.parametrize("cards", [("disputed",), ("disputed", "good")])
def test_cancellation_does_not_refund_a_chargeback(cards: tuple[str, ...]) -> None:
    async def story(shop: Market) -> None:
        shop.shop.flags.apply({"warehouse.manual_picking": True})
        id = await shop.order({}, *cards)
        await shop.report_dispute()
        await shop.cancel(id)
        await passing(15)
        last, order = (await shop.get_saga(id)).steps[-1], await shop.get_order(id)
        assert (last.name, last.state) == ("repay", "done")
        assert list(order.refunds) == list(order.payments[1:])
        assert list(shop.bank.captured()) == [id]

    run(story)


@pytest.mark.parametrize("is_by_staff", [False, True])
def test_refunding_one_of_two_cards_at_the_provider_holds_the_order(is_by_staff: bool) -> None:
    """The first card paid 5 euros, so a goodwill refund by staff also uses it up."""

    async def story(shop: Market) -> None:
        shop.shop.flags.apply({"warehouse.manual_picking": True})
        id = await shop.order({}, "good", "other")
        if is_by_staff:
            goodwill = order_pb2.RefundOrderRequest(order_id=id, amount=euros(5), request_id="r")
            await shop.call("order", "RefundOrder", goodwill)
        else:
            stolen = payment_pb2.RefundRequest(payment_id=id, request_id="fraud")
            await shop.call("payment", "Refund", stolen)
        pack = warehouse_pb2.AdvanceJobRequest(job_id=id, state="JOB_STATE_PACKED")
        packed = await shop.ask("warehouse", "AdvanceJob", pack)
        assert getattr(packed, "reason", "") == ("" if is_by_staff else "ON_HOLD")

    run(story)
