"""Shipping rates, carriers and their webhooks."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import datetime
from typing import Any

import pytest
from aiohttp import test_utils, web
from shop.server import running_shop
from timing.polling import eventually

from dynamo_protos.shop import (
    common_pb2,
    events_pb2,
    events_pb2_grpc,
    shipping_pb2,
    shipping_pb2_grpc,
)
from dynamo_protos.shop.shipping_pb2 import SHIPMENT_STATE_CANCELLED as CANCELLED
from dynamo_protos.shop.shipping_pb2 import SHIPMENT_STATE_CREATED as CREATED
from dynamo_protos.shop.shipping_pb2 import SHIPMENT_STATE_IN_TRANSIT as IN_TRANSIT
from dynamo_shop.domain.crypto.webhooks import sign_webhook, verify_webhook
from dynamo_shop.domain.errors import CannotServe, PeerFailed, ShopError
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.sample_shipping import build_default_rates
from dynamo_shop.domain.settings import CARRIER_PACE_S
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost, wall_ms
from dynamo_shop.services.shipping import servicer
from dynamo_shop.services.shipping.carriers import CarrierSettings, read_carrier_settings
from dynamo_shop.services.shipping.rates import parse_rates

SECRET = "a secret of some length"
MUG = common_pb2.Line(product_id="mug", quantity=1)
ADDRESS = common_pb2.Address(street_address="1 Main St", city="Reno", country="United States")


def at(time: str) -> int:
    return int(datetime.fromisoformat(f"2027-03-01T{time}Z").timestamp() * 1000)


def parcel(country: str = "US", **fields: Any) -> shipping_pb2.GetQuoteRequest:
    address = common_pb2.Address(country=country, postal_code="10001")
    return shipping_pb2.GetQuoteRequest(address=address, lines=[MUG], **fields)


@asynccontextmanager
async def shipping(settings: CarrierSettings) -> AsyncIterator[tuple[Any, Any]]:
    """Yield a shipping stub and the shop."""

    def make(host: ServiceHost) -> servicer.ShippingService:
        host.flags.apply({CARRIER_PACE_S.name: 0})
        return servicer.ShippingService(host, settings)

    async with running_shop(names=["events"], more=[replace(servicer.SERVICE, make=make)]) as shop:
        yield shipping_pb2_grpc.ShippingServiceStub(shop.channel), shop


async def read_events(shop: Any, count: int) -> list[str]:
    events: Any = events_pb2_grpc.EventsServiceStub(shop.channel)
    read = events_pb2.ReadGroupRequest(topic="orders", group="g", member="m", wait_ms=5_000)
    found: list[str] = []
    async with asyncio.timeout(60):
        while len(found) < count:
            response = await events.ReadGroup(read, timeout=30)
            read.position = response.position
            found += [f"{event.key} {event.kind}" for event in response.events]
    return found


async def create(stub: Any, id: str, option: str = "standard") -> Any:
    request = shipping_pb2.CreateShipmentRequest(
        shipment_id=id, address=ADDRESS, lines=[MUG], option=option
    )
    return await call_peer(stub.CreateShipment, request, 30_000)


@pytest.mark.parametrize(
    ("request_", "time", "expected"),
    [
        (parcel(), "09:00", "8.99 03-04 03-06"),
        (parcel("Atlantis", weight_grams=10**9), "23:59", "8.99 03-08 03-15"),
        (parcel(option="express", weight_grams=1000), "15:59", "19.99 03-02 03-03"),
        (parcel(option="express", weight_grams=1001), "16:00", "21.99 03-03 03-04"),
        (parcel("France", option="express", weight_grams=3000), "09:00", "51.99 03-03 03-05"),
        (parcel(option="express", weight_grams=30_001), "09:00", "SHIPPING_UNAVAILABLE"),
        (parcel(option="same_day"), "11:59", "29.99 03-01 03-01"),
        (parcel(option="same_day"), "12:00", "SHIPPING_UNAVAILABLE"),
        (parcel("France", option="same_day"), "09:00", "SHIPPING_UNAVAILABLE"),
        (parcel(option="member", member=True), "09:00", "0 03-03 03-03"),
        (parcel(option="member"), "09:00", "SHIPPING_UNAVAILABLE"),
        (parcel(option="drone"), "09:00", "INVALID"),
    ],
)
def test_default_rates(request_: shipping_pb2.GetQuoteRequest, time: str, expected: str) -> None:
    try:
        offer = parse_rates(build_default_rates()).quote(request_, at(time))
        cost = from_message("cost", offer.cost).amount
        result = f"{cost} {offer.earliest_date[5:]} {offer.latest_date[5:]}"
    except ShopError as error:
        result = error.reason
    assert result == expected


def test_zones_and_cutoffs_are_local() -> None:
    table = build_default_rates()
    table.time_zone = "America/New_York"
    options = parse_rates(table).list_options(parcel(member=True), at("16:59"))
    assert [each.option for each in options] == ["member", "standard", "express", "same_day"]
    table.zones[0].postal_prefixes.append("9")
    options = parse_rates(table).list_options(parcel(member=True), at("16:59"))
    assert [each.option for each in options] == ["standard", "express"]


async def test_rates_are_validated_and_take_effect() -> None:
    async with shipping(CarrierSettings()) as (stub, _):
        table = await stub.GetRates(shipping_pb2.GetRatesRequest())
        table.rates[0].cost.units = 4
        await stub.PutRates(table)
        for field, change in (
            ("time_zone", {"time_zone": "../Mars"}),
            ("zones.countries", {"zones": [{"name": "z", "countries": ["Atlantis"]}]}),
            ("rates.zone", {"rates": [{"option": "x", "zone": "z"}]}),
            ("routes.zone", {"routes": [{"zone": "z"}]}),
            ("routes.option", {"routes": [{"option": "drone"}]}),
            ("routes.carrier", {"routes": [{"carrier": "swift"}]}),
            ("rates.cutoff", {"rates": [{"option": "x", "cutoff": "24:00"}]}),
            ("rates.max_days", {"rates": [{"option": "x", "min_days": 1}]}),
            ("rates.cost", {"rates": [{"option": "x", "cost": {"currency_code": "EUR"}}]}),
        ):
            bad = build_default_rates()
            bad.MergeFrom(shipping_pb2.ShippingRates(**dict[str, Any](change)))
            with pytest.raises(PeerFailed) as caught:
                await call_peer(stub.PutRates, bad, 30_000)
            assert caught.value.field == field
        assert (await stub.GetQuote(parcel())).cost.units == 4


async def test_webhooks_are_authenticated_and_may_repeat_or_be_late() -> None:
    async with shipping(CarrierSettings(secret=SECRET)) as (stub, shop):
        id = (await create(stub, "o1")).tracking_id

        async def post(state: str, secret: str = SECRET, age_ms: int = 0) -> Any:
            body = json.dumps({"tracking_id": id, "state": state}).encode()
            headers = sign_webhook(secret.encode(), "1", wall_ms() - age_ms, body)
            webhook = shipping_pb2.CarrierWebhook(headers=headers, body=body)
            try:
                return (await call_peer(stub.ReceiveWebhook, webhook, 30_000)).state
            except PeerFailed as error:
                return error.reason

        assert await post("delivered", secret="another") == "BAD_SIGNATURE"
        assert await post("delivered", age_ms=301_000) == "BAD_SIGNATURE"
        assert await post("lost") == "INVALID"
        assert (await create(stub, "o1")).state == shipping_pb2.SHIPMENT_STATE_CREATED
        for state in ("delivered", "in_transit", "delivered"):
            assert await post(state) == shipping_pb2.SHIPMENT_STATE_DELIVERED
        assert await read_events(shop, 1) == ["o1 shipment.delivered"]


def test_signatures_cover_the_body_and_need_a_secret() -> None:
    headers = sign_webhook(b"key", "id", 5_000, b"body")
    assert len(base64.b64decode(headers["webhook-signature"].removeprefix("v1,"))) == 32
    assert verify_webhook(b"key", headers, 5_000, b"body")
    assert not verify_webhook(b"key", headers, 5_000, b"body ")
    assert not verify_webhook(b"key", headers | {"webhook-signature": "é"}, 5_000, b"body")
    forged = sign_webhook(b"\0", "id", 5_000, b"")  # HMAC pads keys, so this is the empty key
    assert not verify_webhook(b"", forged, 5_000, b"")
    for url, secret in (
        ("http://127.0.0.1", ""),
        ("ftp://127.0.0.1", SECRET),
        ("http://[", SECRET),
    ):
        with pytest.raises(CannotServe):
            CarrierSettings(url=url, secret=secret)


async def test_http_carrier_gets_signed_bookings_until_it_accepts() -> None:
    bookings = []

    async def book(request: web.Request) -> web.Response:
        assert verify_webhook(SECRET.encode(), request.headers, wall_ms(), await request.read())
        bookings.append(await request.json())
        return web.Response(status=503 if len(bookings) == 1 else 204)

    app = web.Application()
    app.router.add_post("/", book)
    async with (
        test_utils.TestServer(app, host="127.0.0.1") as carrier,
        shipping(CarrierSettings(url=str(carrier.make_url("/")), secret=SECRET)) as (stub, shop),
    ):
        with pytest.raises(PeerFailed, match="HTTP 503"):
            await create(stub, "o1", "express")
        shipment = await create(stub, "o1", "express")
        await create(stub, "released", "")
        assert "Main St" not in repr(shop.tables.dump())
    first, second = bookings
    assert first == second
    assert (first["tracking_id"], first["address"]["city"]) == (shipment.tracking_id, "Reno")


class Partners:
    """The carriers `post` (the default) and `swift`, which verify and record their messages."""

    def __init__(self) -> None:
        self.secrets = {"post": SECRET, "swift": SECRET.upper()}
        self.received: list[tuple[str, str, str]] = []
        """(carrier, type, webhook id)"""
        self.statuses: list[int] = []
        """The next responses; then 204."""

    async def receive(self, request: web.Request) -> web.Response:
        name, body = request.match_info["name"], await request.read()
        assert verify_webhook(self.secrets[name].encode(), request.headers, wall_ms(), body)
        message, id = json.loads(body), request.headers["webhook-id"]
        assert id.startswith(message["tracking_id"])
        self.received.append((name, message["type"], id))
        return web.Response(status=self.statuses.pop(0) if self.statuses else 204)


@asynccontextmanager
async def two_carriers() -> AsyncIterator[tuple[Any, Partners]]:
    """Domestic express parcels go to `swift`."""
    partners, app = Partners(), web.Application()
    app.router.add_post("/{name}", partners.receive)
    async with test_utils.TestServer(app, host="127.0.0.1") as server:
        post, swift = (str(server.make_url(f"/{name}")) for name in partners.secrets)
        secrets = {"DYNAMO_CARRIER_SECRET": SECRET, "DYNAMO_CARRIER_SECRET_SWIFT": SECRET.upper()}
        settings = read_carrier_settings(False, post, [f"swift={swift}"], secrets)
        async with shipping(settings) as (stub, _):
            table = build_default_rates()
            table.routes.add(carrier="swift", option="express", zone="domestic")
            await stub.PutRates(table)
            yield stub, partners


async def attempt(method: Any, request: Any) -> Any:
    """Return the shipment's state, or the error's reason."""
    try:
        return (await call_peer(method, request, 30_000)).state
    except PeerFailed as error:
        return error.reason


async def test_a_shipment_belongs_to_the_carrier_of_its_route() -> None:
    async with two_carriers() as (stub, partners):
        abroad = shipping_pb2.CreateShipmentRequest(
            shipment_id="far", address={"country": "France"}, lines=[MUG], option="express"
        )
        await stub.CreateShipment(abroad)
        await create(stub, "slow")
        shipment = await create(stub, "fast", "express")
        await stub.PutRates(build_default_rates())
        assert (await create(stub, "fast", "express"), shipment.carrier) == (shipment, "swift")
        assert [name for name, *_ in partners.received] == ["post", "post", "swift", "swift"]
        body = json.dumps({"tracking_id": shipment.tracking_id, "state": "in_transit"}).encode()
        for name, expected in (("post", "NOT_FOUND"), ("swift", IN_TRANSIT)):
            headers = sign_webhook(partners.secrets[name].encode(), "1", wall_ms(), body)
            webhook = shipping_pb2.CarrierWebhook(headers=headers, body=body)
            assert await attempt(stub.ReceiveWebhook, webhook) == expected


@pytest.mark.parametrize(("option", "carrier"), [("standard", "post"), ("express", "swift")])
async def test_a_cancellation_needs_the_carriers_consent(option: str, carrier: str) -> None:
    async with two_carriers() as (stub, partners):

        async def cancel(id: str) -> Any:
            request = shipping_pb2.CancelShipmentRequest(shipment_id=id)
            return await attempt(stub.CancelShipment, request)

        id = (await create(stub, "o1", option)).tracking_id
        for status, reason in ((503, "CARRIER_FAILED"), (409, "SHIPMENT_SENT")):
            partners.statuses.append(status)
            assert await cancel("o1") == reason
            assert await attempt(stub.Track, shipping_pb2.TrackRequest(tracking_id=id)) == CREATED
        await create(stub, "unbooked", "")
        for shipment_id in ("o1", "o1", "unbooked", "unknown"):
            assert await cancel(shipment_id) == CANCELLED
        notice = (carrier, "cancellation", f"{id}-cancellation")
        assert partners.received == [(carrier, "booking", id), notice, notice, notice]


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        (["Swift=http://127.0.0.1"], "NAME=URL"),
        (["a=http://127.0.0.1", "a=http://127.0.0.1"], "unique name"),
        (["a"], "URL '' of --carrier"),
        (["c=http://127.0.0.1"], "set DYNAMO_CARRIER_SECRET_C"),
        (["a=http://127.0.0.1", "b=http://127.0.0.1"], "same secret"),
    ],
)
def test_misconfigured_carriers_are_rejected(options: list[str], problem: str) -> None:
    secrets = {f"DYNAMO_CARRIER_SECRET_{name}": SECRET for name in "AB"}
    with pytest.raises(CannotServe, match=problem):
        read_carrier_settings(False, None, options, secrets)


@pytest.mark.slow
async def test_simulated_carrier_moves_only_booked_shipments(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(servicer, "TIMER_POLL_S", 0.05)
    async with shipping(CarrierSettings(simulated=True)) as (stub, shop):
        made = [await create(stub, "own", ""), await create(stub, "off"), await create(stub, "on")]
        await stub.CancelShipment(shipping_pb2.CancelShipmentRequest(shipment_id="off"))
        work = asyncio.create_task(shop.server.running[-1].servicer.work())
        kinds = await read_events(shop, 2)
        work.cancel()
        assert kinds == ["on shipment.in_transit", "on shipment.delivered"]
        tracks = [shipping_pb2.TrackRequest(tracking_id=each.tracking_id) for each in made]
        assert [(await stub.Track(track)).state for track in tracks] == [1, 4, 3]


@pytest.mark.slow
async def test_simulated_carrier_stops_when_the_demo_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servicer, "TIMER_POLL_S", 0.05)
    async with shipping(CarrierSettings(simulated=True)) as (stub, shop):
        made = [await create(stub, "before")]
        shop.flags.apply({"demo.fulfilment": False})
        made.append(await create(stub, "after"))

        async def has_no_timers() -> bool:
            timers = shop.tables.table("shop_alarm")
            return not [each async for each in timers.scan() if each.key.startswith(b"carrier/")]

        work = asyncio.create_task(shop.server.running[-1].servicer.work())
        await eventually(has_no_timers)
        work.cancel()
        tracks = [shipping_pb2.TrackRequest(tracking_id=each.tracking_id) for each in made]
        assert [(await stub.Track(track)).state for track in tracks] == [1, 1]
