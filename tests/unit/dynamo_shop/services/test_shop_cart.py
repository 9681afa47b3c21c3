"""Cart CRDT operations and limits."""

import pytest

from dynamo_client.commerce.cart_state import (
    EDITS_MAX,
    EMPTY,
    LINES_MAX,
    QUANTITY_MAX,
    TOMBSTONE_TTL_MS,
    TOMBSTONES_MAX,
    CartState,
    LineEdit,
    lines,
    merge_parts,
)
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.ids import ID_CHARS_MAX
from dynamo_shop.services.cart.logic import (
    ShownLine,
    add_item,
    change_shown_line,
    clear_observed,
    context_of,
    merge_guest_cart,
    remove_line,
    set_quantity,
)

NOW_MS = 1_000_000


def edit(product_id: str = "apple", quantity: int = 1, is_set: bool = False) -> LineEdit:
    return LineEdit(product_id, quantity, is_set, NOW_MS)


def test_additions_add_up() -> None:
    cart = add_item(add_item(EMPTY, "apple", 2, "r1", NOW_MS), "apple", 3, "r2", NOW_MS)
    assert lines(cart) == [("apple", 5)]


def test_lines_are_sorted_by_product() -> None:
    cart = add_item(add_item(EMPTY, "pear", 1, "r1", NOW_MS), "apple", 1, "r2", NOW_MS)
    assert lines(cart) == [("apple", 1), ("pear", 1)]


def test_a_repeated_addition_changes_nothing() -> None:
    cart = add_item(EMPTY, "apple", 2, "r1", NOW_MS)
    assert add_item(cart, "apple", 2, "r1", NOW_MS + 5) is cart


def test_a_repeated_addition_does_not_return_after_its_line_was_removed() -> None:
    cart = remove_line(add_item(EMPTY, "apple", 2, "r1", NOW_MS), "apple", "r2", NOW_MS)
    assert lines(add_item(cart, "apple", 2, "r1", NOW_MS)) == []


def test_retried_removal_keeps_later_additions() -> None:
    cart = remove_line(add_item(EMPTY, "apple", 2, "r1", NOW_MS), "apple", "r2", NOW_MS)
    cart = add_item(cart, "apple", 7, "r3", NOW_MS)
    assert lines(remove_line(cart, "apple", "r2", NOW_MS)) == [("apple", 7)]


def test_removal_keeps_concurrent_additions() -> None:
    before = add_item(EMPTY, "apple", 2, "r1", NOW_MS)
    here = remove_line(before, "apple", "r2", NOW_MS)
    there = add_item(before, "apple", 3, "r3", NOW_MS)
    assert lines(here.merge(there)) == [("apple", 3)]


def test_set_quantity_keeps_concurrent_additions() -> None:
    before = add_item(EMPTY, "apple", 2, "r1", NOW_MS)
    here = set_quantity(before, "apple", 9, "r2", NOW_MS)
    there = add_item(before, "apple", 3, "r3", NOW_MS)
    assert lines(here) == [("apple", 9)]
    assert lines(here.merge(there)) == [("apple", 12)]


def test_latest_concurrent_set_wins() -> None:
    here = set_quantity(EMPTY, "apple", 9, "r1", NOW_MS)
    there = set_quantity(EMPTY, "apple", 4, "r2", NOW_MS + 1)
    assert lines(here.merge(there)) == lines(there.merge(here)) == [("apple", 4)]


@pytest.mark.parametrize("request_id", ["r1", "r2"])
def test_cart_rejects_a_reused_request_id(request_id: str) -> None:
    cart = set_quantity(add_item(EMPTY, "apple", 2, "r1", NOW_MS), "pear", 2, "r2", NOW_MS)
    with pytest.raises(InvalidArgument, match="another change"):
        add_item(cart, "pear", 2, request_id, NOW_MS)
    with pytest.raises(InvalidArgument, match="another change"):
        remove_line(cart, "pear", request_id, NOW_MS)


@pytest.mark.parametrize("quantity", [0, -1, QUANTITY_MAX + 1])
def test_quantity_out_of_range_is_rejected(quantity: int) -> None:
    for change in (add_item, set_quantity):
        with pytest.raises(InvalidArgument, match="not within 1 to 10,000"):
            change(EMPTY, "apple", quantity, "r1", NOW_MS)


