"""The funnel: many visitors browse and search, and a few buy."""

import asyncio
import secrets
import time
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Any, NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.shop.buyers import PRODUCT, VALID_CARD, Purchase, Sales
from dynamo_bench.shop.gameday.client import NO_RESPONSE, HttpClient, Reply
from dynamo_protos.shop import checkout_pb2

PURCHASE_SHARE = 0.01
"""Of visits. A purchase makes three requests: cart, quote and checkout."""
SCARCE_SHARE = 0.2
"""Of purchases."""
THINK_S = 1.0
"""From the start of a purchase to its scheduled checkout."""
PATIENCE_S, PAUSE_S = 60.0, 0.1
CONCURRENCY = 8
"""Of the requests before and after the load."""
GUEST_REQUESTS = {
    "GET /api/products/{product}": 40,
    "GET /api/search?query={word}": 20,
    "GET /api/search/suggestions?prefix={word}": 10,
    "GET /api/products/{product}/reviews": 10,
    "GET /api/products/{product}/bought-together": 8,
    "GET /api/featured": 4,
}
CLICK = "POST /api/events"
MEMBER_REQUESTS = {"GET /api/recommendations": 5, CLICK: 3}
"""The weights of both tables add up to 100."""

_WEIGHTED = [
    line for line, weight in (GUEST_REQUESTS | MEMBER_REQUESTS).items() for _ in range(weight)
]
_CARD = {
    "number": VALID_CARD,
    "security_code": "123",
    "expiration_year": 2099,
    "expiration_month": 12,
}
_REFUSALS = (b'"reason":"BUSY"', b'"reason":"DEGRADED"')


class Outcome(StrEnum):
    SERVED = "served"
    DEGRADED = "degraded"
    """Served without an optional feature."""
    SHED = "shed"
    FAILED = "failed"


class Kind(StrEnum):
    BROWSE = "browse"
    CART = "cart"
    CHECKOUT = "checkout"


class Sample(NamedTuple):
    kind: Kind
    start_s: float
    """When the request was scheduled, on the monotonic clock."""
    end_s: float
    outcome: Outcome


@dataclass
class Account:
    user_id: str
    access_token: str
    refresh_token: str
    order: dict[str, Any]
    """The body of its checkout requests."""


