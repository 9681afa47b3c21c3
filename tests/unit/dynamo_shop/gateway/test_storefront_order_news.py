"""An order's page and its emails claim only what has happened, and say what to do next."""

from collections.abc import AsyncIterator
from email import message_from_bytes, policy
from pathlib import Path

import pytest
import pytest_asyncio
from shop.catalog import background_work
from shop.gateway import Web
from shop.pages import Shopper, enter_card, running_storefront
from timing.polling import eventually

from dynamo_shop.domain.ids import tracking_id_of
from dynamo_shop.gateway.errors import hide_card_numbers

pytestmark = pytest.mark.slow

NO_REFUNDS = "4000 0000 0000 5126"


@pytest_asyncio.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "notification"):
        web.shop.flags.apply({"warehouse.manual_picking": True})
        await web.stock("hat")
        yield web


async def buy(web: Web, card: str = "4242 4242 4242 4242") -> tuple[Shopper, Shopper]:
    """Return a customer and a member of staff, both on the page of an order of a hat and mugs."""
    ann, sam = await Shopper(web).register("ann"), await Shopper(web).register("sam", "staff")
    await ann.add_to_cart("hat")
    await ann.add_to_cart("mug", "3")
    await ann.reach_payment()
    await ann.submit("/payment", **enter_card(card))
    await ann.reload_until("Payment received")
    await sam.open(ann.url)
    return ann, sam


async def read_mail(web: Web, subject: str) -> str:
    """Wait for the email whose subject contains this text, and return its body on one line."""

    def list_bodies() -> list[str]:
        mails = (message_from_bytes(each, policy=policy.default) for each in web.shop.mails)
        return [each.get_content() for each in mails if subject in each["Subject"]]

    async def has_arrived() -> bool:
        return bool(list_bodies())

    await eventually(has_arrived)
    (body,) = list_bodies()
    return " ".join(body.split())


async def test_a_cancellations_declined_refund_is_owed_until_it_is_paid(web: Web) -> None:
    ann, sam = await buy(web, NO_REFUNDS)
    assert "is refunded" not in (await ann.submit("/cancel")).text
    await ann.reload_until("Your bank declined the refund. We still owe you $44.95")
    assert "Payment Refund failed" in ann.page.text
    assert "$44.95 to refund" in (await sam.open("/staff/orders")).text
    assert "we will tell you about the refund" in await read_mail(web, "cancelled")
    assert "could not refund 44.95 USD" in await read_mail(web, "refund failed")
    await sam.open("/staff/stuck")
    await sam.reload_until("The bank declined the refund")
    await sam.submit("/close", note="Bank transfer")
    text = (await ann.open(ann.url)).text
    assert "$44.95 paid in another way" in text
    assert not any(part in text for part in ("still owe", "Refund failed", "not been refunded"))


async def test_a_declined_refund_of_items_is_mailed(web: Web) -> None:
    _, sam = await buy(web, NO_REFUNDS)
    await sam.submit("/items", units_0="1")
    mail = await read_mail(web, "refund failed")
    assert "could not refund 8.99 USD" in mail
    assert "The items: 1 x Hat You" in mail


async def test_a_partly_refunded_order_is_packed_and_then_shipped(web: Web) -> None:
    ann, sam = await buy(web)
    id = ann.url.rpartition("/")[2]
    await sam.submit("/items", units_0="1", units_1="1")
    mail = await read_mail(web, "Refund of 17.98 USD for order")
    assert "we refunded 17.98 USD of the 44.95 USD that you paid. You can" in mail

    await sam.open("/staff/jobs")
    await sam.reload_until("Mark packed")
    await sam.submit(id, state="packed")
    mail = await read_mail(web, "packed")
    assert "is packed and ready for the carrier. In the parcel: 2 x Mug It goes" in mail
    await ann.reload_until("Packed")
    for claim in ("Shipped", "Tracking number", tracking_id_of(id)):
        assert claim not in ann.page.text

    await sam.open(ann.url)
    await sam.submit("/ship", carrier="DHL", parcel="JJD1")
    assert "Tracking: JJD1 In the parcel: 2 x Mug It goes" in await read_mail(web, "shipped")
    assert "Packed" not in (await ann.open(ann.url)).text


async def test_a_return_says_where_to_send_the_parcel(web: Web) -> None:
    ann, sam = await buy(web)
    await sam.submit("/ship", carrier="DHL")
    await ann.open(ann.url)
    assert "Ask us for the return address" in (await ann.submit("/returns", units_0="1")).text
    await sam.open("/staff/shop")
    await sam.submit("/staff/shop", name="Mugs", address="1 Quay")
    assert "Send the parcel to Mugs 1 Quay Put a note" in (await ann.open(ann.url)).text
    page = await sam.submit("/staff/shop", 422, return_address="a\r\n" * 9)
    assert page.invalid_fields == ["return_address"]
    await sam.submit("/staff/shop", return_address="Depot\r\n2 Dock")
    assert "Send the parcel to Depot 2 Dock Put a note" in (await ann.open(ann.url)).text
    await sam.open(ann.url)
    await sam.submit("/reject", note="Worn")
    assert "Send the parcel" not in (await ann.open(ann.url)).text
    assert "Worn The items: 1 x Hat You" in await read_mail(web, "return rejected")


async def test_the_card_mask_leaves_the_example_phone_number(web: Web) -> None:
    ann = await Shopper(web).register("ann")
    await ann.open("/account")
    assert "like +442079460000" in (await ann.submit("/notifications", 422, phone="020")).text
    for card in ("442079460000", "+4242 4242 4242 4242", "+378282246310005", "+30569309025904"):
        assert hide_card_numbers(card).lstrip("+") == "(hidden)"