def test_line_quantity_limit() -> None:
    cart = add_item(EMPTY, "apple", QUANTITY_MAX, "r1", NOW_MS)
    with pytest.raises(LimitExceeded, match="more than 10,000 of 'apple'"):
        add_item(cart, "apple", 1, "r2", NOW_MS)


def test_cart_line_limit() -> None:
    full = CartState({f"r{i}": edit(f"p{i}") for i in range(LINES_MAX)}, {})
    with pytest.raises(LimitExceeded, match="500 products"):
        add_item(full, "one-more", 1, "r", NOW_MS)
    assert len(lines(add_item(full, "p0", 1, "r", NOW_MS))) == LINES_MAX


def test_cart_edit_limit() -> None:
    full = CartState({f"r{i}": edit() for i in range(EDITS_MAX)}, {})
    with pytest.raises(LimitExceeded, match="1,000 additions"):
        add_item(full, "apple", 1, "r", NOW_MS)
    combined = set_quantity(full, "apple", 1_001, "r", NOW_MS)
    assert len(combined.edits) == 1
    assert lines(add_item(combined, "apple", 1, "s", NOW_MS)) == [("apple", 1_002)]


def test_cart_tombstone_limit() -> None:
    removed = {f"r{i}": NOW_MS for i in range(TOMBSTONES_MAX)}
    full = CartState({}, removed)
    with pytest.raises(LimitExceeded, match="2,000 times"):
        remove_line(full, "apple", "r", NOW_MS)
    later = remove_line(full, "apple", "r", NOW_MS + TOMBSTONE_TTL_MS + 1)
    assert later.removed == {"r": NOW_MS + TOMBSTONE_TTL_MS + 1}


def test_clear_succeeds_at_the_tombstone_limit() -> None:
    removed = {f"r{i}": NOW_MS - i for i in range(TOMBSTONES_MAX)}
    full = CartState({"a": edit()}, removed)
    empty = clear_observed(full, context_of(full), "bought", NOW_MS + 1)
    assert not lines(empty)
    assert len(empty.removed) == TOMBSTONES_MAX
    assert clear_observed(empty, context_of(full), "bought", NOW_MS + 2) is empty
    assert add_item(empty, "apple", 1, "a", NOW_MS + 2) is empty, "and does not come back"


def test_cart_merged_beyond_its_limits_can_shrink() -> None:
    over = {f"r{i}": edit(f"p{i % (LINES_MAX + 9)}") for i in range(EDITS_MAX + 50)}
    cart = CartState({**over, "s": edit("p0", QUANTITY_MAX)}, {f"o{i}": NOW_MS for i in range(9)})
    with pytest.raises(LimitExceeded, match="additions"):
        add_item(cart, "p1", 1, "r", NOW_MS)
    fewer = set_quantity(cart, "p0", 1, "r", NOW_MS)
    assert len(fewer.edits) < len(cart.edits)
    assert dict(lines(fewer))["p0"] == 1
    assert "p0" not in dict(lines(remove_line(fewer, "p0", "t", NOW_MS)))


def test_clear_keeps_later_additions() -> None:
    seen = add_item(EMPTY, "apple", 2, "r1", NOW_MS)
    cart = add_item(add_item(seen, "apple", 1, "r2", NOW_MS), "pear", 1, "r3", NOW_MS)
    for _ in range(2):
        cart = clear_observed(cart, context_of(seen), "r4", NOW_MS)
        assert lines(cart) == [("apple", 1), ("pear", 1)]
    for nonsense in (b"\xc1", b"\x05"):
        with pytest.raises(InvalidArgument, match="invalid cart context"):
            clear_observed(cart, nonsense, "r5", NOW_MS)


def test_guest_merge_is_idempotent() -> None:
    guest = set_quantity(add_item(EMPTY, "pear", 1, "r1", NOW_MS), "apple", 3, "r2", NOW_MS)
    mine = set_quantity(EMPTY, "apple", 2, "r1", NOW_MS)
    sides = [merge_guest_cart(mine, guest, "guest", NOW_MS) for _ in range(8)]
    assert lines(merge_parts(sides)) == [("apple", 5), ("pear", 1)]
    without = remove_line(merge_parts(sides), "pear", "r3", NOW_MS)
    assert lines(merge_guest_cart(without, guest, "guest", NOW_MS)) == [("apple", 5)], (
        "it stays removed"
    )


