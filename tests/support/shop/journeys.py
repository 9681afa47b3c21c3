"""Customers who use promotions, split payments, reviews, cancellation and returns."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    common_pb2,
    config_pb2,
    currency_pb2,
    fraud_pb2,
    order_pb2,
    pricing_pb2,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.orders import is_cancelled, is_shipped
from dynamo_shop.domain.sample_rates import load_sample_rates
from dynamo_shop.services.checkout.purchase import order_id_of
from dynamo_shop.services.registry import SERVICES
from shop.bank import Bank
from shop.payment_stack import euros
from shop.scenario import STOCK, ShopScenario, purchase

CODE, CAP = "THIRD", 2
VERIFIED_UNITS, REVIEWED_UNITS, BLOCKED_UNITS = 4, 5, 6
"""The scenario's fraud rules score an order by its size alone."""
ADDRESS = common_pb2.Address(street_address="1 Rue Haute", city="Paris", country="France")


class JourneyScenario(ShopScenario):
    def __init__(self, seed: int, faults: float, **options: Any) -> None:
        self.bank = Bank()
        super().__init__(seed, faults, self.bank, **options)

    async def open(self, stock: int = STOCK) -> None:
        await super().open(stock)
        rules = fraud_pb2.FraudRules()
        for units, points in ((VERIFIED_UNITS, 55), (REVIEWED_UNITS, 75), (BLOCKED_UNITS, 95)):
            rule = rules.rules.add(rule_id=f"units-{units}", group="size", points=points)
            rule.conditions.add(feature="units", at_least=units)
        promotion = pricing_pb2.Promotion(
            promotion_id="third",
            name="A third off",
            code=CODE,
            kind=pricing_pb2.PROMOTION_KIND_PERCENTAGE,
            percent="33.3",
            max_redemptions=CAP,
        )
        tax = pricing_pb2.TaxTable(rates=[pricing_pb2.TaxRate(country="France", percent="19.6")])
        for call in (
            ("fraud", "PutRules", rules),
            ("pricing", "PutPromotion", promotion),
            ("pricing", "PutTaxTable", tax),
        ):
            assert not isinstance(answer := await self.ask(*call), PeerFailed), answer

    async def fill_cart(self, name: str, units: int, *cards: str, **fields: Any) -> Any:
        """Return the request that buys the cart. All cards but the last pay 5 euros."""
        add = cart_pb2.AddItemRequest(
            cart_id=name, product_id="mug", quantity=units, request_id="a"
        )
        await self.ask("cart", "AddItem", add)
        request = purchase(name, "")
        request.MergeFrom(checkout_pb2.PlaceOrderRequest(address=ADDRESS, **fields))
        for token in cards[:-1]:
            request.cards.add(card_token=token, amount=euros(5))
        request.cards.add(card_token=cards[-1] if cards else "good")
        return request

    async def buy(self, name: str, units: int = 1, *cards: str, **fields: Any) -> Any:
        request = await self.fill_cart(name, units, *cards, **fields)
        return await self.ask("checkout", "PlaceOrder", request, timeout=10)

    async def get_order(self, id: str) -> Any:
        return await self.ask("order", "GetOrder", order_pb2.GetOrderRequest(order_id=id))

    async def get_saga(self, id: str) -> Any:
        return await self.ask("checkout", "GetSaga", checkout_pb2.GetSagaRequest(order_id=id))

    async def cancel(self, id: str) -> Any:
        self.cancel_attempts.add(id)
        answer = await self.ask("order", "Cancel", order_pb2.CancelOrderRequest(order_id=id))
        if not isinstance(answer, PeerFailed):
            self.promised_cancellations.add(id)
        return answer

    async def name_shop(self) -> None:
        """Start the config service. A named shop has no sample rates, and customers pay in EUR."""
        self.shop.services["config"] = SERVICES["config"]
        await self.close_for(1)
        rate = currency_pb2.ExchangeRate(currency_code="USD", rate=str(load_sample_rates()["USD"]))
        currencies = currency_pb2.CurrencySettings(
            shop_currency_code="EUR", rates=[rate], max_rate_age_days=366
        )
        await self.ask("currency", "PutCurrencySettings", currencies)
        profile = config_pb2.ShopProfile(name="Mugs", address="1 Quay")
        await self.ask("config", "PutShopProfile", profile)

    async def close_for(self, seconds: float) -> None:
        """Let time pass with no process running, which is free to simulate."""
        self.front.kill()
        await passing(seconds)
        self.front = self.shop.start()
        await passing(15)

    async def restore(self, backup: Any, is_copy: bool = False) -> None:
        """Put the store back. The bank and the mailbox keep what they have."""
        self.front.kill()
        await passing(1)
        self.shop.store.restore(backup, is_copy)
        self.shop.flags.restore_id, self.shop.flags.store_heartbeat = "", 0
        self.front = self.shop.start()

    async def journey(self, name: str) -> None:
        rng, id = self.shop.rng, order_id_of(name, "buy")
        cards = rng.choices(("good", "asking", "declined"), (8, 2, 1), k=rng.choice((1, 1, 2, 3)))
        codes = [CODE] if rng.random() < 0.6 else []
        units = rng.choice((1, 2, 3, 3, VERIFIED_UNITS, REVIEWED_UNITS, BLOCKED_UNITS))
        request = await self.fill_cart(name, units, *cards, promotion_codes=codes)
        await asyncio.gather(*(self.place_order(name, request) for _ in range(rng.randint(1, 2))))
        if (id.encode(), b"") not in self.shop.store.strong("shop_order").items:
            return
        if rng.random() < 0.5:
            await passing(rng.choice((0, 0.2, 1, 2)) * rng.random())
            await asyncio.gather(self.cancel(id), self.cancel(id))
        if is_shipped(await self.watch(id)):
            lines = [common_pb2.Line(product_id="mug", quantity=1)]
            returns = rng.sample([("one", lines), ("rest", [])], rng.randint(0, 2))
            await asyncio.gather(*(self.give_back(id, *each) for each in returns))

    async def watch(self, id: str) -> Any:
        """Follow an order until it is shipped or cancelled, asserting that no event is missed."""
        seen: list[order_pb2.OrderEvent] = []
        for _ in range(100):
            watch = order_pb2.WatchOrderRequest(order_id=id, after_sequence=len(seen), wait_ms=8000)
            response = await self.ask("order", "WatchOrder", watch, timeout=10)
            seen += response.events
            assert seen == list(response.order.history)
            if is_shipped(response.order) or is_cancelled(response.order):
                return response.order
        raise AssertionError(f"{id} neither ships nor is cancelled")

    async def give_back(self, id: str, return_id: str, lines: list[common_pb2.Line]) -> Any:
        request = order_pb2.RequestReturnRequest(order_id=id, request_id=return_id, lines=lines)
        if isinstance(refused := await self.ask("order", "RequestReturn", request), PeerFailed):
            return refused
        complete = order_pb2.CompleteReturnRequest(order_id=id, return_id=return_id)
        if self.shop.faults and self.shop.rng.random() < 0.3:  # staff who do not retry
            once = self.front.stub("order", None).CompleteReturn(complete, timeout=2)
            return await asyncio.gather(once, return_exceptions=True)
        return await self.ask("order", "CompleteReturn", complete)

    async def count_redemptions(self) -> int:
        listed = await self.ask("pricing", "ListPromotions", pricing_pb2.ListPromotionsRequest())
        return int(listed.promotions[0].redemptions)


def in_shop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run a test in virtual time, with an open, fault-free shop as its first argument."""

    async def open_and_test(arguments: dict[str, Any]) -> None:
        scenario = JourneyScenario(1, faults=0.0)
        await scenario.open()
        await test(scenario, **arguments)

    def run(**arguments: Any) -> None:
        run_virtually(open_and_test(arguments))

    _, *parameters = inspect.signature(test).parameters.values()
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return run
