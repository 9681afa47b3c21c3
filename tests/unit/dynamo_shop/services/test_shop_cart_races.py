"""Carts changed on both sides of a partition, merged by the store's real CRDT code."""

import asyncio
from typing import Any

import pytest
from shop.store import Fault, MemoryStore

from dynamo.crdt.entries import Entry, Removal
from dynamo_client import MSGPACK, OutcomeUnknown
from dynamo_client.commerce import cart_document
from dynamo_client.commerce.cart_document import ENTRIES_MAX, PARTS_MAX, SEPARATE_LINES_MAX
from dynamo_client.commerce.cart_state import (
    EDITS_MAX,
    TOMBSTONE_TTL_MS,
    TOMBSTONES_MAX,
    CartState,
    LineEdit,
    merge_parts,
)
from dynamo_protos.shop import cart_pb2, common_pb2
from dynamo_shop.domain.errors import InvalidArgument, UnreadableValue
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.cart.documents import decode_parts
from dynamo_shop.services.cart.servicer import CartService

Lines = dict[str, int]


class Side:
    """A cart service and the replicas that it reaches."""

    def __init__(self) -> None:
        self.now_ms, self.faults = 10**12, list[Fault | None]()
        store = MemoryStore(self._inject_fault)
        self.table = store.table("shop_cart")
        host: Any = ServiceHost(Calls(), store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self._service = CartService(host)

    async def add(
        self, product_id: str, quantity: int, request_id: str, cart_id: str = "ann"
    ) -> Lines:
        return await self._change_line(
            "AddItem", cart_id, product_id, request_id, quantity=quantity
        )

    async def set(self, product_id: str, quantity: int, request_id: str) -> Lines:
        return await self._change_line(
            "SetQuantity", "ann", product_id, request_id, quantity=quantity
        )

    async def remove(self, product_id: str, request_id: str) -> Lines:
        return await self._change_line("RemoveItem", "ann", product_id, request_id)

    async def add_all(self, quantities: Lines, request_id: str) -> Lines:
        lines = [common_pb2.Line(product_id=id, quantity=n) for id, n in quantities.items()]
        request = cart_pb2.AddItemsRequest(cart_id="ann", lines=lines, request_id=request_id)
        return lines_of(await self.call("AddItems", request))

    async def merge(self, guest: str) -> Lines:
        request = cart_pb2.MergeCartsRequest(source_cart_id=guest, cart_id="ann")
        return lines_of(await self.call("MergeCarts", request))

    async def cart(self, cart_id: str = "ann") -> cart_pb2.Cart:
        cart: cart_pb2.Cart = await self.call("GetCart", cart_pb2.GetCartRequest(cart_id=cart_id))
        return cart

    async def buy(self, seen: cart_pb2.Cart, order_id: str) -> Lines:
        """Clear the observed items, as checkout does."""
        request = cart_pb2.ClearObservedRequest(
            cart_id="ann", context=seen.context, request_id=order_id
        )
        return lines_of(await self.call("ClearObserved", request))

    async def call(self, method: str, request: Any) -> Any:
        return await getattr(CartService, method).__wrapped__(self._service, request, 1000)

    async def _change_line(
        self, method: str, cart_id: str, product_id: str, request_id: str, **more: int
    ) -> Lines:
        request = getattr(cart_pb2, f"{method}Request")(
            cart_id=cart_id, product_id=product_id, request_id=request_id, **more
        )
        return lines_of(await self.call(method, request))

    async def _inject_fault(self, table: str, writes: bool) -> Fault | None:
        await asyncio.sleep(0)  # let other tasks interleave
        return self.faults.pop(0) if writes and self.faults else None


def lines_of(cart: cart_pb2.Cart) -> Lines:
    return {line.product_id: line.quantity for line in cart.lines}


async def converge(*sides: Side) -> Lines:
    """Heal the partition, assert convergence and return the lines."""
    for side in (*sides, *sides):
        for other in sides:
            side.table.sync_from(other.table)
    first, *others = [lines_of(await side.cart()) for side in sides]
    assert others == [first] * len(others)
    return first


@pytest.fixture
async def sides() -> tuple[Side, Side]:
    """Two sides that share a cart with two mugs, added by request `a`."""
    here, there = Side(), Side()
    await here.add("mug", 2, "a")
    assert await converge(here, there) == {"mug": 2}
    return here, there


async def test_additions_on_both_sides_add_up(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await here.add("mug", 1, "b")
    await there.add("mug", 4, "c")
    await there.add("cup", 1, "d")
    assert await converge(here, there) == {"mug": 7, "cup": 1}


async def test_a_request_that_reaches_both_sides_counts_once(sides: tuple[Side, Side]) -> None:
    here, there = sides
    for side in sides:
        await side.add("mug", 1, "b")
        await side.add_all({"cup": 1, "pot": 2}, "c")
        side.now_ms += 5
    assert await converge(here, there) == {"mug": 3, "cup": 1, "pot": 2}


async def test_concurrent_addition_survives_a_removal(sides: tuple[Side, Side]) -> None:
    here, there = sides
    assert await here.remove("mug", "b") == {}
    assert await there.add("mug", 3, "c") == {"mug": 5}
    assert await converge(here, there) == {"mug": 3}


async def test_retry_on_a_stale_side_does_not_resurrect_a_line(
    sides: tuple[Side, Side],
) -> None:
    here, there = sides
    await here.add("cup", 1, "b")
    await here.remove("cup", "c")
    assert await there.add("cup", 1, "b") == {"mug": 2, "cup": 1}
    assert await converge(here, there) == {"mug": 2}


async def test_concurrent_addition_adds_to_a_set_quantity(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await here.set("mug", 9, "b")
    await there.add("mug", 3, "c")
    assert await converge(here, there) == {"mug": 12}


async def test_latest_set_wins_across_a_partition(sides: tuple[Side, Side]) -> None:
    here, there = sides
    there.now_ms += 1
    await there.set("mug", 4, "c")
    await here.set("mug", 9, "b")
    assert await converge(here, there) == {"mug": 4}


async def test_clear_removes_only_observed_edits(sides: tuple[Side, Side]) -> None:
    here, there = sides
    seen = await here.cart()
    await there.add("mug", 1, "b")
    await here.add("cup", 1, "c")
    for _ in range(2):
        assert await here.buy(seen, "order") == {"cup": 1}
    assert await converge(here, there) == {"mug": 1, "cup": 1}
    assert await there.buy(seen, "order") == {"mug": 1, "cup": 1}


async def test_clear_works_on_a_stale_side(
    sides: tuple[Side, Side],
) -> None:
    here, there = sides
    await here.add("cup", 1, "b")
    assert await there.buy(await here.cart(), "order") == {}
    assert await converge(here, there) == {}


async def test_converged_sides_return_the_same_context(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await there.add("cup", 1, "b")
    await here.add("mug", 1, "c")
    await converge(here, there)
    await here.add("mug", 1, "c")
    assert (await here.cart()).context == (await there.cart()).context


async def test_guest_merges_on_both_sides_count_once(sides: tuple[Side, Side]) -> None:
    here, there = sides
    await here.add("pot", 3, "x", cart_id="guest")
    await here.add("mug", 1, "a", cart_id="guest")
    await converge(here, there)
    for side in (here, there) * 4:
        assert await side.merge("guest") == {"mug": 3, "pot": 3}
    assert await converge(here, there) == {"mug": 3, "pot": 3}
    assert lines_of(await there.cart("guest")) == {}


async def test_compaction_is_safe_with_concurrent_changes(
    sides: tuple[Side, Side], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cart_document, "PARTS_MAX", 1)
    here, there = sides
    await here.remove("mug", "b")
    await there.add("cup", 1, "c")
    for number in range(3):  # every change compacts
        await here.add("pot", 1, f"h{number}")
        await there.add("mug", 1, f"t{number}")
    assert await converge(here, there) == {"mug": 3, "cup": 1, "pot": 3}
    await here.add("pot", 1, "last")
    assert len(decode_parts(here.table.dump()[b"ann", b""][0])) == 4, (
        "three lines and the tombstones"
    )
    assert await there.add("mug", 2, "a") == {"mug": 3, "cup": 1, "pot": 3}


async def test_too_many_parts_trigger_compaction() -> None:
    side = Side()
    for number in range(PARTS_MAX + 1):
        await side.add("mug", 1, f"r{number}")
    assert len(side.table.of(b"ann").values) == PARTS_MAX + 1
    side.faults = [Fault.LOST, Fault.REFUSED]  # at a quorum, and then at one replica
    with pytest.raises(OutcomeUnknown):
        await side.add("mug", 1, "s")
    side.faults = []
    assert await side.add("mug", 1, "s") == {"mug": PARTS_MAX + 2}
    assert len(side.table.of(b"ann").values) == 1
    assert lines_of(await side.cart()) == {"mug": PARTS_MAX + 2}


async def test_too_many_entries_trigger_compaction() -> None:
    side, products = Side(), {f"p{number}": 1 for number in range(400)}
    for number in range(ENTRIES_MAX // 400 + 2):
        await side.add("mug", 1, f"r{number}")
        await side.add_all(products, "list")
    parts = decode_parts(side.table.dump()[b"ann", b""][0])
    assert sum(len(part.edits) for part in parts) < ENTRIES_MAX
    assert lines_of(await side.cart()) == products | {"mug": ENTRIES_MAX // 400 + 2}


async def test_next_change_retries_a_failed_compaction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cart_document, "PARTS_MAX", 0)
    side = Side()
    await side.add("mug", 1, "a")
    side.faults = [None, Fault.LOST]
    assert await side.add("mug", 1, "b") == {"mug": 2}
    assert not side.faults
    assert len(side.table.of(b"ann").values) == 2
    assert await side.add("mug", 1, "c") == {"mug": 3}
    assert len(side.table.of(b"ann").values) == 1


async def test_change_writes_only_its_delta(sides: tuple[Side, Side]) -> None:
    """A change removes no entries, so a stale replica can accept it."""
    here, _ = sides
    await here.add_all({f"p{number}": 1 for number in range(499)}, "list")
    for change in (here.add("mug", 1, "b"), here.set("mug", 1, "c"), here.remove("mug", "d")):
        await change
        entries = here.table.changes[-1]
        assert not any(isinstance(entry, Removal) for entry in entries)
        assert sum(len(entry.content) for entry in entries if isinstance(entry, Entry)) < 100


async def test_add_items_is_one_atomic_write(sides: tuple[Side, Side]) -> None:
    here, _ = sides
    for count in (SEPARATE_LINES_MAX, SEPARATE_LINES_MAX + 1, 499):
        before = len(here.table.changes)
        await here.add_all({f"p{number}": 1 for number in range(count)}, f"list{count}")
        assert len(here.table.changes) == before + 1
    assert len(lines_of(await here.cart())) == 500


async def test_retry_replicates_a_partially_written_change(
    sides: tuple[Side, Side],
) -> None:
    """The retry must also rewrite the tombstone, or the two replaced mugs would return."""
    here, isolated = sides
    await isolated.set("mug", 1, "b")  # reached one replica; the response was lost
    here.table.read_only_replica = isolated.table
    again = here.set("mug", 1, "b")
    await asyncio.gather(here.add("cup", 1, "c"), again, here.add("pot", 1, "d"))
    here.table.read_only_replica = None
    assert lines_of(await here.cart()) == {"mug": 1, "cup": 1, "pot": 1}


async def test_guest_merge_is_replicated_before_the_source_is_cleared(
    sides: tuple[Side, Side],
) -> None:
    here, isolated = sides
    for side in sides:
        await side.add("cup", 1, "x", cart_id="guest")
    await isolated.merge("guest")
    await here.add("pot", 1, "y", cart_id="guest")
    del isolated.table.records[b"guest"]  # the guest cart's clear was not replicated
    here.table.read_only_replica = isolated.table
    assert await here.merge("guest") == {"mug": 2, "cup": 1, "pot": 1}
    here.table.read_only_replica = None
    assert lines_of(await here.cart()) == {"mug": 2, "cup": 1, "pot": 1}


async def test_compaction_drops_expired_tombstones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    side = Side()
    await side.add("mug", 2, "a")
    await side.remove("mug", "b")
    side.now_ms += TOMBSTONE_TTL_MS
    assert await side.add("mug", 2, "a") == {}
    monkeypatch.setattr(cart_document, "PARTS_MAX", 0)
    side.now_ms += 1
    assert await side.add("cup", 1, "c") == {"cup": 1}
    (cart,) = side.table.dump()[b"ann", b""]
    assert cart == {"lines": {"cup": {(("c", "cup", 1, False, side.now_ms),)}}}


async def test_stored_lines_are_keyed_by_product(sides: tuple[Side, Side]) -> None:
    here, _ = sides
    await here.add("cup", 1, "b")
    (cart,) = here.table.dump()[b"ann", b""]
    assert cart["lines"].keys() == {"mug", "cup"}


async def test_another_change_under_a_known_id_is_refused(sides: tuple[Side, Side]) -> None:
    with pytest.raises(InvalidArgument, match="another change"):
        await sides[1].add("cup", 2, "a")
    assert lines_of(await sides[1].cart()) == {"mug": 2}


def test_the_fullest_cart_fits_one_change_of_the_store() -> None:
    id = "x" * 58
    edits = {
        f"{id}{i:06}": LineEdit(f"{id}{i % 500:06}", 10_000, False, 1 << 41)
        for i in range(EDITS_MAX)
    }
    cart = CartState(
        edits, {f"{id}{i:06}": 1 << 41 for i in range(10_000, 10_000 + TOMBSTONES_MAX)}
    )
    parts = [part for _, part in cart_document.encode_lines(cart)], sorted(cart.removed.items())
    assert ENTRIES_MAX / (EDITS_MAX + TOMBSTONES_MAX) * len(MSGPACK.encode(parts)) < 1 << 20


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
def test_malformed_cart_is_unreadable(document: Any) -> None:
    with pytest.raises(UnreadableValue):
        decode_parts(document)


def test_a_cart_reads_back_from_its_parts() -> None:
    edits = {f"r{i}": LineEdit(f"p{i}", i + 1, i % 2 == 0, i) for i in range(SEPARATE_LINES_MAX)}
    cart = CartState(edits, {"s": 7})
    for more in ({}, {"t": LineEdit("one-more", 1, False, 0)}):
        whole = cart._replace(edits=edits | more)
        lines = {name: {part} for name, part in cart_document.encode_lines(whole)}
        assert len(lines) == (1 if more else SEPARATE_LINES_MAX)
        assert merge_parts(decode_parts({"lines": lines, "removed": {(("s", 7),)}})) == whole
