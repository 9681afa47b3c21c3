"""The CRDT API, including lost responses."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Any

import pytest
from fakes.cluster import FakeCluster, Rule, fake_cluster, hang_up, lost_answer, refuse, silent

from dynamo.coordination.failures import ARRIVED_LATE
from dynamo.crdt.entries import CHANGES_MAX
from dynamo.messages.kv import OUTCOME_REQUEST, PUT
from dynamo_client import (
    CannotEncode,
    Database,
    InvalidRequest,
    OutcomeUnknown,
    connect,
)
from dynamo_client.documents import Set


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture(params=["client", "server"])
async def db(cluster: FakeCluster, request: pytest.FixtureRequest) -> AsyncIterator[Database]:
    async with connect(cluster.seeds, reads=request.param) as db:
        yield db


async def test_counter_sums_concurrent_increments(db: Database) -> None:
    likes = db.table("document").counter("post")
    assert await likes.get() == 0
    await asyncio.gather(*(likes.add(amount) for amount in range(-5, 20)))
    assert await likes.get() == sum(range(-5, 20))


async def test_a_set_holds_what_was_added_and_not_removed(db: Database) -> None:
    tags = db.table("document").set("post", sort_key="tags")
    await asyncio.gather(*(tags.add(tag) for tag in ("red", "blue", ("a", 1), 7)))
    await tags.remove("red")
    await tags.remove("never there")
    assert await tags.get() == {"blue", ("a", 1), 7}
    await tags.clear()
    assert await tags.get() == set()


async def test_map_holds_every_field_type(db: Database) -> None:
    page = db.table("document").map("front")
    await page.counter("visits").add(3)
    await page.set("tags").add("news")
    await page.register("title").put("Yesterday")
    await page.register("title").put({"en": "Today"})
    await page.flag("public").enable()
    for number in (3, 9, 4.5):
        await page.maximum("best").put(number)
        await page.minimum("worst").put(number)
    await page.map("author").register("name").put("Zoë")
    assert await page.get() == {
        "visits": 3,
        "tags": {"news"},
        "title": {"en": "Today"},
        "public": True,
        "best": 9,
        "worst": 3,
        "author": {"name": "Zoë"},
    }
    await page.flag("public").disable()
    await page.maximum("best").clear()
    await page.register("title").clear()
    await page.remove("author")
    assert await page.get() == {"visits": 3, "tags": {"news"}, "worst": 3}
    assert not await page.flag("public").get()
    assert await page.maximum("best").get() is None
    await page.clear()
    assert await page.get() == {}


async def test_documents_are_queried_as_plain_values(db: Database) -> None:
    table = db.table("document")
    await table.counter("post", sort_key="likes").add(3)
    await table.set("post", sort_key="tags").add("red")
    found = {entry.sort_key: entry.value async for entry in table.query("post")}
    assert found == {b"likes": 3, b"tags": {"red"}}


async def test_an_item_is_read_and_deleted_like_any_other(db: Database) -> None:
    table = db.table("document")
    await table.counter("post").add(3)
    item = await table.get("post")
    assert item.value == 3
    await table.delete("post", item.context)
    assert not (await table.get("post")).found
    await table.counter("post").add(3)
    await table.delete("post")
    assert await table.counter("post").get() == 0


@pytest.mark.slow
@pytest.mark.parametrize("fault", [lost_answer, hang_up, silent])
async def test_increment_with_a_lost_response_counts_once(
    cluster: FakeCluster, db: Database, fault: Rule
) -> None:
    """The client checks the outcome and resends only if the increment was not applied."""
    likes = db.table("document").counter("post", timeout_ms=2000 if fault is silent else 20_000)
    for node in cluster.nodes.values():
        node.rule(PUT, fault, 1)
    await likes.add()
    await likes.add()
    assert await likes.get() == 2


@pytest.mark.slow
async def test_increment_with_an_unknown_outcome_is_not_resent(
    cluster: FakeCluster, db: Database
) -> None:
    for node in cluster.nodes.values():
        node.rule(PUT, silent)
        node.rule(OUTCOME_REQUEST, silent)
    with pytest.raises(OutcomeUnknown) as unknown:
        await db.table("document").counter("post", timeout_ms=200).add()
    assert len(cluster.requests(PUT)) == 1
    for node in cluster.nodes.values():
        node.clear()
    assert await db.outcome(unknown.value.operation_id) == "not applied"


async def test_increment_that_a_paused_node_refuses_as_late_is_resent(
    cluster: FakeCluster, db: Database
) -> None:
    """The first attempt has only half of the timeout."""
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(ARRIVED_LATE), 1)
    likes = db.table("document").counter("post")
    await likes.add()
    assert await likes.get() == 1


async def test_invalid_use_fails_before_sending(db: Database) -> None:
    documents, cart = db.table("document"), db.table("cart")
    with pytest.raises(InvalidRequest, match="plain values"):
        cart.counter("post")
    with pytest.raises(CannotEncode, match="CRDT table"):
        await documents.put("post", 5)
    await documents.counter("post").add(1)
    with pytest.raises(InvalidRequest, match="is a CRDT table"):
        await documents.update("post", sum)
    with pytest.raises(InvalidRequest, match="there is a counter in this item"):
        await documents.set("post").add("red")
    with pytest.raises(InvalidRequest):
        await documents.counter("post").add(1.5)  # type: ignore[arg-type]
    with pytest.raises(CannotEncode):
        await documents.set("tags").add({"a": 1})
    assert await documents.counter("post").get() == 1


async def test_a_session_reads_its_own_counts_at_r_1(db: Database) -> None:
    likes = db.session().table("document").counter("post", r=1)
    for number in range(1, 20):
        await likes.add()
        assert await likes.get() == number


async def test_atomic_block_is_one_change(cluster: FakeCluster, db: Database) -> None:
    cart = db.table("document").map("bob")
    await cart.counter("apples").add(3)
    await cart.register("coupon").put("old")
    before = len(cluster.requests(PUT))
    async with cart.atomic() as change:
        await change.remove("apples")
        await change.counter("pears").add(2)
        await change.counter("pears").add(1)
        await change.register("coupon").put("new")
        assert await change.get() == {"apples": 3, "coupon": "old"}
        assert await cart.get() == {"apples": 3, "coupon": "old"}
    assert len(cluster.requests(PUT)) == before + 1
    assert await cart.get() == {"pears": 3, "coupon": "new"}


async def test_concurrent_additions_survive_an_atomic_block(db: Database) -> None:
    """Checkout moves exactly the observed entries into the order."""
    cart = db.table("document").map("bob")
    await cart.set("lines").add("apples")
    async with cart.atomic() as change:
        lines = await change.set("lines").get()
        await cart.set("lines").add("pears")
        await change.set("lines").clear()
        await change.register("ordered").put(sorted(lines))
    assert await cart.get() == {"lines": {"pears"}, "ordered": ["apples"]}


async def add_atomically(
    tags: Set, elements: Iterable[Any], error: Exception | None = None
) -> None:
    """Add elements in one block, then raise `error` if given."""
    async with tags.atomic() as change:
        for element in elements:
            await change.add(element)
        if error is not None:
            raise error


async def test_after_an_error_in_a_block_nothing_is_changed(db: Database) -> None:
    tags = db.table("document").set("post")
    with pytest.raises(ZeroDivisionError):
        await add_atomically(tags, ["red"], ZeroDivisionError())
    assert await tags.get() == set()
    async with tags.atomic() as change:
        await add_atomically(change, ["red", "blue"])
        await change.remove("red")
        with pytest.raises(ZeroDivisionError):
            await add_atomically(change, ["grey"], ZeroDivisionError())
        await add_atomically(change, ["green"])
        assert await tags.get() == set()
    assert await tags.get() == {"blue", "green"}


async def test_a_block_may_be_empty_and_has_a_bound(db: Database) -> None:
    tags = db.table("document").set("post")
    async with tags.atomic() as change:
        await change.clear()
    await add_atomically(tags, range(CHANGES_MAX))
    with pytest.raises(InvalidRequest, match="1 to 64"):
        await add_atomically(tags, range(-1, CHANGES_MAX))
    assert await tags.get() == set(range(CHANGES_MAX))


@pytest.mark.parametrize("fault", [lost_answer, hang_up])
async def test_atomic_block_with_a_lost_response_applies_once(
    cluster: FakeCluster, db: Database, fault: Rule
) -> None:
    page = db.table("document").map("page", timeout_ms=20_000)
    for node in cluster.nodes.values():
        node.rule(PUT, fault, 1)
    async with page.atomic() as change:
        await change.counter("visits").add()
        await change.set("readers").add("alice")
    assert await page.get() == {"visits": 1, "readers": {"alice"}}


async def test_document_ttl(cluster: FakeCluster, db: Database) -> None:
    documents = db.table("document")
    assert not await documents.touch("bob", ttl="12h")
    await documents.map("bob", ttl="30m").counter("apples").add()
    assert cluster.requests(PUT)[-1][-1] == 30 * 60_000
    assert await documents.touch("bob", ttl="12h")
    assert (await documents.get("bob")).value == {"apples": 1}
