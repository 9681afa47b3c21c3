"""The storefront's public pages, its cart and its accounts."""

import re
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import background_work
from shop.gateway import PASSWORD, RECIPIENT, Web
from shop.pages import (
    PATIENT,
    Shopper,
    enter_card,
    enter_quantities,
    running_storefront,
    without_services,
)
from timing.polling import eventually

from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.gateway.storefront.artwork import DRAWINGS, TONES, choose_artwork
from dynamo_shop.gateway.storefront.rendering import format_money, load_static_files

pytestmark = pytest.mark.slow

MARKUP = """<blink a="b">{{7*7}} & 'c'"""


def build_product(id: str, price: str = "5", **fields: Any) -> catalog_pb2.Product:
    fields.setdefault("name", id.title())
    return catalog_pb2.Product(product_id=id, price=as_message(Money.of("USD", price)), **fields)


async def index(web: Web, *products: catalog_pb2.Product) -> None:
    """Add products besides the mug, and wait until search has them."""
    await web.call("catalog.BatchPutProducts", products=products)

    async def is_indexed() -> bool:
        return bool((await web.call("search.GetIndexStatus")).products == len(products) + 1)

    await eventually(is_indexed)


@pytest.mark.parametrize(
    ("code", "amount", "text"),
    [
        ("USD", "1234.5", "$1,234.50"),
        ("JPY", "1200", "¥1,200"),
        ("GBP", "-0.85", "-£0.85"),
        ("CHF", "3", "CHF\N{NO-BREAK SPACE}3.00"),
        ("EUR", "0.001", "€0.001"),
    ],
)
def test_money_is_formatted_per_currency(code: str, amount: str, text: str) -> None:
    assert format_money(as_message(Money.of(code, amount))) == text


def test_placeholders_follow_the_name() -> None:
    files = {name: file.content.decode() for name, file in load_static_files().items()}
    assert set(re.findall(r'<g id="(\w+)"', files["drawings.svg"])) == set(DRAWINGS)
    assert all(f".{tone} {{" in files["shop.css"] for tone in TONES)
    assert choose_artwork("Pink Hanging Heart T-light Holders")[:2] == ("candle", "rose")
    assert choose_artwork("Thing", ["garden"]).drawing == "plant"
    assert choose_artwork("茶").drawing == "gift"


async def test_search_filters_sorts_and_pages(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "search"):
        colors = [{"color": "red" if n % 2 else "blue"} for n in range(30)]
        await index(
            web,
            *(
                build_product(
                    f"p{n}", f"{n + 1}", name="Lantern", categories=["a&b"], attributes=each
                )
                for n, each in enumerate(colors)
            ),
        )
        guest = Shopper(web)
        assert "/search?category=a%26b" in (await guest.open("/")).find_links("/search")
        assert "30 products" in (await guest.open("/categories")).text

        first = await guest.open("/search?q=lanturn&sort=price_descending")
        assert "Results for “lantern”" in first.text
        (following,) = [attrs["href"] for _, attrs in first.tags if attrs.get("rel") == "next"]
        second = await guest.open(following)
        shown = first.find_links("/product/") + second.find_links("/product/")
        assert shown == [f"/product/p{n}" for n in reversed(range(30))]
        (back,) = [attrs["href"] for _, attrs in second.tags if attrs.get("rel") == "prev"]
        assert back == "/search?q=lanturn&sort=price_descending"

        (red,) = [link for link in second.find_links("/search") if "color%3Ared" in link]
        assert "15 products" in (await guest.open(red)).text
        cheap = await guest.open(f"{red}&max_price=4")
        assert cheap.find_links("/product/") == ["/product/p3", "/product/p1"]
        assert (await guest.open("/search?max_price=4,500")).invalid_fields == ["max_price"]
        reversed_range = await guest.open("/search?min_price=9&max_price=4")
        assert reversed_range.invalid_fields == ["min_price"]
        assert reversed_range.find_links("/product/")
        assert "Nothing matches" in (await guest.open("/search?q=zzzzzz&category=none")).text
        await guest.open("/search?page=stale")
        assert guest.url == "/search"


