"""Tiles, their counts and labels, the order of sizes, and pictures beside order lines."""

from pathlib import Path
from random import Random

import pytest
from shop.catalog import background_work, product
from shop.pages import Shopper, enter_card, running_storefront

from dynamo_shop.gateway.storefront.sizes import rank_size
from dynamo_shop.gateway.storefront.variants import name_group

PHOTO = "https://pictures.example/mug.jpg"


@pytest.mark.parametrize(
    "sizes",
    [
        ["XXS", "XS", "S", "S/M", "M", "L", "XL", "2XL", "XXXL", "One size"],
        ["Extra Small", "Small", "Medium", "Large", "X-Large"],
        ["6", "8", "8.5", "10", "10,5", "42"],
        ["250 ml", "750ml", "1 l", "1.5 L"],
        ["1/2 in", "3/4 in", "1 in"],
        ["W9 L30", "W30 L30", "W30 L34"],
        ["blue", "Green", "red"],
    ],
)
def test_sizes_are_sorted_by_what_they_mean(sizes: list[str]) -> None:
    assert sorted(Random(1).sample(sizes, len(sizes)), key=rank_size) == sizes


@pytest.mark.parametrize(
    ("name", "expected"), [("Cap (M)", "Cap"), ("Cap - M", "Cap"), ("Cap - wool", "Cap - wool")]
)
def test_a_tile_omits_the_options_from_the_name(name: str, expected: str) -> None:
    assert name_group(product("m", name, group_id="cap", attributes={"size": "M"})) == expected


@pytest.mark.slow
@pytest.mark.parametrize("window", [1000, 3])
async def test_a_product_has_one_tile_and_counts_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, window: int
) -> None:
    monkeypatch.setattr("dynamo_shop.services.search.windows.WINDOW_MATCHES", window)
    async with running_storefront(tmp_path) as web:
        wool = {"categories": ["wool"], "featured": True}
        jumpers = [
            product(size, "Wool jumper", group_id="jumper", attributes={"size": size}, **wool)
            for size in ("L", "M", "S", "XL")
        ]
        await web.call(
            "catalog.BatchPutProducts", products=[*jumpers, product("hat", "Hat", **wool)]
        )
        await web.call("inventory.Adjust", product_id="XL", difference=1, request_id="new")
        ann = Shopper(web)
        page = await ann.open("/product/M")
        assert "Size S sold out M sold out L sold out XL Save" in page.text
        featured = (await ann.open("/")).text.partition("Featured")[2].partition("Popular")[0]
        assert featured.count("Wool jumper") == 1
        assert "Hat $5.00 Sold out" in featured
        assert featured.count("Sold out") == 1
        async with background_work(web.shop, "search"):
            ann.url = "/search?category=wool"
            await ann.reload_until("Wool 2 products")
            assert "Category Wool 2 Size S 1 M 1 L 1 XL 1" in ann.page.text


@pytest.mark.slow
async def test_the_photo_follows_the_product_through_a_purchase(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        await web.call("catalog.PutProduct", product=product("mug", picture=PHOTO))
        sam = await Shopper(web).register("sam", "staff")
        pages = [await sam.add_to_cart("mug"), await sam.reach_payment()]
        pages += [await sam.submit("/payment", **enter_card()), await sam.open("/orders")]
        pages.append(await sam.open("/staff/orders?q=sam@example.com"))
        await sam.open("/staff/jobs")
        await sam.reload_until("1 × Mug")
        assert [PHOTO in page.html for page in (*pages, sam.page)] == [True] * 6


@pytest.mark.slow
async def test_a_tile_opens_on_a_variant_in_stock(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "search"):
        caps = [
            product(id, "Cap", group_id="cap", attributes={"size": id}, featured=id == "S")
            for id in ("S", "M")
        ]
        caps[1].price.units = 7
        await web.call("catalog.BatchPutProducts", products=caps)
        await web.call("inventory.Adjust", product_id="M", difference=1, request_id="new")
        ann = Shopper(web)
        ann.url = "/search?q=cap"
        await ann.reload_until("Size S 1 M 1")
        await ann.register("ann")  # Ends on the home page, which caches the variants in the index.
        for url in ("/", "/search?q=cap", "/search?q=cap&sort=price_ascending"):
            page = await ann.open(url)
            assert "/product/S" not in page.find_links("/product/")
            assert "Cap $7.00" in page.text
            assert "Sold out" not in page.text
        for page in (await ann.open("/product/M"), await ann.add_to_cart("M")):
            assert "Cap" not in page.text.partition("Popular picks")[2]
        await web.call("wishlist.AddWish", user_id=ann.user_id, product_id="S")
        for url in ("/search?attribute=size:S", "/search?q=cap&max_price=6", "/wishlist"):
            assert "Cap $5.00 Sold out" in (await ann.open(url)).text
