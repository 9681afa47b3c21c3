"""The shipping, currency, ads and email services."""

import asyncio
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP
from shop.server import running_shop

from dynamo_protos.shop import (
    ads_pb2,
    ads_pb2_grpc,
    common_pb2,
    currency_pb2,
    currency_pb2_grpc,
    email_pb2,
    email_pb2_grpc,
    order_pb2,
    shipping_pb2,
    shipping_pb2_grpc,
)
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, LimitExceeded, PeerFailed
from dynamo_shop.domain.money import Money
from dynamo_shop.domain.sample_rates import load_sample_rates
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.ads.logic import ADS, KEYS_MAX, select_ads
from dynamo_shop.services.currency.logic import convert
from dynamo_shop.services.email.logic import build_confirmation
from dynamo_shop.services.shipping import logic as shipping
from dynamo_shop.services.shipping.logic import ShipmentState

MUG = common_pb2.Line(product_id="mug", quantity=2)


def usd(units: int, nanos: int = 0) -> common_pb2.Money:
    return common_pb2.Money(currency_code="USD", units=units, nanos=nanos)


async def test_shipment_lifecycle() -> None:
    async with running_shop(names=["shipping"]) as shop:
        stub: Any = shipping_pb2_grpc.ShippingServiceStub(shop.channel)
        quote = await stub.GetQuote(shipping_pb2.GetQuoteRequest(lines=[MUG]))
        assert quote.cost == usd(8, 990_000_000)
        assert (await stub.GetQuote(shipping_pb2.GetQuoteRequest())).cost == usd(0)
        create = shipping_pb2.CreateShipmentRequest(shipment_id="s", lines=[MUG])
        parcel = await stub.CreateShipment(create)
        assert await stub.CreateShipment(create) == parcel
        for state, expected in ((3, 3), (2, 3), (3, 3)):
            report = shipping_pb2.ReportRequest(
                tracking_id=parcel.tracking_id, state=shipping_pb2.ShipmentState.ValueType(state)
            )
            assert (await stub.Report(report)).state == expected, "the state never moves back"
        track = shipping_pb2.TrackRequest(tracking_id=parcel.tracking_id)
        assert (await stub.Track(track)).state == shipping_pb2.SHIPMENT_STATE_DELIVERED
        with pytest.raises(PeerFailed, match="has left"):
            await call_peer(
                stub.CancelShipment, shipping_pb2.CancelShipmentRequest(shipment_id="s"), 1000
            )


def test_a_cancelled_shipment_is_never_sent() -> None:
    gone = shipping.cancel_shipment(None, "s")
    assert shipping.from_value(shipping.as_value(gone)) == gone
    with pytest.raises(FailedPrecondition):
        shipping.create_shipment(gone, "s", [("mug", 1)])
    assert shipping.apply_report(gone, ShipmentState.DELIVERED).state is ShipmentState.CANCELLED
    with pytest.raises(InvalidArgument):
        shipping.create_shipment(
            shipping.create_shipment(None, "s", [("mug", 1)]), "s", [("mug", 2)]
        )


def test_shipment_line_limit() -> None:
    with pytest.raises(LimitExceeded):
        shipping.create_shipment(None, "s", [("mug", 1)] * (shipping.LINES_MAX + 1))


@pytest.mark.parametrize(
    ("amount", "code", "expected"),
    [("1.1305", "EUR", "1"), ("8.99", "JPY", "1005"), ("0", "GBP", "0"), ("-8.99", "USD", "-8.99")],
)
def test_amounts_are_converted(amount: str, code: str, expected: str) -> None:
    assert convert(Money.of("USD", amount), code, load_sample_rates()) == Money.of(code, expected)


async def test_currencies_over_grpc() -> None:
    async with running_shop(names=["currency"]) as shop:
        stub: Any = currency_pb2_grpc.CurrencyServiceStub(shop.channel)
        known = await stub.ListCurrencies(currency_pb2.ListCurrenciesRequest())
        assert {"USD", "EUR", "CAD", "JPY", "GBP", "TRY"} <= set(known.currency_codes)
        request = currency_pb2.ConvertRequest(amount=usd(1), to_currency_code="XXX")
        with pytest.raises(PeerFailed) as failed:
            await call_peer(stub.Convert, request, 1000)
        assert failed.value.code == "INVALID_ARGUMENT"


async def test_ads_are_never_empty() -> None:
    assert all(ad.category == "hair" for ad in select_ads(["Hair"], 0))
    assert select_ads(["nothing"], 1)
    assert {ad for turn in range(len(ADS)) for ad in select_ads([], turn)} == set(ADS)
    async with running_shop(names=["ads"]) as shop:
        stub: Any = ads_pb2_grpc.AdsServiceStub(shop.channel)
        assert (await stub.GetAds(ads_pb2.GetAdsRequest(context_keys=["kitchen"]))).ads


def test_ad_context_key_limit() -> None:
    assert select_ads(["nothing"] * KEYS_MAX + ["hair"], 0)[0].category != "hair"


ORDER = order_pb2.Order(
    order_id="o1",
    email="ann@example.com",
    lines=[order_pb2.OrderLine(product_id="mug", quantity=2, price=usd(8, 990_000_000))],
    shipping_cost=usd(8, 990_000_000),
    total=usd(26, 970_000_000),
    address=common_pb2.Address(city="Paris"),
)


def test_confirmation_is_deterministic() -> None:
    mail = build_confirmation(ORDER)
    assert mail.as_bytes() == build_confirmation(ORDER).as_bytes()
    assert mail["Message-ID"] == "<o1@shop.invalid>"
    text = mail.get_payload(decode=True).decode()
    assert "2 x mug" in text
    assert "26.97 USD" in text
    assert "Paris" in text
    with pytest.raises(InvalidArgument):
        build_confirmation(order_pb2.Order(order_id="o1", email="a@b\r\nBcc: c@d"))


class Sink:
    """An SMTP server that keeps what it gets."""

    def __init__(self) -> None:
        self.mails: list[bytes] = []

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        self.mails.append(envelope.content)
        return "250 OK"


async def test_email_is_delivered_or_the_failure_is_reported() -> None:
    sink = Sink()
    sessions: list[SMTP] = []

    def accept() -> SMTP:
        sessions.append(SMTP(sink))
        return sessions[-1]

    server = await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    async with running_shop(names=["email"], others={"smtp": f"127.0.0.1:{port}"}) as shop:
        stub: Any = email_pb2_grpc.EmailServiceStub(shop.channel)
        request = email_pb2.SendOrderConfirmationRequest(order=ORDER)
        sent = await call_peer(stub.SendOrderConfirmation, request, 5000)
        assert sent.message_id == "<o1@shop.invalid>"
        assert b"Your order 4D9D-MWM0" in sink.mails[0]
        server.close()
        for session in sessions:
            if session.transport:
                session.transport.close()
        with pytest.raises(PeerFailed) as failed:
            await call_peer(stub.SendOrderConfirmation, request, 5000)
        assert (failed.value.reason, failed.value.unknown) == ("MAIL_NOT_SENT", True)