async def test_product_page_and_reviews(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        shirts = [
            build_product(
                f"{color}-{size}", group_id="g", attributes={"color": color, "size": size}
            )
            for color in ("red", "blue")
            for size in "SM"
        ]
        shirts[0].media.add(media_id="a" * 64, role="image", alt_text="The front")
        await web.call("catalog.BatchPutProducts", products=shirts)
        ann = await Shopper(web).register("ann")
        page = await ann.open("/product/red-S")
        assert set(page.find_links("/product/")) == {
            f"/product/{id}" for id in ("red-S", "red-M", "blue-S")
        }
        assert f'src="/media/{"a" * 64}" alt="The front"' in page.html
        assert "Sold out" in page.text
        assert "Add to cart" not in page.text

        assert "In stock" in (await ann.open("/product/mug")).text
        page = await ann.submit("/review", 422, title="Sturdy", text="Holds tea")
        assert page.invalid_fields == ["stars"]
        assert "Holds tea" in page.text
        page = await ann.submit("/review", stars="4")
        assert "Sturdy" in page.text
        assert "4 out of 5 stars" in page.html

        web.gateway.flags.apply(PATIENT | {"feature.review_submission": False})
        page = await ann.open("/product/mug")
        assert "Sturdy" in page.text
        assert "Write a review" not in page.text
        for missing in ("/product/none", "/product/a%20b", "/nowhere"):
            assert "cannot find" in (await ann.open(missing, 404)).text
        assert (await ann.client.get("/api/nowhere")).json()["error"]["reason"] == "NOT_FOUND"


async def test_users_text_stays_text(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "search"):
        texts = dict.fromkeys(("name", "description", "brand", "picture"), MARKUP)
        await index(
            web, build_product("odd", categories=[MARKUP], attributes={"a": MARKUP}, **texts)
        )
        await web.call("inventory.Adjust", product_id="odd", difference=1, request_id="new")
        ann = await Shopper(web).register("ann")
        await ann.open("/product/odd")
        pages = [await ann.submit("/review", stars="5", title=MARKUP, text=MARKUP, author=MARKUP)]
        pages += [await ann.open(url) for url in ("/", f"/search?q={MARKUP.partition(' &')[0]}")]
        pages += [await ann.add_to_cart("odd"), await ann.open("/checkout")]
        await ann.submit("/checkout", **RECIPIENT | {"city": MARKUP})
        pages += [await ann.submit("/shipping"), await ann.submit("/payment", **enter_card())]
        for page in pages:
            assert MARKUP in page.text
            assert "<blink" not in page.html
            assert not [tag for tag, attrs in page.tags if "style" in attrs or tag == "style"]
            sources = [attrs["src"] for tag, attrs in page.tags if tag in ("script", "img")]
            assert all(source.startswith("/static/") for source in sources)

        headers = (await ann.client.get("/")).headers
        assert headers["content-security-policy"].startswith("default-src 'self';")
        assert headers["cache-control"] == "no-store"
        script = await ann.client.get(sources[0])
        assert "max-age=31536000" in script.headers["cache-control"]


async def test_cart_and_currency_follow_a_guest_into_an_account(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        assert "Your cart is empty" in (await ann.open("/cart")).text
        await ann.open("/product/mug")
        action, values = ann.page.find_form("/cart")
        for _ in range(2):
            page = await ann.post(action, values | {"quantity": "2"})
        assert "$17.98" in page.text
        for bad in ("many", "-1", "10001"):
            page = await ann.submit("/cart", 422, **enter_quantities(mug=bad))
            assert page.invalid_fields == [*enter_quantities(mug=bad)]
            assert page.find_form("/cart")[1][page.invalid_fields[0]] == bad
        assert (
            "not enough in stock" in (await ann.submit("/cart", **enter_quantities(mug="101"))).text
        )
        await ann.submit("/cart", **enter_quantities(mug="1"))
        price = as_message(Money.of("USD", "8.99"))
        yen = format_money(await web.call("currency.Convert", amount=price, to_currency_code="JPY"))
        assert f"{yen} each" in (await ann.submit("/currency", currency_code="JPY")).text

        await ann.open("/checkout")
        await ann.open(ann.page.find_links("/register")[0])
        page = await ann.submit("/register", 422, email="ann@example.com", password="tooshort")
        assert page.invalid_fields == ["password"]
        assert "tooshort" not in page.html
        page = await ann.submit("/register", password=PASSWORD)
        assert ann.url == "/checkout"
        assert f"1 × {yen}" in page.text

        again = Shopper(web)
        await again.open("/register")
        taken = await again.submit("/register", 409, email="ann@example.com", password=PASSWORD)
        assert taken.invalid_fields == ["email"]
        await again.open("/login?next=//elsewhere.test")
        await again.submit("/login", 422, email="ann@example.com", password="wrong password")
        await again.submit("/login", password=PASSWORD)
        assert (
            str((await again.client.get("/login?next=/%5Celsewhere.test")).url)
            == "http://shop.test/"
        )
        assert yen in (await again.open("/cart")).text

        await web.call("catalog.DeleteProduct", product_id="mug")
        assert "not sold any more" in (await again.open("/cart")).text
        await again.submit("/cart", 403, remove="mug", csrf_token="stale")
        await again.open("/cart")
        assert "Your cart is empty" in (await again.submit("/cart", remove="mug")).text


async def test_account_pages(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.open("/product/mug")
        await ann.submit("/wish")
        await ann.open("/wishlist")
        (shared,) = (await ann.submit("/share")).find_links("http://shop.test/wishlist/shared/")
        assert "Mug" in (await Shopper(web).open(shared)).text
        await ann.submit("/unshare")
        await Shopper(web).open(shared, 404)
        assert "Nothing saved" in (await ann.submit("/remove")).text

        await ann.open("/account")
        await ann.submit("/account", name="Ann", do_not_sell="on")
        assert (await ann.submit("/notifications", 422, phone="12")).invalid_fields == ["phone"]
        page = await ann.submit("/notifications", phone="+44 20 7946-0000")
        assert page.find_form("/notifications")[1]["phone"] == "+442079460000"

        await ann.open("/account/wallet")
        page = await ann.submit("/addresses", 422, street_address="1 Rue Haute")
        assert page.invalid_fields == ["country", "city"]
        await ann.submit("/addresses", city="Paris", postal_code="75001", country="France")
        await ann.submit("/addresses", **RECIPIENT | {"city": "Lyon"})
        await ann.submit("/default")
        await ann.submit("/delete")
        assert "Visa ending 4242" in (await ann.submit("/cards", **enter_card())).text
        me = await web.call("user.GetUser", user_id=ann.user_id)
        assert (me.name, me.do_not_sell) == ("Ann", True)
        assert [(each.address_id, each.address.city) for each in me.addresses] == [
            (me.default_address_id, "Lyon")
        ]
        assert "Lyon" in (await ann.client.get("/account/export")).text

        await ann.open("/account")
        await ann.submit("/password", password=PASSWORD, new_password="another password")
        await ann.submit("/login", email="ann@example.com", password="another password")
        await ann.open("/account/privacy")
        assert (await ann.submit("/erase", 422)).invalid_fields == ["password"]
        assert "erased" in (await ann.submit("/erase", password="another password")).text
        await ann.open("/account")
        assert ann.url == "/login?next=%2Faccount"


async def test_pages_survive_their_optional_services(tmp_path: Path) -> None:
    optional = ("review", "recommendation", "ads", "seller", "search", "pricing", "inventory")
    async with running_storefront(tmp_path) as web:
        async with without_services(web, *optional, "currency") as degraded:
            guest = Shopper(degraded)
            await guest.open("/")
            assert "unavailable" in (await guest.open("/search", 503)).text
            assert "$8.99 each" in (await guest.add_to_cart("mug")).text
        async with without_services(web, *optional, hang=True) as slow:
            page = await Shopper(slow).open("/product/mug")
            assert "Reviews cannot be loaded" in page.text
            assert "$8.99" in page.text
        async with without_services(web, "catalog", "search") as down:
            assert "Products cannot be loaded" in (await Shopper(down).open("/")).text
            assert "127.0.0.1" not in (await Shopper(down).open("/product/mug", 503)).html


async def test_every_category_and_filter_can_be_listed(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "search"):
        shelves = [f"shelf{n}" for n in range(40)]
        await index(web, *(build_product(each, categories=[each], brand=each) for each in shelves))
        guest = Shopper(web)
        links = (await guest.open("/categories")).find_links("/search?category=shelf")
        assert set(links) == {f"/search?category={each}" for each in shelves}
        (more,) = (await guest.open("/search")).find_links("/search?all_filters=1")
        assert len((await guest.open(more)).find_links(f"{more}&brand=shelf")) == len(shelves)
