"""Carts that are changed on two sides of a partition, each with a service and a store of its own,
and what both show once they have met. The store's own code joins their records.
"""

import asyncio
from typing import Any

import pytest
from shop_store import Fault, MemoryStore

from dynamo.crdt.entries import Entry, Removal
from dynamo_client import MSGPACK, OutcomeUnknown
from dynamo_protos.shop import cart_pb2, common_pb2
from dynamo_shop.cart import documents
from dynamo_shop.cart.documents import FACTS_MAX, LINES_APART_MAX, PARTS_MAX, parts_of
from dynamo_shop.cart.logic import MARKS_MAX, REMEMBER_MS, REMEMBERED_MAX, Cart, Mark, merged
from dynamo_shop.cart.servicer import CartService
from dynamo_shop.domain.errors import Refused, Unreadable
from dynamo_shop.runtime.service import Host

Lines = dict[str, int]


class Side:
    """A cart service and the replicas that it reaches."""

    def __init__(self) -> None:
        self.now_ms, self.faults = 10**12, list[Fault | None]()
        store = MemoryStore(self._disturb)
        self.table = store.table("shop_cart")
        host: Any = Host(None, store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self._service = CartService(host)

    async def add(self, product_id: str, quantity: int, request_id: str, who: str = "ann") -> Lines:
        return await self._ask("AddItem", who, product_id, request_id, quantity=quantity)

    async def set(self, product_id: str, quantity: int, request_id: str) -> Lines:
        return await self._ask("SetQuantity", "ann", product_id, request_id, quantity=quantity)

    async def remove(self, product_id: str, request_id: str) -> Lines:
        return await self._ask("RemoveItem", "ann", product_id, request_id)

    async def add_all(self, quantities: Lines, request_id: str) -> Lines:
        lines = [common_pb2.Line(product_id=id, quantity=n) for id, n in quantities.items()]
        request = cart_pb2.AddItemsRequest(cart_id="ann", lines=lines, request_id=request_id)
        return lines_of(await self.call("AddItems", request))

    async def merge(self, guest: str) -> Lines:
        request = cart_pb2.MergeCartsRequest(source_cart_id=guest, cart_id="ann")
        return lines_of(await self.call("MergeCarts", request))

    async def cart(self, who: str = "ann") -> cart_pb2.Cart:
        cart: cart_pb2.Cart = await self.call("GetCart", cart_pb2.GetCartRequest(cart_id=who))
        return cart

    async def buy(self, seen: cart_pb2.Cart, order_id: str) -> Lines:
        """What checkout does at the end."""
        request = cart_pb2.ClearObservedRequest(
            cart_id="ann", context=seen.context, request_id=order_id
        )
        return lines_of(await self.call("ClearObserved", request))

    async def call(self, method: str, request: Any) -> Any:
        return await getattr(CartService, method).__wrapped__(self._service, request, 1000)

    async def _ask(
        self, method: str, who: str, product_id: str, request_id: str, **more: int
    ) -> Lines:
        request = getattr(cart_pb2, f"{method}Request")(
            cart_id=who, product_id=product_id, request_id=request_id, **more
        )
        return lines_of(await self.call(method, request))

    async def _disturb(self, table: str, writes: bool) -> Fault | None:
        await asyncio.sleep(0)  # others come in between
        return self.faults.pop(0) if writes and self.faults else None


def lines_of(cart: cart_pb2.Cart) -> Lines:
    return {line.product_id: line.quantity for line in cart.lines}


async def met(*sides: Side) -> Lines:
    """What all show alike once the partition is over."""
    for side in (*sides, *sides):
        for other in sides:
            side.table.hear(other.table)
    first, *others = [lines_of(await side.cart()) for side in sides]
    assert others == [first] * len(others)
    return first


@pytest.fixture
async def sides() -> tuple[Side, Side]:
    """Both know a cart with two mugs, added by the request `a`."""
    here, there = Side(), Side()
    await here.add("mug", 2, "a")
    assert await met(here, there) == {"mug": 2}
    return here, there


async def test_additions_on_both_sides_add_up(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await here.add("mug", 1, "b")
    await there.add("mug", 4, "c")
    await there.add("cup", 1, "d")
    assert await met(here, there) == {"mug": 7, "cup": 1}


async def test_a_request_that_reaches_both_sides_counts_once(sides: tuple[Side, Side]) -> None:
    here, there = sides
    for side in sides:
        await side.add("mug", 1, "b")
        await side.add_all({"cup": 1, "pot": 2}, "c")
        side.now_ms += 5
    assert await met(here, there) == {"mug": 3, "cup": 1, "pot": 2}


async def test_what_is_added_beside_a_removal_stays_alone(sides: tuple[Side, Side]) -> None:
    here, there = sides
    assert await here.remove("mug", "b") == {}
    assert await there.add("mug", 3, "c") == {"mug": 5}
    assert await met(here, there) == {"mug": 3}


async def test_a_retry_on_the_side_that_knows_of_no_removal_brings_nothing_back(
    sides: tuple[Side, Side],
) -> None:
    here, there = sides
    await here.add("cup", 1, "b")
    await here.remove("cup", "c")
    assert await there.add("cup", 1, "b") == {"mug": 2, "cup": 1}
    assert await met(here, there) == {"mug": 2}


async def test_what_is_added_beside_a_quantity_comes_on_top(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await here.set("mug", 9, "b")
    await there.add("mug", 3, "c")
    assert await met(here, there) == {"mug": 12}


async def test_of_two_quantities_at_one_time_the_latest_counts(sides: tuple[Side, Side]) -> None:
    here, there = sides
    there.now_ms += 1
    await there.set("mug", 4, "c")
    await here.set("mug", 9, "b")
    assert await met(here, there) == {"mug": 4}


async def test_a_purchase_takes_what_it_saw_and_nothing_else(sides: tuple[Side, Side]) -> None:
    here, there = sides
    seen = await here.cart()
    await there.add("mug", 1, "b")
    await here.add("cup", 1, "c")
    for _ in range(2):
        assert await here.buy(seen, "order") == {"cup": 1}
    assert await met(here, there) == {"mug": 1, "cup": 1}
    assert await there.buy(seen, "order") == {"mug": 1, "cup": 1}


async def test_what_was_bought_leaves_the_side_that_had_yet_to_hear_of_it(
    sides: tuple[Side, Side],
) -> None:
    here, there = sides
    await here.add("cup", 1, "b")
    assert await there.buy(await here.cart(), "order") == {}
    assert await met(here, there) == {}


async def test_both_sides_tell_a_purchase_the_same_content(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await there.add("cup", 1, "b")
    await here.add("mug", 1, "c")
    await met(here, there)
    await here.add("mug", 1, "c")
    assert (await here.cart()).context == (await there.cart()).context


async def test_a_guests_cart_is_merged_once_by_many_on_both_sides(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await here.add("pot", 3, "x", who="guest")
    await here.add("mug", 1, "a", who="guest")
    await met(here, there)
    for side in (here, there) * 4:
        assert await side.merge("guest") == {"mug": 3, "pot": 3}
    assert await met(here, there) == {"mug": 3, "pot": 3}
    assert lines_of(await there.cart("guest")) == {}


async def test_what_is_folded_beside_changes_loses_and_returns_nothing(
    sides: tuple[Side, Side], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(documents, "PARTS_MAX", 1)
    here, there = sides
    await here.remove("mug", "b")
    await there.add("cup", 1, "c")
    for number in range(3):  # each change folds, on both sides
        await here.add("pot", 1, f"h{number}")
        await there.add("mug", 1, f"t{number}")
    assert await met(here, there) == {"mug": 3, "cup": 1, "pot": 3}
    await here.add("pot", 1, "last")
    assert len(parts_of(here.table.told()[b"ann", b""][0])) == 4, "three lines, and what is over"
    assert await there.add("mug", 2, "a") == {"mug": 3, "cup": 1, "pot": 3}


async def test_a_cart_is_folded_when_it_has_too_many_parts() -> None:
    side = Side()
    for number in range(PARTS_MAX + 1):
        await side.add("mug", 1, f"r{number}")
    assert len(side.table.of(b"ann").values) == PARTS_MAX + 1
    side.faults = [Fault.LOST]
    with pytest.raises(OutcomeUnknown):
        await side.add("mug", 1, "s")
    side.faults = []
    assert await side.add("mug", 1, "s") == {"mug": PARTS_MAX + 2}
    assert len(side.table.of(b"ann").values) == 1
    assert lines_of(await side.cart()) == {"mug": PARTS_MAX + 2}


async def test_a_cart_that_says_too_much_again_is_folded() -> None:
    side, products = Side(), {f"p{number}": 1 for number in range(400)}
    for number in range(FACTS_MAX // 400 + 2):
        await side.add("mug", 1, f"r{number}")
        await side.add_all(products, "list")
    parts = parts_of(side.table.told()[b"ann", b""][0])
    assert sum(len(part.marks) for part in parts) < FACTS_MAX
    assert lines_of(await side.cart()) == products | {"mug": FACTS_MAX // 400 + 2}


async def test_a_fold_that_fails_is_left_to_the_next_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(documents, "PARTS_MAX", 0)
    side = Side()
    await side.add("mug", 1, "a")
    side.faults = [None, Fault.LOST]
    assert await side.add("mug", 1, "b") == {"mug": 2}
    assert not side.faults
    assert len(side.table.of(b"ann").values) == 2
    assert await side.add("mug", 1, "c") == {"mug": 3}
    assert len(side.table.of(b"ann").values) == 1


async def test_a_change_writes_no_more_than_it_brings(sides: tuple[Side, Side]) -> None:
    """And takes nothing out: a node that lacks what was seen can take it."""
    here, _ = sides
    await here.add_all({f"p{number}": 1 for number in range(499)}, "list")
    for change in (here.add("mug", 1, "b"), here.set("mug", 1, "c"), here.remove("mug", "d")):
        await change
        entries = here.table.changes[-1]
        assert not any(isinstance(entry, Removal) for entry in entries)
        assert sum(len(entry.content) for entry in entries if isinstance(entry, Entry)) < 100


async def test_a_list_is_one_change_however_long(sides: tuple[Side, Side]) -> None:
    here, _ = sides
    for count in (LINES_APART_MAX, LINES_APART_MAX + 1, 499):
        before = len(here.table.changes)
        await here.add_all({f"p{number}": 1 for number in range(count)}, f"list{count}")
        assert len(here.table.changes) == before + 1
    assert len(lines_of(await here.cart())) == 500


async def test_a_change_that_one_replica_alone_had_is_safe_once_it_is_acknowledged(
    sides: tuple[Side, Side],
) -> None:
    """With what it took away: else the two mugs would be there beside the one."""
    here, lonely = sides
    await lonely.set("mug", 1, "b")  # the answer was lost, and nobody else has heard of it
    here.table.beside = lonely.table
    again = here.set("mug", 1, "b")
    await asyncio.gather(here.add("cup", 1, "c"), again, here.add("pot", 1, "d"))
    here.table.beside = None
    assert lines_of(await here.cart()) == {"mug": 1, "cup": 1, "pot": 1}


async def test_a_merge_that_one_replica_alone_had_is_safe_before_the_guests_cart_is_empty(
    sides: tuple[Side, Side],
) -> None:
    here, lonely = sides
    for side in sides:
        await side.add("cup", 1, "x", who="guest")
    await lonely.merge("guest")
    await here.add("pot", 1, "y", who="guest")
    del lonely.table.records[b"guest"]  # its end was not heard of here
    here.table.beside = lonely.table
    assert await here.merge("guest") == {"mug": 2, "cup": 1, "pot": 1}
    here.table.beside = None
    assert lines_of(await here.cart()) == {"mug": 2, "cup": 1, "pot": 1}


async def test_what_is_over_is_remembered_for_a_day_and_then_leaves_the_table(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    side = Side()
    await side.add("mug", 2, "a")
    await side.remove("mug", "b")
    side.now_ms += REMEMBER_MS
    assert await side.add("mug", 2, "a") == {}
    monkeypatch.setattr(documents, "PARTS_MAX", 0)
    side.now_ms += 1
    assert await side.add("cup", 1, "c") == {"cup": 1}
    (cart,) = side.table.told()[b"ann", b""]
    assert cart == {"lines": {"cup": {(("c", "cup", 1, False, side.now_ms),)}}}


async def test_a_cart_shows_its_lines_to_who_looks_into_the_table(sides: tuple[Side, Side]) -> None:
    here, _ = sides
    await here.add("cup", 1, "b")
    (cart,) = here.table.told()[b"ann", b""]
    assert cart["lines"].keys() == {"mug", "cup"}


async def test_another_change_under_a_known_id_is_refused(sides: tuple[Side, Side]) -> None:
    with pytest.raises(Refused, match="another change"):
        await sides[1].add("cup", 2, "a")
    assert lines_of(await sides[1].cart()) == {"mug": 2}


def test_the_fullest_cart_fits_one_change_of_the_store() -> None:
    id = "x" * 58
    marks = {
        f"{id}{i:06}": Mark(f"{id}{i % 500:06}", 10_000, False, 1 << 41) for i in range(MARKS_MAX)
    }
    cart = Cart(marks, {f"{id}{i:06}": 1 << 41 for i in range(10_000, 10_000 + REMEMBERED_MAX)})
    parts = [part for _, part in documents.lines_of(cart)], sorted(cart.removed.items())
    assert FACTS_MAX / (MARKS_MAX + REMEMBERED_MAX) * len(MSGPACK.encode(parts)) < 1 << 20


@pytest.mark.parametrize(
    "document",
    [
        {"format": 2},
        {"lines": 5},
        {"lines": {"mug": {("r",)}}},
        {"removed": {("r", 1)}},
        {"removed": {(("r", "soon"),)}},
    ],
)
def test_what_is_no_cart_is_told(document: Any) -> None:
    with pytest.raises(Unreadable):
        parts_of(document)


def test_a_cart_reads_back_from_its_parts() -> None:
    marks = {f"r{i}": Mark(f"p{i}", i + 1, i % 2 == 0, i) for i in range(LINES_APART_MAX)}
    cart = Cart(marks, {"s": 7})
    for more in ({}, {"t": Mark("one-more", 1, False, 0)}):
        whole = cart._replace(marks=marks | more)
        lines = {name: {part} for name, part in documents.lines_of(whole)}
        assert len(lines) == (1 if more else LINES_APART_MAX)
        assert merged(parts_of({"lines": lines, "removed": {(("s", 7),)}})) == whole