def test_guest_merge_takes_the_latest_concurrent_set() -> None:
    here = set_quantity(EMPTY, "apple", 9, "r1", NOW_MS)
    there = set_quantity(EMPTY, "apple", 4, "r2", NOW_MS + 1)
    assert lines(merge_guest_cart(EMPTY, here.merge(there), "guest", NOW_MS)) == [("apple", 4)]


def test_chained_merges_do_not_grow_ids() -> None:
    cart = add_item(EMPTY, "apple", 2, "r1", NOW_MS)
    for number in range(50):
        cart = merge_guest_cart(EMPTY, cart, f"guest{number}", NOW_MS)
    assert lines(cart) == [("apple", 2)]
    assert len(context_of(cart)) < 2 * ID_CHARS_MAX


def test_context_is_independent_of_merge_order() -> None:
    here, there = (add_item(EMPTY, "apple", 1, id, NOW_MS) for id in ("r1", "r2"))
    assert context_of(here.merge(there)) == context_of(there.merge(here))


def test_tombstone_limit_does_not_block_additions() -> None:
    cart = CartState({}, {f"r{i}": NOW_MS for i in range(TOMBSTONES_MAX + 5)})
    assert lines(add_item(cart, "apple", 1, "r", NOW_MS)) == [("apple", 1)]


def test_tombstones_last_a_day() -> None:
    cart = remove_line(add_item(EMPTY, "apple", 2, "r1", NOW_MS), "apple", "r2", NOW_MS)
    cart = add_item(cart, "pear", 1, "r3", NOW_MS + TOMBSTONE_TTL_MS)
    assert lines(add_item(cart, "apple", 2, "r1", NOW_MS + TOMBSTONE_TTL_MS)) == [("pear", 1)]


@pytest.mark.parametrize(("quantity", "total"), [(1, 1), (2, 3)])
def test_merge_skips_a_retry_but_not_another_change_with_its_id(quantity: int, total: int) -> None:
    cart = add_item(EMPTY, "apple", 1, "r", NOW_MS)
    guest = add_item(EMPTY, "apple", quantity, "merge-as:r", NOW_MS)
    for _ in range(2):
        cart = merge_guest_cart(cart, guest, "guest", NOW_MS)
        assert lines(cart) == [("apple", total)]


def test_a_reduced_addition_changes_the_context_and_is_still_a_retry() -> None:
    cart = add_item(EMPTY, "mug", 5, "first", 0)
    shown = ShownLine("ann", context_of(cart), 5)
    reduced = change_shown_line(cart, shown, "mug", 2, "second", 1)
    assert lines(reduced) == [("mug", 2)]
    assert context_of(reduced) != context_of(cart)
    assert add_item(reduced, "mug", 5, "first", 2) is reduced
    assert lines(clear_observed(reduced, context_of(reduced), "bought", 3)) == []


@pytest.mark.parametrize(("in_account", "in_guest"), [(3, 1), (1, 3), (2, 1), (1, 2), (1, 1)])
def test_a_retry_in_an_outage_counts_once_after_a_reduction(in_account: int, in_guest: int) -> None:
    def add_and_reduce(cart_id: str, request_id: str, quantity: int) -> CartState:
        cart = add_item(EMPTY, "mug", 3, request_id, NOW_MS)
        shown = ShownLine(cart_id, context_of(cart), 3)
        return change_shown_line(cart, shown, "mug", quantity, "page", NOW_MS)

    cart = add_and_reduce("ann", "r", in_account)
    guest = add_and_reduce("guest", "merge-as:r", in_guest)
    merged = merge_guest_cart(cart, guest, "guest", NOW_MS)
    assert lines(merged) == [("mug", 1)]
    assert merge_guest_cart(merged, guest, "guest", NOW_MS) is merged


def test_the_copy_of_a_reduced_addition_is_still_a_retry() -> None:
    stale = add_item(EMPTY, "mug", 3, "merge-as:r", NOW_MS)
    shown = ShownLine("guest", context_of(stale), 3)
    guest = change_shown_line(stale, shown, "mug", 1, "page", NOW_MS)
    cart = merge_guest_cart(EMPTY, guest, "guest", NOW_MS)
    assert lines(cart) == [("mug", 1)]
    assert merge_guest_cart(cart, stale, "guest", NOW_MS) is cart
    assert add_item(cart, "mug", 3, "r", NOW_MS) is cart
