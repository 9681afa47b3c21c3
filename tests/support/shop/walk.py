"""A stocked shop, and the steps that put it into the state that a request needs."""

import asyncio
import re
from dataclasses import dataclass, field
from email.message import Message
from itertools import count
from typing import Any

from timing.virtual_loop import passing

from dynamo_shop.tools.simulated.provider.logic import NO_REFUND
from shop.budget import stock_shirts
from shop.catalog import money
from shop.gateway import CARD, PASSWORD, RECIPIENT
from shop.pages import Shopper, draw_png
from shop.regions import EPOCH_MS, RegionalShop

SHIRT, EMAIL = "tee0-0", "sam@example.com"
LINES = [{"product_id": SHIRT, "quantity": 1}]
DOLLAR = {"currency_code": "USD", "amount": "1"}
EXPERIMENT = {"variants": [{"name": "a", "weight": 1}, {"name": "b", "weight": 1}], "running": True}
FORECAST = {"forecasts": [{"product_id": SHIRT, "daily_units": [1000]}]}
SUSPICIOUS_UNITS = 7
WORK_S = 8
"""How long the background tasks get to follow a change."""

Values = dict[str, Any]


@dataclass
class Walk:
    """Each step returns the values that it adds to a request."""

    shop: RegionalShop
    mails: list[Message]
    sam: Shopper
    """A customer with many orders, who is also staff and a seller."""
    caller: Shopper
    """Who sends the next request."""
    _numbers: Any = field(default_factory=count)

    def name(self) -> str:
        return f"new{next(self._numbers)}"

    async def build_headers(self, caller: Shopper) -> dict[str, str]:
        token = dict((await caller.open("/legal/terms")).tags)["body"].get("data-csrf", "")
        return {"x-csrf-token": token, "idempotency-key": self.name()}

    async def api(self, method: str, path: str, **body: Any) -> Any:
        headers = await self.build_headers(self.caller)
        response = await self.caller.client.request(
            method, f"/api{path}", json=body or None, headers=headers
        )
        assert response.status_code == 200, f"{path}: {response.text}"
        return response.json()

    async def fill(self, scale: int) -> Values:
        """Even the small shop has a full page of every list."""
        shop, user_id, variants = self.shop, self.sam.user_id, 2 * scale
        await shop.call(
            "config.PutShopProfile", name="Shop", address="Paris", legal_pages={"terms": "Terms"}
        )
        await stock_shirts(shop, groups=25, variants=variants, categories=2 * scale)
        for number in range(32 * scale):
            review = {"product_id": f"tee0-{number % variants}", "user_id": f"u{number}"}
            await shop.call("review.PutReview", review=review | {"stars": 3})
            if number % 5 == 4:
                await shop.call("review.ModerateReview", **review, hidden=True)
            await passing(0.002)
        for number in range(26 * scale):
            order = {"order_id": f"o{number}", "payment_id": f"o{number}", "user_id": user_id}
            order |= {"lines": [LINES[0] | {"price": money("5")}], "total": money("5")}
            order |= {"placed_ms": EPOCH_MS - number * 3_600_000, "shipping_cost": money("0")}
            await shop.call("order.ConfirmOrder", order=order)
        await passing(70 - asyncio.get_running_loop().time())  # both shops get the same clock
        await shop.call("user.PutAddress", user_id=user_id, address_id="home", address=RECIPIENT)
        card = await self.card()
        await self.api("PATCH", "/me", default_card_token=card["card_token"])
        await self.api("PUT", "/admin/fraud/rules", **(await self.fraud_rules()))
        await self.api("PUT", "/admin/warehouses/north", name="North")
        await self.api("PUT", "/admin/experiments/e", **EXPERIMENT)
        await self.api("PUT", "/admin/forecasts", **FORECAST)
        await self.api("PUT", "/seller", name="Sam")
        offer = {"kind": "PROMOTION_KIND_PERCENTAGE", "percent": "5", "categories": ["Line 1"]}
        await shop.call("pricing.PutPromotion", promotion_id="p", code="P", **offer)
        chunk = await shop.call("media.PutChunk", data=draw_png(8))
        media = await shop.call("media.PutMedia", chunk_ids=[chunk.chunk_id])
        order = await self.paid()
        await passing(70)
        ids = {"user_id": user_id, "seller_id": user_id, "media_id": media.media_id}
        return card | order | ids

    async def visitor(self) -> Values:
        self.caller = Shopper(self.shop)
        return {}

    async def second_browser(self) -> Values:
        await self.visitor()
        return dict(await self.api("POST", "/auth/session", email=EMAIL, password=PASSWORD))

    async def tokens(self) -> Values:
        await self.visitor()
        return dict(await self.api("POST", "/auth/login", email=EMAIL, password=PASSWORD))

    async def new_email(self) -> Values:
        return dict.fromkeys(("email", "new_email"), f"{self.name()}@example.com")

    async def other_user(self) -> Values:
        name = self.name()
        user = await Shopper(self.shop).register(name)
        return {"user_id": user.user_id, "email": f"{name}@example.com"}

    async def newcomer(self) -> Values:
        """Continue as a customer whose account the request may change or erase."""
        self.caller = await Shopper(self.shop).register(self.name())
        return {}

    async def confirmation_link(self) -> Values:
        await self.newcomer()
        await self.api(
            "POST", "/me/email", new_email=(await self.new_email())["email"], password=PASSWORD
        )
        return self._read_link()

    async def reset_link(self) -> Values:
        email = (await self.other_user())["email"]
        await self.visitor()
        await passing(WORK_S)
        await self.api("POST", "/auth/forgot-password", email=email)
        await passing(WORK_S)
        return self._read_link()

    def _read_link(self) -> Values:
        text: Any = self.mails[-1].get_payload(decode=True)
        return {"token": re.findall(r"token=(\S+)", text.decode())[0]}

    async def card(self, last_four: str = "") -> Values:
        number = f"400000000000{last_four}" if last_four else CARD["number"]
        card = await self.api("POST", "/me/cards", **CARD | {"number": number})
        return dict.fromkeys(("card_token", "default_card_token", "card"), card["card_token"])

    async def spare_card(self) -> Values:
        return await self.card("0077")

    async def spare_address(self) -> Values:
        await self.api("PUT", f"/me/addresses/{(id := self.name())}", address=RECIPIENT)
        return {"address_id": id}

    async def cart(self, quantity: int = 1) -> Values:
        await self.api("PUT", f"/cart/items/{SHIRT}", quantity=quantity)
        return {}

    async def wish(self) -> Values:
        await self.api("PUT", f"/wishlist/items/{SHIRT}")
        return dict(await self.api("POST", "/wishlist/share"))

    async def product(self) -> Values:
        await self.shop.stock(id := self.name())
        return {"product_id": id}

    async def offer(self) -> Values:
        product = await self.product()
        await self.api("PUT", f"/seller/offers/{product['product_id']}", price=DOLLAR)
        return product

    async def earnings(self) -> Values:
        """Sell one unit of an offer."""
        id = (await self.offer())["product_id"]
        offer = await self.api("POST", f"/seller/offers/{id}/adjustments", difference=1)
        order = await self.api("POST", "/checkout/one-click", product_id=offer["offer_id"])
        await passing(WORK_S)
        await self.api("POST", f"/admin/orders/{order['order_id']}/ship", carrier="DHL")
        await passing(WORK_S)
        return {}

    async def promotion(self) -> Values:
        id = self.name()
        await self.api("PUT", f"/admin/promotions/{id}", code=id, kind="percentage", percent="5")
        return {"promotion_id": id}

    async def fraud_rules(self) -> Values:
        """Let Sam buy often, but hold a large order for review."""
        condition = {"feature": "units", "at_least": SUSPICIOUS_UNITS}
        return {"rules": [{"rule_id": "large", "points": 70, "conditions": [condition]}]}

    async def paid(self, quantity: int = 1, last_four: str = "") -> Values:
        await self.cart(quantity)
        token = (await self.card(last_four))["card_token"]
        order = await self.api("POST", "/checkout", address=RECIPIENT, card_token=token)
        await passing(WORK_S)
        await self.cart()
        return dict.fromkeys(("order_id", "job_id"), order["order_id"])

    async def suspicious(self) -> Values:
        return await self.paid(SUSPICIOUS_UNITS)

    async def shipped(self, last_four: str = "") -> Values:
        order = await self.paid(last_four=last_four)
        shipped = await self.api("POST", f"/admin/orders/{order['order_id']}/ship", carrier="DHL")
        await passing(WORK_S)
        return order | {"tracking_id": shipped["tracking_id"]}

    async def delivered(self) -> Values:
        order = await self.shipped()
        await self.api(
            "POST", f"/admin/shipments/{order['tracking_id']}/reports", state="delivered"
        )
        await passing(WORK_S)
        return order

    async def invoiced(self) -> Values:
        """With a credit note."""
        order = await self.shipped()
        await self.api("POST", f"/orders/{order['order_id']}/invoice")
        await self.api("POST", f"/admin/orders/{order['order_id']}/refunds", amount=DOLLAR)
        await passing(WORK_S)
        stored = await self.shop.call("order.GetOrder", order_id=order["order_id"])
        return order | {"number": stored.credits[0].number}

    async def returned(self, last_four: str = "") -> Values:
        order = await self.shipped(last_four)
        await self.api("POST", f"/orders/{order['order_id']}/returns", lines=LINES)
        stored = await self.shop.call("order.GetOrder", order_id=order["order_id"])
        return order | {"return_id": stored.returns[0].return_id}

    async def owed(self) -> Values:
        """A return whose refund the bank has declined."""
        order = await self.returned(NO_REFUND)
        path = "/admin/orders/{order_id}/returns/{return_id}/complete".format_map(order)
        await self.api("POST", path)
        return order
