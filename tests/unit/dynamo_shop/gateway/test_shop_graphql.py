"""GraphQL: results, policies, batching and limits."""

from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from graphql import build_client_schema, get_introspection_query
from shop.catalog import product
from shop.gateway import Client, Web, running_gateway

from dynamo_protos.shop import review_pb2
from dynamo_shop.domain.products.categories import split_categories
from dynamo_shop.gateway.graphql import loaders

pytestmark = pytest.mark.slow


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_gateway(tmp_path) as running:
        await running.stock("mug")
        yield running


async def ask(client: Client, query: str, **variables: Any) -> Any:
    return (await client.post("/graphql", json={"query": query, "variables": variables})).json()


def reasons(result: Any) -> list[str]:
    return [error["extensions"]["reason"] for error in result["errors"]]


def count_calls(web: Web) -> Counter[str]:
    """Return the number of calls so far by RPC name."""
    calls: Counter[str] = Counter()
    for metric in web.shop.server.running[0].servicer.calls.metrics.registry.collect():
        for sample in metric.samples:
            if sample.name == "shop_call_seconds_count":
                calls[sample.labels["method"].rpartition("/")[2]] += int(sample.value)
    return calls


async def test_one_query_spans_several_services(web: Web) -> None:
    ann = await web.sign_up("ann")
    await ann.buy("mug")
    review = review_pb2.Review(product_id="mug", user_id=ann.user_id, stars=4, text="Holds tea")
    await web.call("review.PutReview", review=review)
    query = """{
        me { email roles }
        orders { orders { state lines { quantity price { amount } product { name } } } }
        product(productId: "mug") { rating { average } reviews { reviews { text } } }
        missing: product(productId: "none") { name }
    }"""
    line = {"quantity": 1, "price": {"amount": "8.99"}, "product": {"name": "Mug"}}
    assert await ask(ann, query) == {
        "data": {
            "me": {"email": ann.email, "roles": ["customer"]},
            "orders": {"orders": [{"state": "confirmed", "lines": [line]}]},
            "product": {"rating": {"average": 4}, "reviews": {"reviews": [{"text": "Holds tea"}]}},
            "missing": None,
        }
    }


async def test_a_product_lists_no_path_as_a_category(web: Web) -> None:
    watch = product("watch", "Watch", categories=split_categories("Men > Watches, Women > Sale"))
    await web.call("catalog.PutProduct", product=watch)
    found = await ask(web.guest(), '{ product(productId: "watch") { categories } }')
    assert found["data"]["product"]["categories"] == ["Men", "Watches", "Women", "Sale"]


async def test_policies_apply_to_each_field(web: Web) -> None:
    order_id = await (await web.sign_up("ann")).buy("mug")
    query = "query($id: String!) { order(orderId: $id) { orderId } cart { lines { quantity } } }"
    for client, reason in (
        (web.guest(), "UNAUTHENTICATED"),
        (await web.sign_up("bob"), "NOT_FOUND"),
    ):
        result = await ask(client, query, id=order_id)
        assert (result["data"], reasons(result)) == (
            {"order": None, "cart": {"lines": []}},
            [reason],
        )


async def test_lookups_are_batched_and_bounded(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    guest = web.guest()
    for number in range(5):
        await web.stock(f"p{number}")
        await guest.ok("POST", "/api/cart/items", product_id=f"p{number}", quantity=1)
    before, query = count_calls(web), "{ cart { lines { product { name rating { count } } } } }"
    assert len((await ask(guest, query))["data"]["cart"]["lines"]) == 5
    calls = count_calls(web) - before
    assert (calls["BatchGetProducts"], calls["BatchGetRatings"], calls["GetProduct"]) == (1, 1, 0)
    monkeypatch.setattr(loaders, "CALLS_MAX", 2)
    assert set(reasons(await ask(guest, query))) == {"TOO_COMPLEX"}


async def test_oversized_queries_do_not_run(web: Web) -> None:
    def nest(levels: int) -> str:
        return (
            '{ product(productId: "mug") '
            + "{ variants " * levels
            + "{ name }"
            + "}" * (levels + 1)
        )

    doubling = "".join(f"fragment f{n} on Query {{ ...f{n + 1} ...f{n + 1} }}" for n in range(50))
    before = count_calls(web)
    for query, problem in [
        (nest(7), "depth"),
        (nest(3), "cost"),
        ("{ ...f0 } " + doubling + "fragment f50 on Query { me { name } }", "cost"),
        ("{ ...a } fragment a on Query { ...a }", "within itself"),
        ("{" + "me { name } " * 200 + "}", "tokens"),
        ("{a" * 295, ""),
    ]:
        response = await web.guest().post("/graphql", json={"query": query})
        assert response.status_code == 400
        assert problem in response.json()["errors"][0]["message"]
    assert count_calls(web) == before
    assert "errors" not in await ask(web.guest(), nest(2))


async def test_schema_is_read_only_and_can_be_introspected(web: Web) -> None:
    guest = web.guest()
    schema = build_client_schema((await ask(guest, get_introspection_query()))["data"])
    assert (schema.mutation_type, schema.subscription_type) == (None, None)
    two = "query a { me { name } } query b { me { name } }"
    bodies = [{}, {"query": 1}, {"query": ""}, {"query": "mutation { me }"}, {"query": two}]
    bodies += [{"query": two, "operationName": "c"}, {"query": "{ me { name } }", "variables": []}]
    for body in bodies:
        assert (await guest.post("/graphql", json=body)).status_code in (400, 422), body
    assert "errors" not in (await guest.get("/graphql?query={products{name}}")).json()
