"""Carrier adapters. A carrier takes bookings, and later reports each shipment's progress."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol
from urllib.parse import urlsplit

from dynamo_protos.shop import common_pb2, shipping_pb2
from dynamo_shop.domain.crypto.webhooks import sign_webhook, verify_webhook
from dynamo_shop.domain.errors import CannotServe, FailedPrecondition, InvalidArgument, PeerFailed
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.settings import CARRIER_PACE_S
from dynamo_shop.runtime.service import ServiceHost, WallClock
from dynamo_shop.store.timers import TIMERS, DurableTimers

SECRET_CHARS_MIN = 16
REPORTED_STATES = {
    "in_transit": shipping_pb2.SHIPMENT_STATE_IN_TRANSIT,
    "delivered": shipping_pb2.SHIPMENT_STATE_DELIVERED,
}


@dataclass(frozen=True)
class CarrierSettings:
    """Raises CannotServe if the settings contradict each other."""

    simulated: bool = False
    url: str | None = None
    """Where bookings are posted. Takes precedence over `simulated`."""
    secret: str = field(default="", repr=False)
    """Signs bookings and reports. Without it, every webhook is refused."""

    def __post_init__(self) -> None:
        if (self.url or self.secret) and len(self.secret) < SECRET_CHARS_MIN:
            raise CannotServe(
                f"set DYNAMO_CARRIER_SECRET to at least {SECRET_CHARS_MIN} random characters"
            )
        if self.url and not _is_http_url(self.url):
            raise CannotServe(f"--carrier-url {self.url!r} is invalid; use https://HOST/PATH")


class Carrier(Protocol):
    async def book(
        self, shipment: shipping_pb2.Shipment, address: common_pb2.Address, timeout_ms: float
    ) -> None:
        """Hand a shipment over. May be repeated. Raises ShopError or DynamoError."""


class HttpCarrier:
    """Posts each booking as a signed webhook whose id is the tracking id."""

    def __init__(self, url: str, secret: str, wall_ms: WallClock) -> None:
        import httpx

        self._url, self._secret, self._wall_ms = url, secret.encode(), wall_ms
        self._tls = httpx.create_ssl_context()

    async def book(
        self, shipment: shipping_pb2.Shipment, address: common_pb2.Address, timeout_ms: float
    ) -> None:
        import httpx

        booking = {"tracking_id": shipment.tracking_id, "option": shipment.option}
        lines = [to_json(line) for line in shipment.lines]
        body = json.dumps({**booking, "address": to_json(address), "lines": lines}).encode()
        headers = sign_webhook(self._secret, shipment.tracking_id, self._wall_ms(), body)
        headers["content-type"] = "application/json"
        try:
            async with (
                asyncio.timeout(timeout_ms / 1000),
                httpx.AsyncClient(verify=self._tls, timeout=None) as client,
                client.stream("POST", self._url, content=body, headers=headers) as response,
            ):
                problem = "" if response.is_success else f"HTTP {response.status_code}"
        except (httpx.HTTPError, TimeoutError) as error:
            problem = type(error).__name__
        if problem:
            message = f"the carrier did not accept {shipment.tracking_id}: {problem}"
            raise PeerFailed("UNAVAILABLE", "CARRIER_FAILED", message, unknown=True)


class SimulatedCarrier:
    """Schedules a shipment's two reports with a durable timer."""

    def __init__(self, host: ServiceHost) -> None:
        self._host = host
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "carrier", host.wall_ms)

    def compute_next_report_ms(self) -> int:
        return self._host.wall_ms() + int(self._host.flags.get(CARRIER_PACE_S) * 1000)

    async def book(
        self, shipment: shipping_pb2.Shipment, address: common_pb2.Address, timeout_ms: float
    ) -> None:
        await self.timers.set(shipment.tracking_id, self.compute_next_report_ms(), timeout_ms)


def build_carrier(settings: CarrierSettings, host: ServiceHost) -> Carrier | None:
    if settings.url:
        return HttpCarrier(settings.url, settings.secret, host.wall_ms)
    return SimulatedCarrier(host) if settings.simulated else None


def parse_webhook(
    webhook: shipping_pb2.CarrierWebhook, secret: str, now_ms: int
) -> shipping_pb2.ReportRequest:
    """Authenticate and parse a carrier's report."""
    if not verify_webhook(secret.encode(), webhook.headers, now_ms, webhook.body):
        raise FailedPrecondition(
            "BAD_SIGNATURE",
            "the signature is wrong or more than five minutes old; sign with the carrier secret",
        )
    with suppress(ValueError, RecursionError):
        match json.loads(webhook.body):
            case {"tracking_id": str(id), "state": str(state)} if state in REPORTED_STATES:
                return shipping_pb2.ReportRequest(tracking_id=id, state=REPORTED_STATES[state])
    raise InvalidArgument(
        "state", 'send a JSON object with a tracking_id, and the state "in_transit" or "delivered"'
    )


def _is_http_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
