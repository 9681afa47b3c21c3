"""Lists that are longer than a page are complete, on the pages and over REST."""

from pathlib import Path

import pytest
from shop.gateway import Client, Web
from shop.pages import Shopper, enter_card, running_storefront

from dynamo_protos.shop import events_pb2

pytestmark = pytest.mark.slow

PAGE_SIZES = (
    "checkout.stuck.LISTED",
    "fraud.reviews.PAGE_MAX",
    "events.queues.MESSAGES_MAX",
    "catalog.servicer.VARIANTS_MAX",
    "catalog.servicer.FEATURED_MAX",
)
NAMES = ("ann", "bob", "cat")


@pytest.fixture(autouse=True)
def _short_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in PAGE_SIZES:
        monkeypatch.setattr(f"dynamo_shop.services.{name}", 2)


async def check_pages(client: Client, path: str, field: str) -> None:
    """Expect three different entries on two pages."""
    first = await client.ok("GET", path)
    second = (await client.get(path, params={"page_token": first["next_page_token"]})).json()
    assert (len(first[field]), len(second[field]), second["next_page_token"]) == (2, 1, "")
    assert second[field][0] not in first[field]
    assert (await client.get(path, params={"page_token": "é"})).status_code == 422


async def count_forms(staff: Shopper, path: str, parameter: str, action: str) -> list[int]:
    """Return how many forms have this action on the first and the second page."""
    first = await staff.open(path)
    (link,) = first.find_links(f"{path}?{parameter}=")
    pages = first, await staff.open(link)
    return [sum(action in url for url, _ in page.forms) for page in pages]


async def hold_three_purchases_for_review(web: Web) -> None:
    rule = {"rule_id": "all", "points": 75, "conditions": [{"feature": "units", "at_least": 1}]}
    await web.call("fraud.PutRules", rules=[rule])
    for name in NAMES:
        buyer = await Shopper(web).register(name)
        await buyer.add_to_cart("mug")
        await buyer.reach_payment()
        await buyer.submit("/payment", **enter_card())


async def test_staff_reach_every_review_stuck_purchase_and_dead_letter(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        sam, api = await Shopper(web).register("sam", "staff"), await web.sign_up("sue", "staff")
        await hold_three_purchases_for_review(web)
        await check_pages(api, "/api/admin/fraud/reviews", "assessments")
        assert await count_forms(sam, "/staff/fraud", "page", "/staff/fraud/") == [2, 1]

        first = await web.call("fraud.ListReviews")
        rest = await web.call("fraud.ListReviews", page_token=first.next_page_token)
        for case in (*first.assessments, *rest.assessments):
            await web.call("checkout.ParkSaga", order_id=case.order_id, note="Ask the bank")
        await check_pages(api, "/api/admin/sagas", "sagas")
        assert await count_forms(sam, "/staff/stuck", "sagas", "/retry") == [2, 1]
        assert "has several pages" in (await sam.open("/staff/orders")).text

        for queue in NAMES:
            await web.call("events.Enqueue", queue=queue, events=[events_pb2.Event(kind="lost")])
            while not (await web.call("events.ListDeadLetters", queue=queue)).messages:
                await web.call(
                    "events.ReceiveMessages", queue=queue, visibility_ms=1, receives_max=1
                )
        await check_pages(api, "/api/admin/dead-letters", "messages")
        assert await count_forms(sam, "/staff/stuck", "letters", "/dead-letters") == [2, 1]


async def test_every_variant_and_featured_product_is_listed(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        for size in ("L", "M", "S"):
            product = {"product_id": size, "name": "Shirt", "group_id": "shirt", "featured": True}
            product |= {"price": {"currency_code": "USD", "units": 9}, "attributes": {"size": size}}
            await web.call("catalog.PutProduct", product=product)
        await check_pages(web.guest(), "/api/variants/shirt", "products")
        await check_pages(web.guest(), "/api/featured", "products")
        assert "/product/S" in (await Shopper(web).open("/product/L")).find_links("/product/")
        query = '{ product(productId: "L") { variants { productId } } }'
        found = await web.guest().ok("POST", "/graphql", query=query)
        assert len(found["data"]["product"]["variants"]) == 3
