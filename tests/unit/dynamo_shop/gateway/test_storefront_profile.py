"""Staff edit the shop's name, logo, business details and legal pages."""

from collections.abc import AsyncIterator
from email import message_from_bytes, policy
from pathlib import Path

import pytest
from shop.gateway import Web
from shop.pages import Shopper, draw_png, running_storefront

from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_shop.services.email.logic import build_signature

pytestmark = pytest.mark.slow

NAME = 'Zoë\'s "<b>Mugs</b>", Ltd'


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_storefront(tmp_path) as web:
        yield web


async def test_pages_and_mails_show_the_profile_as_text(web: Web) -> None:
    staff, guest = await Shopper(web).register("sam", "staff"), Shopper(web)
    await guest.open("/legal/terms", 404)
    await staff.open("/staff/shop")
    logo = draw_png(320)
    await staff.upload("/shop", {"logo": logo}, name=NAME, address="1 Quai\r\nLyon", tax_id="FR1")
    await staff.open("/staff/legal")
    await staff.submit("/legal", terms="<script>1</script> {{ 2 }}")
    for url in ("/", "/cart", "/product/mug", "/legal/terms"):
        page = await guest.open(url)
        assert f"{NAME} · 1 Quai · Lyon · Tax ID: FR1" in page.text
        assert page.find_links("/legal/") == ["/legal/terms"]
        assert "Dynamo Shop" not in page.text
    assert "<script>1</script> {{ 2 }}" in page.text
    (source,) = [attrs["src"] for tag, attrs in page.tags if tag == "img"]
    assert (await guest.client.get(source)).content == logo

    await web.call("email.SendMail", mail_id="m", to="a@example.com", subject="Hi", text="Hello")
    mail = message_from_bytes(web.shop.mails[-1], policy=policy.default)
    assert [each.display_name for each in mail["From"].addresses] == [NAME]
    assert mail.get_content().splitlines()[2:] == ["-- ", NAME, "1 Quai", "Lyon", "Tax ID: FR1"]

    await staff.open("/staff/shop")
    assert source not in (await staff.submit("/shop", remove_logo="on")).html


def test_signature_links_to_the_legal_pages() -> None:
    profile = ShopProfile(name="Mugs", legal_name="Clay Ltd", legal_pages={"terms": "Pay."})
    assert build_signature(profile, "https://mugs.test/").splitlines()[3:] == [
        "Mugs",
        "Clay Ltd",
        "Terms of sale: https://mugs.test/legal/terms",
    ]
    assert build_signature(ShopProfile(), "https://mugs.test") == ""


async def test_bad_details_are_kept_and_change_nothing(web: Web) -> None:
    staff = await Shopper(web).register("sam", "staff")
    for url, field, text in (
        ("/staff/shop", "name", ""),
        ("/staff/shop", "name", "Mugs\nBcc: a@example.com"),
        ("/staff/shop", "tax_id", "x" * 201),
        ("/staff/shop", "address", "line\n" * 9 + "end"),
        ("/staff/shop", "email", "nobody"),
        ("/staff/legal", "privacy", "x" * 50_001),
    ):
        await staff.open(url)
        page = await staff.submit(url, 422, **{"name": "Mugs", field: text})
        assert (page.invalid_fields, page.find_form(url)[1][field]) == ([field], text)
    assert (await web.call("config.GetShopProfile")).version == 0


async def test_only_staff_can_send_a_large_form(web: Web) -> None:
    staff = await Shopper(web).register("sam", "staff")
    await staff.open("/staff/shop")
    for logo in (b"<svg/>", draw_png(9)[:99], draw_png() + bytes(8 << 20)):
        page = await staff.upload("/shop", {"logo": logo}, 422, name="Mugs")
        assert (page.invalid_fields, page.find_form("/shop")[1]["name"]) == (["logo"], "Mugs")
    response = await web.guest().post("/staff/shop", files={"logo": bytes(300_000)})
    assert response.status_code == 413
    await staff.upload("/shop", {"logo": bytes(11 << 20)}, 413)


async def test_concurrent_edits_merge_or_are_refused(web: Web) -> None:
    sam, kim = [await Shopper(web).register(name, "staff") for name in ("sam", "kim")]
    await sam.open("/staff/shop")
    await kim.open("/staff/shop")
    await sam.submit("/shop", name="Mugs", tax_id="FR1")
    page = await kim.submit("/shop", 409, name="Cups", phone="12")
    assert page.invalid_fields == ["name"]
    assert '"Mugs"' in page.text
    assert (await web.call("config.GetShopProfile")).phone == ""
    await kim.submit("/shop")
    profile = await web.call("config.GetShopProfile")
    assert (profile.name, profile.tax_id, profile.phone) == ("Cups", "FR1", "12")
