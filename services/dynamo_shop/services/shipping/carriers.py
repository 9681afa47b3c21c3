"""Carrier adapters. A carrier takes bookings and cancellations, and reports shipments' progress."""

import asyncio
import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import NamedTuple, Protocol
from urllib.parse import urlsplit

from dynamo_protos.shop import common_pb2, shipping_pb2
from dynamo_shop.domain.crypto.outgoing_tls import allow_plain_authorities
from dynamo_shop.domain.crypto.webhooks import sign_webhook, verify_webhook
from dynamo_shop.domain.errors import CannotServe, FailedPrecondition, InvalidArgument, PeerFailed
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.settings import CARRIER_PACE_S, DEMO_FULFILMENT
from dynamo_shop.runtime.service import ServiceHost, WallClock
from dynamo_shop.store.timers import TIMERS, DurableTimers

SECRET_CHARS_MIN = 16
REPORTED_STATES = {
    "in_transit": shipping_pb2.SHIPMENT_STATE_IN_TRANSIT,
    "delivered": shipping_pb2.SHIPMENT_STATE_DELIVERED,
}

_NAME = re.compile("[a-z][a-z0-9_]{0,31}")


class CarrierAccount(NamedTuple):
    url: str | None
    """Where bookings and cancellations are posted."""
    secret: str
    """Signs messages in both directions. Without it, every webhook is refused."""


@dataclass(frozen=True)
class CarrierSettings:
    """The default carrier and the named ones. Raises CannotServe if one is misconfigured."""

    simulated: bool = False
    url: str | None = None
    """Takes precedence over `simulated`."""
    secret: str = field(default="", repr=False)
    named: Mapping[str, CarrierAccount] = field(default_factory=dict, repr=False)

    def __post_init__(self) -> None:
        for name, (url, secret) in self.accounts.items():
            if (url or secret) and len(secret) < SECRET_CHARS_MIN:
                variable = _name_secret_variable(name)
                raise CannotServe(
                    f"set {variable} to at least {SECRET_CHARS_MIN} random characters"
                )
            if (url or name) and not _is_http_url(url or ""):
                option = "--carrier" if name else "--carrier-url"
                raise CannotServe(f"the URL {url!r} of {option} is invalid; use https://HOST/PATH")
        secrets = [account.secret for account in self.accounts.values()]
        if len(set(secrets)) < len(secrets):
            raise CannotServe("two carriers have the same secret; give each its own")

    @property
    def accounts(self) -> dict[str, CarrierAccount]:
        """By name; the default carrier's is empty."""
        return {"": CarrierAccount(self.url, self.secret), **self.named}


def read_carrier_settings(
    simulated: bool, url: str | None, named: Iterable[str], environment: Mapping[str, str]
) -> CarrierSettings:
    """Combine `NAME=URL` options with the secrets in the environment. Raises CannotServe."""
    accounts = {}
    for option in named:
        name, _, address = option.partition("=")
        if not _NAME.fullmatch(name) or name in accounts:
            remedy = "use NAME=URL, with a unique name of lower-case letters, digits and _"
            raise CannotServe(f"--carrier {option!r} is invalid; {remedy}")
        accounts[name] = CarrierAccount(address, environment.get(_name_secret_variable(name), ""))
    return CarrierSettings(simulated, url, environment.get(_name_secret_variable(""), ""), accounts)


def _name_secret_variable(carrier: str) -> str:
    return f"DYNAMO_CARRIER_SECRET_{carrier.upper()}" if carrier else "DYNAMO_CARRIER_SECRET"


class Carrier(Protocol):
    """Calls may be repeated, and a delayed booking may follow its cancellation.

    Both methods raise ShopError or DynamoError.
    """

    async def book(
        self, shipment: shipping_pb2.Shipment, address: common_pb2.Address, timeout_ms: float
    ) -> None:
        """Hand a shipment over."""

    async def cancel(self, tracking_id: str, timeout_ms: float) -> bool:
        """Withdraw a booking; return False if the parcel has left."""


class HttpCarrier:
    """Posts signed webhooks. A repeated message has the same id."""

    def __init__(self, url: str, secret: str, wall_ms: WallClock) -> None:
        import httpx

        self._url, self._secret, self._wall_ms = url, secret.encode(), wall_ms
        self._tls = allow_plain_authorities(httpx.create_ssl_context())

    async def book(
        self, shipment: shipping_pb2.Shipment, address: common_pb2.Address, timeout_ms: float
    ) -> None:
        booking = {
            "type": "booking",
            "tracking_id": shipment.tracking_id,
            "option": shipment.option,
            "address": to_json(address),
            "lines": [to_json(line) for line in shipment.lines],
        }
        await self._post(shipment.tracking_id, booking, timeout_ms)

    async def cancel(self, tracking_id: str, timeout_ms: float) -> bool:
        message = {"type": "cancellation", "tracking_id": tracking_id}
        id, too_late = f"{tracking_id}-cancellation", HTTPStatus.CONFLICT
        return await self._post(id, message, timeout_ms, too_late) != too_late

    async def _post(
        self, id: str, message: Mapping[str, object], timeout_ms: float, refusal: int = 0
    ) -> int:
        """Return the status if it is 2xx or `refusal`; otherwise raise PeerFailed."""
        import httpx

        body = json.dumps(message).encode()
        headers = sign_webhook(self._secret, id, self._wall_ms(), body)
        headers["content-type"] = "application/json"
        try:
            async with (
                asyncio.timeout(timeout_ms / 1000),
                httpx.AsyncClient(verify=self._tls, timeout=None) as client,
                client.stream("POST", self._url, content=body, headers=headers) as response,
            ):
                if response.is_success or response.status_code == refusal:
                    return response.status_code
                problem = f"HTTP {response.status_code}"
        except (httpx.HTTPError, TimeoutError) as error:
            problem = type(error).__name__
        reason = f"the carrier did not accept {id}: {problem}"
        raise PeerFailed("UNAVAILABLE", "CARRIER_FAILED", reason, unknown=True)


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
        if self._host.flags.get(DEMO_FULFILMENT):
            await self.timers.set(shipment.tracking_id, self.compute_next_report_ms(), timeout_ms)

    async def cancel(self, tracking_id: str, timeout_ms: float) -> bool:
        """The shop's record is this carrier's only state, and its timer respects it."""
        return True


def build_carriers(settings: CarrierSettings, host: ServiceHost) -> dict[str, Carrier]:
    """Return the carriers by name."""
    carriers: dict[str, Carrier] = {"": SimulatedCarrier(host)} if settings.simulated else {}
    for name, (url, secret) in settings.accounts.items():
        if url:
            carriers[name] = HttpCarrier(url, secret, host.wall_ms)
    return carriers


def identify_sender(
    webhook: shipping_pb2.CarrierWebhook, settings: CarrierSettings, now_ms: int
) -> str:
    """Return the name of the carrier that signed the webhook. Raises FailedPrecondition."""
    for name, account in settings.accounts.items():
        if verify_webhook(account.secret.encode(), webhook.headers, now_ms, webhook.body):
            return name
    raise FailedPrecondition(
        "BAD_SIGNATURE",
        "the signature is wrong or more than five minutes old; sign with the carrier secret",
    )


def parse_report(webhook: shipping_pb2.CarrierWebhook) -> shipping_pb2.ReportRequest:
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
