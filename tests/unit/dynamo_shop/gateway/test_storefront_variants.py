"""What the variants of a product share on its pages, and the links between them."""

from collections.abc import AsyncIterator
from pathlib import Path
from random import Random

import pytest
from shop.catalog import background_work, confirm_order, product
from shop.gateway import Web
from shop.pages import Shopper, running_storefront

from dynamo_shop.gateway.storefront.variant_links import link_variants

pytestmark = pytest.mark.slow


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_storefront(tmp_path) as web:
        shirts = [
            product(size, "Shirt", group_id="shirt", attributes={"size": size}, description=text)
            for size, text in {"S": "Linen", "M": "Linen", "L": "Roomy"}.items()
        ]
        await web.call("catalog.BatchPutProducts", products=shirts)
        yield web


def test_links_lead_to_every_variant() -> None:
    rng = Random(1)
    for _ in range(300):
        group = [
            product(str(id), attributes={k: rng.choice("xy") for k in "abc" if rng.random() < 0.8})
            for id in range(rng.randint(1, 7))
        ]
        reached = [group[0]]
        for page in reached:
            for _, values in link_variants(page, group):
                reached += [each for each in values.values() if each not in reached]
        assert len(reached) == len(group), group


async def test_variants_share_their_reviews(web: Web) -> None:
    ann = await Shopper(web).register("ann")
    await confirm_order(web.shop, "order1", ann.user_id, "L")
    earlier = {"product_id": "L", "user_id": "bob", "stars": 2, "title": "Baggy"}
    await web.call("review.PutReview", review=earlier)
    for size, title in (("S", "Tight"), ("M", "Comfortable")):
        await ann.open(f"/product/{size}")
        await ann.submit("/review", stars="4", title=title)
    for size in "SML":
        text = (await ann.open(f"/product/{size}")).text
        assert all(each in text for each in ("2 reviews", "Baggy", "Comfortable", "Verified"))
    assert "No reviews yet" in (await ann.open("/product/mug")).text
    for with_variants, counts in ((True, [2, 0]), (False, [1, 0])):
        found = await web.call(
            "review.BatchGetRatings", product_ids=["L", "gone"], with_variants=with_variants
        )
        assert [each.count for each in found.ratings] == counts


async def test_a_description_is_edited_once(web: Web) -> None:
    async def read_descriptions() -> list[str]:
        found = await web.call("catalog.BatchGetProducts", product_ids=list("SML"))
        return [each.description for each in found.products]

    sam = await Shopper(web).register("sam", "staff")
    await sam.open("/staff/products/S/edit")
    await sam.submit("/edit", description="Hemp")
    assert await read_descriptions() == ["Hemp", "Hemp", "Roomy"]
    await sam.submit("/edit", description="Slim", own_description="on")
    assert await read_descriptions() == ["Slim", "Hemp", "Roomy"]


async def test_a_category_is_the_same_however_it_was_entered(web: Web) -> None:
    tea = product("tea", "Tea", categories=["FOOD,  Drink"])
    await web.call("catalog.PutProduct", product=tea)
    sam = await Shopper(web).register("sam", "staff")
    shown = (await sam.open("/staff/products/tea/edit")).find_form("/edit")[1]["categories"]
    await sam.open("/staff/products/mug/edit")
    await sam.submit("/edit", categories=f"{shown.title()} > Cups, cups")
    async with background_work(web.shop, "search"):
        sam.url = "/search?category=Food,+drink"
        await sam.reload_until("2 products")
        found = await web.call("search.Search")
    assert {each.value: each.count for each in found.categories} == {"Food, Drink": 2, "Cups": 1}


async def test_promotions_and_tax_accept_a_category_as_pages_show_it(web: Web) -> None:
    await web.call("catalog.PutProduct", product=product("tea", "Tea", categories=["Food, Drink"]))
    sam = await Shopper(web).register("sam", "staff")
    async with background_work(web.shop, "search"):
        sam.url = "/search?category=Food,+drink"
        await sam.reload_until("1 product")
        await sam.open("/staff/promotions")
        await sam.submit("/promotions", name="Tea", percent="5", categories="Cups, food, drink")
    (promotion,) = (await web.call("pricing.ListPromotions")).promotions
    assert promotion.categories == ["Cups", "Food, Drink"]
    await sam.open("/staff/tax")
    await sam.submit("/staff/tax", country="France", category=r"Food\, Drink", percent="5")
    assert (await web.call("pricing.GetTaxTable")).rates[0].category == "Food, Drink"
