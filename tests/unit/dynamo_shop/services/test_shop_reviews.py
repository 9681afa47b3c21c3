"""Reviews, ratings, moderation and privacy."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from shop.catalog import confirm_order, product, put_products, refusal
from shop.server import FakeTables, running_shop
from shop.simulation import SimulatedShop
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import catalog_pb2, privacy_pb2, review_pb2_grpc
from dynamo_protos.shop import review_pb2 as pb
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.settings import Feature
from dynamo_shop.services.review import logic, reader


@pytest.fixture
async def shop() -> AsyncIterator[Any]:
    tables = FakeTables()
    tables.known.clear()
    shop: Any
    async with running_shop(names=["catalog", "order", "review"], tables=tables) as shop:
        shop.reviews = review_pb2_grpc.ReviewServiceStub(shop.channel)
        await put_products(shop, product("mug"), product("pot"))
        yield shop


async def put(shop: Any, user_id: str, stars: int = 5, product_id: str = "mug", **more: Any) -> Any:
    review = pb.Review(product_id=product_id, user_id=user_id, stars=stars, **more)
    return await shop.reviews.PutReview(pb.PutReviewRequest(review=review), timeout=30)


async def page(shop: Any, **fields: Any) -> Any:
    request = pb.ListProductReviewsRequest(product_id="mug", **fields)
    return await shop.reviews.ListProductReviews(request, timeout=30)


async def test_racing_reviews_count_once_per_user_and_equal_a_recount(shop: Any) -> None:
    await asyncio.gather(*(put(shop, f"user{n % 7}", n % 5 + 1) for n in range(21)))
    response, reviews = await page(shop, limit=3), []
    assert "user" not in response.next_page_token
    while reviews.extend(response.reviews) or response.next_page_token:
        response = await page(shop, limit=3, page_token=response.next_page_token)
    assert sorted(each.user_id for each in reviews) == [f"user{n}" for n in range(7)]
    stars = [each.stars for each in reviews]
    assert (response.rating.count, response.rating.average) == (7, sum(stars) / 7)
    assert response.rating.histogram == [stars.count(n) for n in (1, 2, 3, 4, 5)]
    request = pb.BatchGetRatingsRequest(product_ids=["pot", "mug"])
    assert [each.count for each in (await shop.reviews.BatchGetRatings(request)).ratings] == [0, 7]


async def test_only_a_buyer_is_verified(shop: Any) -> None:
    await confirm_order(shop, "order1", "ann", "mug")
    assert (await put(shop, "ann")).verified_purchase
    assert not (await put(shop, "ann", product_id="pot")).verified_purchase
    assert not (await put(shop, "bob", verified_purchase=True)).verified_purchase


async def test_a_hidden_review_stays_hidden_when_edited(shop: Any) -> None:
    await put(shop, "ann", 1)
    hide = pb.ModerateReviewRequest(product_id="mug", user_id="ann", hidden=True)
    await shop.reviews.ModerateReview(hide)
    assert (await put(shop, "ann", 2)).hidden
    assert ((await page(shop)).reviews, (await page(shop)).rating.count) == ([], 0)
    assert len((await page(shop, include_hidden=True)).reviews) == 1
    hide.hidden = False
    await shop.reviews.ModerateReview(hide)
    assert (await page(shop)).rating.average == 2
    hide.user_id = "bob"
    assert (await refusal(shop.reviews.ModerateReview(hide))).code == "NOT_FOUND"


async def test_bad_reviews_and_the_review_limit(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    assert (await refusal(put(shop, "ann", 6))).field == "review.stars"
    assert (await refusal(put(shop, "ann", text="x" * 4_001))).field == "review.text"
    assert (await refusal(put(shop, "ann", product_id="pan"))).code == "NOT_FOUND"
    assert (await refusal(page(shop, page_token="?"))).field == "page_token"
    assert not shop.tables.dump()["shop_review"]
    monkeypatch.setattr("dynamo_shop.services.review.servicer.REVIEWS_MAX", 1)
    await put(shop, "ann")
    assert (await put(shop, "ann", 3)).stars == 3
    assert (await refusal(put(shop, "bob"))).code == "RESOURCE_EXHAUSTED"


async def test_submissions_can_be_switched_off_and_on(shop: Any) -> None:
    await put(shop, "ann")
    shop.flags.apply({Feature.REVIEW_SUBMISSION.value.name: False})
    assert (await refusal(put(shop, "bob"))).reason == "DEGRADED"
    assert (await page(shop)).rating.count == 1
    shop.flags.apply({})
    await put(shop, "bob")
    assert (await page(shop)).rating.count == 2


async def test_reviews_are_exported_and_erased(shop: Any) -> None:
    for product_id in ("mug", "pot"):
        await put(shop, "ann", product_id=product_id, text=f"My {product_id}")
    await put(shop, "bob", 2)
    ann = privacy_pb2.UserDataRequest(user_id="ann")
    records = (await shop.reviews.ExportUserData(ann)).records
    assert [json.loads(each.json)["text"] for each in records] == ["My mug", "My pot"]
    for _ in range(2):
        assert not (await shop.reviews.EraseUserData(ann)).pending
    assert "ann" not in repr(shop.tables.dump())
    assert (await page(shop)).rating.average == 2


def test_a_popular_product_is_rated_from_its_summary_which_misses_no_change() -> None:
    async def run() -> None:
        simulated, rows = SimulatedShop(1, faults=0.0, services=("review",)), list[bytes]()
        table, stub = simulated.store.strong("shop_review"), simulated.start().stub("review", None)
        for number in range(100):
            review = logic.Review("mug", f"u{number}", 1 + number % 2, "", "", "", False, False)
            value = logic.as_value(review._replace(written_ms=number))
            await table.put("mug", value, sort_key=review.user_id)
        query = table.query

        async def count_rows(key: str, **options: Any) -> Any:
            async for entry in query(key, **options):
                rows.append(entry.sort_key)
                yield entry

        async def read_later() -> tuple[list[int], str, bool]:
            await passing(reader.CACHE_TTL_S + 1)
            rows.clear()
            first = await stub.ListProductReviews(pb.ListProductReviewsRequest(product_id="mug"), 5)
            assert (len(first.reviews), bool(first.next_page_token)) == (20, True)
            return first.rating.histogram[:2], first.reviews[0].user_id, len(rows) <= reader.NEWEST

        table.query = count_rows
        assert await read_later() == ([50, 50], "u99", False)
        assert await read_later() == ([50, 50], "u99", True)
        await stub.DeleteReview(pb.DeleteReviewRequest(product_id="mug", user_id="u99"), 5)
        assert "u99" not in repr(simulated.store.dump())
        assert await read_later() == ([50, 49], "u98", False)
        await table.delete("mug", sort_key="u98")  # as a write that is still in flight
        await passing(reader.WRITE_MS / 1000)
        assert await read_later() == ([49, 49], "u97", False)
        assert await read_later() == ([49, 49], "u97", True)

    run_virtually(run())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_group_summaries_equal_a_recount_after_faults_moves_and_an_upgrade(seed: int) -> None:
    async def run() -> None:
        simulated, rng = (
            SimulatedShop(seed, faults=0.0, services=("catalog", "review")),
            Random(seed),
        )
        table, groups = simulated.store.strong("shop_review"), dict.fromkeys("abcde", "g")
        for id in "ab":  # as an earlier release has left them
            await table.put(id, logic.as_value(logic.Review(id, id, 1, "", "", "")), sort_key=id)
        process, _ = simulated.start(), simulated.start()
        catalog, stub = process.stub("catalog", None), process.stub("review", None)

        async def move(id: str) -> None:
            request = catalog_pb2.PutProductRequest(product=product(id, group_id=groups[id]))
            await catalog.PutProduct(request, 5)

        async def change(id: str, name: str) -> None:
            user_id = name + id  # one user's simultaneous reviews would have no order
            with suppress(PeerFailed):
                if rng.random() < 0.3:
                    await stub.DeleteReview(
                        pb.DeleteReviewRequest(product_id=id, user_id=user_id), 5
                    )
                else:
                    review = pb.Review(product_id=id, user_id=user_id, stars=rng.randint(1, 5))
                    await stub.PutReview(pb.PutReviewRequest(review=review), 5)

        await asyncio.gather(*map(move, groups))
        for _ in range(3):
            simulated.faults = 0.05
            await asyncio.gather(
                *(change(rng.choice("abcde"), rng.choice("uvw")) for _ in range(15))
            )
            simulated.faults = 0.0
            for id in rng.sample("abcde", 2):
                groups[id] = rng.choice(["", "g", "h"])
                await move(id)
            await passing(reader.WRITE_MS / 1000 + reader.CACHE_TTL_S + 20)
            stored = [
                logic.from_value(value) for (_, user), (value,) in table.dump().items() if user
            ]
            for id, group in groups.items():
                ids = {other for other in groups if group and groups[other] == group} | {id}
                expected = logic.sort_reviews(each for each in stored if each.product_id in ids)
                request = pb.ListProductReviewsRequest(product_id=id, with_variants=True)
                found = await stub.ListProductReviews(request, 5)
                assert found.reviews == [*map(logic.to_proto, expected[:20])]
                assert found.rating.histogram == logic.summarize_variant(expected, 0).histogram

    run_virtually(run())


async def test_an_erased_reviewer_leaves_the_summary_of_the_group(shop: Any) -> None:
    await put_products(shop, product("cup", group_id="cups"))
    await put(shop, "ann", product_id="cup")
    assert "ann" in repr(shop.tables.dump()["shop_review"][b"group cups", b""])
    await shop.reviews.EraseUserData(privacy_pb2.UserDataRequest(user_id="ann"))
    assert "ann" not in repr(shop.tables.dump())


@pytest.mark.parametrize("include_hidden", [False, True])
@pytest.mark.parametrize("size", [1, 3, 8])
def test_a_groups_pages_need_only_the_planned_reads(include_hidden: bool, size: int) -> None:
    rng, newest = Random(size), 3
    stored = [
        logic.Review(rng.choice("aaaabbcdef"), f"u{n}", 3, "", "", "", False, n % 4 == 0, n // 2)
        for n in range(60)
    ]
    group = {
        id: logic.summarize_variant((each for each in stored if each.product_id == id), newest)
        for id in "abcdef"
    }
    listed = [each for each in logic.sort_reviews(stored) if include_hidden or not each.hidden]
    for at, after in enumerate([None, *(each.position for each in listed)]):
        query = logic.PageQuery(after, size, include_hidden)
        named, whole = logic.plan_page(group, query, newest)
        users = {each.user_id for each in named}
        read = (each for each in stored if each.user_id in users or each.product_id in whole)
        assert query.select(read) == listed[at : at + size]
        assert len(whole) <= (at + size - 1) // newest


def test_a_groups_summary_corrects_itself_after_a_rollback() -> None:
    async def run() -> None:
        simulated = SimulatedShop(1, faults=0.0, services=("catalog", "review"))
        process = simulated.start()
        catalog, stub = process.stub("catalog", None), process.stub("review", None)
        for id in "abc":
            await catalog.PutProduct(
                catalog_pb2.PutProductRequest(product=product(id, group_id="g")), 5
            )
        for id in "ab":
            review = pb.Review(product_id=id, user_id="ann", stars=5)
            await stub.PutReview(pb.PutReviewRequest(review=review), 5)
        await passing(reader.WRITE_MS / 1000 + 60)
        table = simulated.store.strong("shop_review")
        await table.delete("a", sort_key="ann")  # as release 0.8.0 does it
        for id in "bc":
            await table.put(
                id, logic.as_value(logic.Review(id, "bob", 1, "", "", "")), sort_key="bob"
            )
        simulated.start()
        await passing(reader.CACHE_TTL_S + 5)
        request = pb.ListProductReviewsRequest(product_id="a", with_variants=True)
        assert (await stub.ListProductReviews(request, 5)).rating.histogram == [2, 0, 0, 0, 1]
        summary = await table.get("group g")
        simulated.start()
        await passing(5)
        assert (await table.get("group g")).version == summary.version

    run_virtually(run())