class Visitors(Sales):
    def __init__(self, http: HttpClient, seed: int) -> None:
        super().__init__()
        self._http, self._rng = http, Random(seed)
        self._slots = asyncio.Semaphore(CONCURRENCY)
        self._free: asyncio.Queue[Account] = asyncio.Queue()
        self._products: list[str] = []
        self._words: list[str] = []
        self.accounts: dict[str, Account] = {}
        self.samples: list[Sample] = []

    async def prepare(self, accounts: int) -> None:
        """Read the catalog and create the accounts. Raises CannotMeasure."""
        products = (await self._insist("GET /api/featured"))["products"]
        self._products = [each["product_id"] for each in products if each["product_id"] != PRODUCT]
        self._words = [word.lower() for each in products for word in each["name"].split()]
        self._words = [word for word in self._words if word.isalpha()]
        await asyncio.gather(*map(self._sign_up, range(accounts)))
        await self._insist("GET /api/search")

    async def refresh_tokens(self) -> None:
        for account in self.accounts.values():
            body = {"refresh_token": account.refresh_token}
            tokens = await self._insist("POST /api/auth/refresh", body)
            account.access_token = tokens["access_token"]
            account.refresh_token = tokens["refresh_token"]

    async def visit(self, start_s: float) -> None:
        if self._rng.random() < PURCHASE_SHARE:
            await self.buy(start_s, self._rng.random() < SCARCE_SHARE)
        else:
            await self.browse(start_s)

    async def browse(self, start_s: float) -> Outcome:
        choose = self._rng.choice
        line, product, token, body = choose(_WEIGHTED), choose(self._products), "", None
        if line in MEMBER_REQUESTS:
            token = choose(list(self.accounts.values())).access_token
        if line == CLICK:
            click = {"event_id": secrets.token_hex(8), "kind": "product_view"}
            body = {"events": [{**click, "product_id": product}]}
        line = line.format(product=product, word=choose(self._words))
        outcome = _classify(await self._http.send(line, body, token))
        self._record(Kind.BROWSE, start_s, outcome)
        return outcome

    async def buy(self, start_s: float, is_scarce: bool) -> None:
        """A checkout fails if any request of its purchase needs a retry, and is late if any is."""
        product = PRODUCT if is_scarce else self._rng.choice(self._products)
        account, due_s = await self._free.get(), start_s + THINK_S
        item, token = f"/api/cart/items/{product}", account.access_token
        errors: list[Reply] = []
        try:
            await self._insist(f"PUT {item}", {"quantity": 1}, token, errors=errors)
            self._record(Kind.CART, start_s, Outcome.FAILED if errors else Outcome.SERVED)
            terms = {name: value for name, value in account.order.items() if name != "card_token"}
            await self._insist("POST /api/checkout/quote", terms, token, errors=errors)
            self._record(Kind.CART, start_s, Outcome.FAILED if errors else Outcome.SERVED)
            await asyncio.sleep(due_s - time.monotonic())
            request = checkout_pb2.PlaceOrderRequest(
                idempotency_key=secrets.token_hex(16), user_id=account.user_id
            )
            checkout = await self._check_out(request, errors)
        except CannotMeasure as error:
            self.unexpected_errors.append(str(error))
            self._record(Kind.CHECKOUT, due_s, Outcome.FAILED)
        else:
            self.purchases.append(Purchase(request, checkout))
            is_right = checkout.reason in ("", "OUT_OF_STOCK" if is_scarce else "") and not errors
            self._record(Kind.CHECKOUT, due_s, Outcome.SERVED if is_right else Outcome.FAILED)
            if checkout.reason:
                await self._insist(f"DELETE {item}", token=token)
        finally:
            self._free.put_nowait(account)

    async def is_idempotent(self, purchase: Purchase) -> bool:
        async with self._slots:
            return await self._check_out(purchase.request, []) == purchase.checkout

    async def _check_out(
        self, request: checkout_pb2.PlaceOrderRequest, errors: list[Reply]
    ) -> checkout_pb2.Checkout:
        """Return the final response, after passing any challenge."""
        account, until_s = self.accounts[request.user_id], time.monotonic() + PATIENCE_S
        body = dict(account.order)
        while time.monotonic() < until_s:
            found = await self._insist(
                "POST /api/checkout", body, account.access_token, request.idempotency_key, errors
            )
            if found["state"] == "requires_action":
                body |= {"challenge_id": found["challenge_id"], "challenge_answer": "yes"}
            elif found["state"] == "pending":
                await asyncio.sleep(PAUSE_S)
            else:
                state = checkout_pb2.CheckoutState.Value(f"CHECKOUT_STATE_{found['state'].upper()}")
                return checkout_pb2.Checkout(
                    order_id=found["order_id"], state=state, reason=found["reason"]
                )
        raise CannotMeasure(f"a purchase was still pending after {PATIENCE_S:g} s")

    async def _sign_up(self, number: int) -> None:
        login = {"email": f"visitor-{number}@example.com", "password": secrets.token_urlsafe()}
        async with self._slots:
            await self._insist("POST /api/auth/register", {**login, "name": f"Visitor {number}"})
            tokens = await self._insist("POST /api/auth/login", login)
            card = await self._insist("POST /api/me/card-tokens", _CARD, tokens["access_token"])
        address = {
            "street_address": f"{number + 1} Main Street",
            "city": "Portland",
            "state": "OR",
            "country": "US",
            "postal_code": "97201",
        }
        order = {"address": address, "currency_code": "USD", "card_token": card["card_token"]}
        account = Account(tokens["user_id"], tokens["access_token"], tokens["refresh_token"], order)
        self.accounts[account.user_id] = account
        self._free.put_nowait(account)

    async def _insist(
        self,
        line: str,
        body: object = None,
        token: str = "",
        key: str = "",
        errors: list[Reply] | None = None,
    ) -> Any:
        """Retry until the request succeeds, adding failures to `errors`. Raises CannotMeasure."""
        until_s = time.monotonic() + PATIENCE_S
        while (reply := await self._http.send(line, body, token, key)).status != 200:
            is_transient = reply.status in (NO_RESPONSE, 503, 504) or b"IN_PROGRESS" in reply.body
            if not is_transient or time.monotonic() > until_s:
                raise CannotMeasure(f"{line} failed: {reply.status} {reply.body.decode()}")
            if errors is not None:
                errors.append(reply)
            await asyncio.sleep(PAUSE_S)
        return reply.parse()

    def _record(self, kind: Kind, start_s: float, outcome: Outcome) -> None:
        self.samples.append(Sample(kind, start_s, time.monotonic(), outcome))


def _classify(reply: Reply) -> Outcome:
    if reply.status == 200:
        return Outcome.DEGRADED if b'"degraded":true' in reply.body else Outcome.SERVED
    return Outcome.SHED if any(text in reply.body for text in _REFUSALS) else Outcome.FAILED
