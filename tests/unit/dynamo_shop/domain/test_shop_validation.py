"""Invalid input is rejected up front, and unusual but valid input is accepted."""

import asyncio
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP
from shop.scenario import ShopScenario, purchase
from shop.server import running_shop
from timing.virtual_loop import run_virtually

from dynamo.model.ranges import decode_cursor
from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos.shop import (
    catalog_pb2,
    common_pb2,
    currency_pb2,
    currency_pb2_grpc,
    email_pb2,
    email_pb2_grpc,
    order_pb2,
)
from dynamo_shop.domain.cart_contexts import decode_context, encode_context
from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.email.logic import build_confirmation
from dynamo_shop.services.hipstershop.translated import to_native_card
from dynamo_shop.services.order.logic import advance_order
from dynamo_shop.services.shipping.logic import create_shipment

DOLLAR = common_pb2.Money(currency_code="USD", units=1)


def order(**odd: Any) -> order_pb2.Order:
    fields: Any = {"order_id": "o1", "email": "ann@b", **odd}
    return order_pb2.Order(shipping_cost=DOLLAR, total=DOLLAR, **fields)


@pytest.mark.parametrize("email", ["a@.", "a@b..c", "a@b.", "=?utf-8?q?eve=40x=2Cy?=@b"])
def test_an_address_that_a_header_would_alter_is_refused(email: str) -> None:
    with pytest.raises(InvalidArgument):
        check_email("email", email)


def test_unusual_email_is_preserved() -> None:
    email = "a.o'neil+shop=1@mail.b-c.example"
    assert build_confirmation(order(email=email))["To"] == email


@pytest.mark.parametrize("odd", [{"order_id": ""}, {"order_id": "@"}, {"placed_ms": 2**63 - 1}])
def test_invalid_header_values_are_rejected(odd: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument):
        build_confirmation(order(**odd))


@pytest.mark.parametrize(("code", "reason"), [(450, "MAIL_NOT_SENT"), (550, "MAIL_REFUSED")])
async def test_only_permanent_smtp_errors_are_refusals(code: int, reason: str) -> None:
    class RejectingHandler:
        async def handle_RCPT(
            self, server: Any, session: Any, envelope: Any, address: str, options: Any
        ) -> str:
            return f"{code} no"

    loop = asyncio.get_running_loop()
    server = await loop.create_server(
        lambda: SMTP(RejectingHandler(), hostname="b"), "127.0.0.1", 0
    )
    smtp = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, running_shop(names=["email"], others={"smtp": smtp}) as shop:
        stub: Any = email_pb2_grpc.EmailServiceStub(shop.channel)
        request = email_pb2.SendOrderConfirmationRequest(order=order())
        with pytest.raises(PeerFailed) as failed:
            await call_peer(stub.SendOrderConfirmation, request, 5000)
        assert failed.value.reason == reason


async def test_card_number_as_currency_is_rejected_without_echo() -> None:
    async with running_shop(names=["currency"]) as shop:
        stub: Any = currency_pb2_grpc.CurrencyServiceStub(shop.channel)
        request = currency_pb2.ConvertRequest(amount=DOLLAR, to_currency_code="4242" * 4)
        with pytest.raises(PeerFailed) as failed:
            await call_peer(stub.Convert, request, 5000)
        assert "42424242" not in str(failed.value)
        assert not failed.value.unknown


def test_a_security_code_may_begin_with_zero() -> None:
    assert to_native_card(demo.CreditCardInfo(credit_card_cvv=12)).security_code == "012"


def test_oversized_context_id_is_rejected() -> None:
    longest = f"{'r' * 64}/{'p' * 64}"
    assert decode_context(encode_context([longest])) == {longest}
    with pytest.raises(InvalidArgument):
        decode_context(encode_context([f"{longest}p"]))


def test_oversized_tracking_id_is_rejected() -> None:
    with pytest.raises(InvalidArgument):
        advance_order(order(), order_pb2.AdvanceRequest(tracking_id="t" * 65))


@pytest.mark.parametrize("line", [("mug", -1), ("mug", 0), ("", 1)])
def test_invalid_shipment_line_is_rejected(line: tuple[str, int]) -> None:
    with pytest.raises(InvalidArgument):
        create_shipment(None, "s", [line])


def test_oversized_challenge_answer_is_rejected() -> None:
    async def run() -> None:
        request = purchase("ann")
        request.challenge_answer = "y" * 257
        refused = await ShopScenario(1, faults=0.0).ask("checkout", "PlaceOrder", request)
        assert refused.code == "INVALID_ARGUMENT"

    run_virtually(run())


def test_malformed_page_token_is_an_invalid_argument() -> None:
    async def run() -> None:
        scenario = ShopScenario(1, faults=0.0)
        products: Any = scenario.shop.store.table("shop_product")
        products.scan = lambda after, **_: decode_cursor(after)
        request = catalog_pb2.ListProductsRequest(page_token=b"?")
        assert (await scenario.ask("catalog", "ListProducts", request)).code == "INVALID_ARGUMENT"

    run_virtually(run())


@pytest.mark.parametrize("email", ["a@-b.com", "a@b!c.com", f"a@{'b' * 64}.com"])
def test_an_invalid_mail_domain_is_refused(email: str) -> None:
    with pytest.raises(InvalidArgument):
        check_email("email", email)


@pytest.mark.parametrize("email", ["a@localhost", "a@shop.test", "a@b.invalid", "A@Corp.local"])
def test_private_mail_domains_are_accepted(email: str) -> None:
    assert build_confirmation(order(email=email))["To"] == email
