"""localstripe on loopback and in memory, with what it lacks: idempotency keys, disputes, faults.

Its own server is never started, because that listens on every address and writes to a fixed file.
"""

import asyncio
import hashlib
import hmac
import json
import time
import warnings
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from aiohttp import web

from dynamo_shop.domain.stripe_settings import StripeSettings, read_stripe_settings

with warnings.catch_warnings(action="ignore"):  # it registers handlers that are not coroutines
    from localstripe import resources, server

WEBHOOK_SECRET = "whsec_dummy"
GOOD, CHALLENGED, DECLINED = "4242424242424242", "4000002500003155", "4000000000000341"
REFUSED_ON_ENTRY = "4000000000000002"

Fault = Callable[[Callable[[], Awaitable[web.Response]]], Awaitable[web.Response]]
"""Gets the function that runs a request, and returns the response."""


def build_error(status: int, **error: str) -> web.Response:
    return web.json_response({"error": {"type": "api_error", **error}}, status=status)


def answer_with(status: int, **error: str) -> Fault:
    """Refuse the request without running it."""

    async def refuse(_: object) -> web.Response:
        return build_error(status, **error)

    return refuse


async def lose_response(run: Callable[[], Awaitable[web.Response]]) -> web.Response:
    await run()
    return web.Response(status=502, text="Bad gateway")


def sign(body: bytes, secret: str = WEBHOOK_SECRET, age_s: int = 0) -> dict[str, str]:
    at = int(time.time()) - age_s
    digest = hmac.new(secret.encode(), b"%d.%b" % (at, body), hashlib.sha256).hexdigest()
    return {"stripe-signature": f"t={at},v1={digest}", "content-type": "application/json"}


def build_event(kind: str, subject: Any) -> bytes:
    """Return an event with a snapshot of a localstripe object, or of a dict."""
    snapshot = subject if isinstance(subject, dict) else subject._export()
    return json.dumps({"object": "event", "type": kind, "data": {"object": snapshot}}).encode()


class StandIn:
    def __init__(self) -> None:
        self.url = ""
        self.faults: dict[str, Fault] = {}
        """By the last word of a POST's path. Each happens once."""
        self.responses: dict[str, tuple[int, bytes]] = {}
        """By idempotency key. Stripe may drop them after a day."""
        self.executed = Counter[str]()
        """The POSTs that were run, by the last word of their path."""
        self.is_silent = False
        """Whether requests get no response."""
        self.disputes: dict[str, dict[str, Any]] = {}
        self.requests: list[tuple[str, dict[str, str], str]] = []
        """The path, headers and body of each."""

    @property
    def environment(self) -> dict[str, str]:
        assert self.url.startswith("http://127.0.0.1:")
        return {
            "DYNAMO_STRIPE_URL": self.url,
            "DYNAMO_STRIPE_PUBLISHABLE_KEY": "pk_test_dummy",
            "DYNAMO_STRIPE_SECRET_KEY": "sk_test_dummy",
            "DYNAMO_STRIPE_WEBHOOK_SECRET": WEBHOOK_SECRET,
        }

    @property
    def settings(self) -> StripeSettings:
        settings = read_stripe_settings(self.environment)
        assert settings is not None
        return settings

    def list(self, kind: str) -> Any:
        """Return localstripe's objects of a kind, oldest first."""
        return [each for key, each in resources.store.items() if key.startswith(f"{kind}:")]

    @property
    def intent(self) -> Any:
        """The newest PaymentIntent."""
        return self.list("payment_intent")[-1]

    def tokenize(self, number: str = GOOD) -> str:
        """Do what Stripe.js does with a card."""
        card = {"number": number, "exp_month": 1, "exp_year": 2039, "cvc": "123"}
        return str(resources.Token(card=card).id)

    def authenticate(self, success: bool = True) -> None:
        """Do what the cardholder does in a challenge."""
        self.intent._api_authenticate(self.intent.id, self.intent.client_secret, success)

    def refund_in_dashboard(self, amount: int) -> Any:
        return resources.Refund(payment_intent=self.intent.id, amount=amount)

    def dispute(self, id: str, status: str, *moves: int, currency: str = "") -> bytes:
        """Open or change a dispute of the whole newest intent, and return its event.

        `moves` are its balance transactions; by default, those that are usual for the status.
        """
        whole = self.intent.amount
        usual = () if "warning" in status else (-whole, whole) if status == "won" else (-whole,)
        self.disputes[id] = {"object": "dispute", "id": id, "payment_intent": self.intent.id}
        self.disputes[id] |= {"amount": self.intent.amount, "currency": self.intent.currency}
        self.disputes[id]["status"] = status
        self.disputes[id]["balance_transactions"] = [
            {"amount": each, "currency": currency or self.intent.currency}
            for each in moves or usual
        ]
        return build_event("charge.dispute.updated", self.disputes[id])

    @web.middleware
    async def intercept(self, request: web.Request, handler: Any) -> web.StreamResponse:
        self.requests.append((request.path, dict(request.headers), await request.text()))
        action, key = request.path.rpartition("/")[2], request.headers.get("idempotency-key", "")
        if self.is_silent:
            await asyncio.Event().wait()
        if action == "disputes":
            intent = request.query["payment_intent"]
            own = [each for each in self.disputes.values() if each["payment_intent"] == intent]
            return web.json_response({"data": own[::-1], "has_more": False})
        if request.method != "POST":
            return await handler(request)
        if key in self.responses:
            status, body = self.responses[key]
            return web.Response(status=status, body=body, headers={"Idempotent-Replayed": "true"})
        response: web.Response

        async def run() -> web.Response:
            self.executed[action] += 1
            return self._remember(key, await handler(request))

        response = await (self.faults.pop(action)(run) if action in self.faults else run())
        return self._remember(key, response) if response.status == 500 else response

    def _remember(self, key: str, response: Any) -> web.Response:
        if key:
            self.responses[key] = response.status, response.body
        return response


@asynccontextmanager
async def running_stripe() -> AsyncIterator[StandIn]:
    """It sends no webhooks: a test delivers events itself, in the order that it wants."""
    stand_in = StandIn()
    app = web.Application(
        middlewares=[stand_in.intercept, server.error_middleware, server.auth_middleware]
    )
    app.on_response_prepare.append(server.add_cors_headers)
    for route in server.app.router.routes():
        app.router.add_route(route.method, route.resource.canonical, route.handler)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1, handler_cancellation=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(resources.Store, "dump_to_disk", lambda _: None)
        patch.setattr(resources, "schedule_webhook", lambda _: None)
        resources.store.clear()
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            stand_in.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
            yield stand_in
        finally:
            await runner.cleanup()
            await asyncio.sleep(0)
