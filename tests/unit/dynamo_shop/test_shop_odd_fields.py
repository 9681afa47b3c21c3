"""What a careless or hostile caller says is refused at the door, and what is merely rare is not."""

import asyncio
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP
from shop_town import Town, purchase
from shop_world import running_shop
from virtual_loop import run_virtually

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
from dynamo_shop.domain.cart_contexts import as_context, names_in
from dynamo_shop.domain.errors import PeerFailed, Refused
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.email.logic import confirmation
from dynamo_shop.hipstershop.translated import native_card
from dynamo_shop.order.logic import advanced
from dynamo_shop.runtime.peers import asked
from dynamo_shop.shipping.logic import created

DOLLAR = common_pb2.Money(currency_code="USD", units=1)


def order(**odd: Any) -> order_pb2.Order:
    said: Any = {"order_id": "o1", "email": "ann@b", **odd}
    return order_pb2.Order(shipping_cost=DOLLAR, total=DOLLAR, **said)


@pytest.mark.parametrize("email", ["a@.", "a@b..c", "a@b.", "=?utf-8?q?eve=40x=2Cy?=@b"])
def test_an_address_that_a_header_would_alter_is_refused(email: str) -> None:
    with pytest.raises(Refused):
        check_email("email", email)


def test_a_rare_address_stays_as_it_is() -> None:
    email = "a.o'neil+shop=1@mail.b-c.example"
    assert confirmation(order(email=email))["To"] == email


@pytest.mark.parametrize("odd", [{"order_id": ""}, {"order_id": "@"}, {"placed_ms": 2**63 - 1}])
def test_what_no_header_can_say_is_refused(odd: dict[str, Any]) -> None:
    with pytest.raises(Refused):
        confirmation(order(**odd))


@pytest.mark.parametrize(("code", "reason"), [(450, "MAIL_NOT_SENT"), (550, "MAIL_REFUSED")])
async def test_a_mail_server_that_says_later_has_not_refused(code: int, reason: str) -> None:
    class Unwilling:
        async def handle_RCPT(
            self, server: Any, session: Any, envelope: Any, address: str, options: Any
        ) -> str:
            return f"{code} no"

    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: SMTP(Unwilling(), hostname="b"), "127.0.0.1", 0)
    smtp = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, running_shop(names=["email"], others={"smtp": smtp}) as shop:
        stub: Any = email_pb2_grpc.EmailServiceStub(shop.channel)
        request = email_pb2.SendOrderConfirmationRequest(order=order())
        with pytest.raises(PeerFailed) as failed:
            await asked(stub.SendOrderConfirmation, request, 5000)
        assert failed.value.reason == reason


async def test_a_card_as_a_currency_is_refused_for_certain_and_not_repeated() -> None:
    async with running_shop(names=["currency"]) as shop:
        stub: Any = currency_pb2_grpc.CurrencyServiceStub(shop.channel)
        request = currency_pb2.ConvertRequest(amount=DOLLAR, to_currency_code="4242" * 4)
        with pytest.raises(PeerFailed) as failed:
            await asked(stub.Convert, request, 5000)
        assert "42424" not in str(failed.value)
        assert not failed.value.unknown


def test_a_security_code_may_begin_with_zero() -> None:
    assert native_card(demo.CreditCardInfo(credit_card_cvv=12)).security_code == "012"


def test_a_context_cannot_stuff_a_cart() -> None:
    longest = f"{'r' * 64}/{'p' * 64}"
    assert names_in(as_context([longest])) == {longest}
    with pytest.raises(Refused):
        names_in(as_context([f"{longest}p"]))


def test_a_tracking_id_cannot_stuff_an_order() -> None:
    with pytest.raises(Refused):
        advanced(order(), order_pb2.AdvanceRequest(tracking_id="t" * 65))


@pytest.mark.parametrize("line", [("mug", -1), ("mug", 0), ("", 1)])
def test_a_parcel_has_something_of_a_product(line: tuple[str, int]) -> None:
    with pytest.raises(Refused):
        created(None, "s", [line])


def test_an_answer_that_no_payment_takes_does_not_reach_the_purchase() -> None:
    async def run() -> None:
        request = purchase("ann")
        request.challenge_answer = "y" * 257
        refused = await Town(1, faults=0.0).ask("checkout", "PlaceOrder", request)
        assert refused.code == "INVALID_ARGUMENT"

    run_virtually(run())


def test_a_page_token_that_is_none_is_the_callers_fault() -> None:
    async def run() -> None:
        town = Town(1, faults=0.0)
        products: Any = town.shop.store.table("shop_product")
        products.scan = lambda after, **_: decode_cursor(after)
        request = catalog_pb2.ListProductsRequest(page_token=b"?")
        assert (await town.ask("catalog", "ListProducts", request)).code == "INVALID_ARGUMENT"

    run_virtually(run())


@pytest.mark.parametrize("email", ["a@-b.com", "a@b!c.com", f"a@{'b' * 64}.com"])
def test_an_invalid_mail_domain_is_refused(email: str) -> None:
    with pytest.raises(Refused):
        check_email("email", email)


@pytest.mark.parametrize("email", ["a@localhost", "a@shop.test", "a@b.invalid", "A@Corp.local"])
def test_private_mail_domains_are_accepted(email: str) -> None:
    assert confirmation(order(email=email))["To"] == email
