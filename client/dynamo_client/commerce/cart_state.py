"""The cart CRDT. Invariant: no addition is lost or counted twice.

    edits      request id -> LineEdit    additions and set quantities
    removed    request id -> time        tombstones of removed edits and of removal requests

    merge(a, b) = (a.edits + b.edits - removed, removed)   where removed = a.removed + b.removed

This is an observed-remove set tagged with the caller's request ids. A retry finds its id and
changes nothing; a removal lists the ids it observed, so concurrent additions survive. Unlike the
cart in the Dynamo paper (section 4.4), removed lines do not resurface. A delta is itself a cart
(Almeida, Shoker and Baquero, 2015); cart_document.py stores deltas.

A line's quantity is its latest set quantity plus its additions. An edit's quantity can only fall:
of two copies, the smaller wins.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from dynamo_client.errors import CartFull

LINES_MAX = 500
"""Products per cart. Raising it allows larger responses and records."""
QUANTITY_MAX = 10_000
"""Limit for one edit and for a line after an addition. Merges may exceed it."""
EDITS_MAX = 1_000
"""Live edits per cart. Setting a quantity collapses the edits of its line."""
TOMBSTONES_MAX = 2_000
"""Tombstones per cart. Lowering it allows fewer changes per day."""
TOMBSTONE_TTL_MS = 24 * 3600 * 1000
"""Tombstone lifetime. After it a retry adds again, and a longer partition can resurrect a line."""
MERGE_AS_PREFIX = "merge-as:"
"""An edit whose id has this prefix gets the rest of its id in a cart that it is merged into."""


class LineEdit(NamedTuple):
    """A change to one line."""

    product_id: str
    quantity: int
    is_set: bool
    """Whether the quantity was set, not added."""
    stamp_ms: int
    """The writer's wall clock; orders concurrent sets, and limits a merge of carts."""

    def merge(self, other: LineEdit) -> LineEdit:
        """Choose between two copies of an edit. The one with fewer units has been reduced."""
        return max(self, other, key=lambda edit: edit._replace(quantity=-edit.quantity))

    def is_same_request(self, other: LineEdit) -> bool:
        """Compare, ignoring the timestamp."""
        return self[:3] == other[:3]


class Line(NamedTuple):
    product_id: str
    quantity: int


class CartState(NamedTuple):
    """Live edits and tombstones; no request id is in both."""

    edits: Mapping[str, LineEdit]
    removed: Mapping[str, int]

    def merge(self, other: CartState) -> CartState:
        return merge_parts((self, other))

    def delta_since(self, seen: CartState) -> CartState:
        """Return the delta that, merged with `seen`, yields this cart."""
        return CartState(
            {id: edit for id, edit in self.edits.items() if edit != seen.edits.get(id)},
            {id: when for id, when in self.removed.items() if when > seen.removed.get(id, -1)},
        )

    def without(self, ids: Iterable[str], now_ms: int) -> CartState:
        """Replace these requests with tombstones."""
        removed = {**self.removed, **dict.fromkeys(ids, now_ms)}
        return CartState(
            {id: edit for id, edit in self.edits.items() if id not in removed}, removed
        )

    def until(self, time_ms: int) -> CartState:
        """Leave out the edits and tombstones from after this time."""
        return CartState(
            {id: edit for id, edit in self.edits.items() if edit.stamp_ms <= time_ms},
            {id: when for id, when in self.removed.items() if when <= time_ms},
        )

    def with_edit(self, id: str, edit: LineEdit) -> CartState:
        return self._replace(edits={**self.edits, id: edit})

    def edit_ids(self, product_id: str) -> list[str]:
        """Return the ids of a product's live edits."""
        return [id for id, edit in self.edits.items() if edit.product_id == product_id]


EMPTY = CartState({}, {})


def merge_parts(parts: Sequence[CartState]) -> CartState:
    removed: dict[str, int] = {}
    for part in parts:
        for id, when_ms in part.removed.items():
            removed[id] = max(when_ms, removed.get(id, 0))
    edits: dict[str, LineEdit] = {}
    for part in parts:
        for id, edit in part.edits.items():
            if id not in removed:
                edits[id] = edit.merge(edits[id]) if id in edits else edit
    return CartState(edits, removed)


def lines(cart: CartState) -> list[Line]:
    """Return one line per product, sorted by product id."""
    quantities: Counter[str] = Counter()
    for edit in select_effective(cart).values():
        quantities[edit.product_id] += edit.quantity
    return [Line(*pair) for pair in sorted(quantities.items())]


def select_effective(cart: CartState) -> dict[str, LineEdit]:
    """Return all edits except sets that lost to a later concurrent set."""
    latest: dict[str, tuple[int, str]] = {}
    for id, edit in cart.edits.items():
        if edit.is_set:
            rank = (edit.stamp_ms, id)
            latest[edit.product_id] = max(rank, latest.get(edit.product_id, rank))
    return {
        id: edit
        for id, edit in cart.edits.items()
        if not edit.is_set or latest[edit.product_id][1] == id
    }


def prune_tombstones(cart: CartState, now_ms: int) -> CartState:
    """Drop expired tombstones, then the oldest ones above the limit."""
    removed = expire_tombstones(cart, now_ms).removed
    latest = sorted(removed, key=lambda id: (removed[id], id))[-TOMBSTONES_MAX:]
    return cart._replace(removed={id: removed[id] for id in latest})


def merge_guest_cart(cart: CartState, guest: CartState, guest_id: str, now_ms: int) -> CartState:
    """Add a guest cart's content, and remove what it has withdrawn since an earlier merge.

    Ids derive from the guest's, so this is idempotent.
    """
    suspects = guest.removed.keys() & cart.edits.keys()
    if suspects and (
        withdrawn := suspects & {derive_guest_id(guest_id, id) for id in guest.removed}
    ):
        cart = cart.without(withdrawn, now_ms)
    seen = expire_tombstones(cart, now_ms)
    named = {
        _name_copy(cart, guest_id, id, edit): edit for id, edit in select_effective(guest).items()
    }
    new = {
        id: edit._replace(is_set=False)
        for id, edit in named.items()
        if id not in cart.edits and id not in cart.removed
    }
    return enforce_limits(seen, seen._replace(edits={**seen.edits, **new})) if new else cart


def build_withdrawal(cart_id: str, ids: Iterable[str], now_ms: int) -> CartState:
    """Return tombstones for the copies that a merge into another cart makes of these edits.

    Across a partition, a merge can copy an edit that was removed. The next merge removes the copy.
    """
    return CartState({}, {derive_guest_id(cart_id, id): now_ms for id in ids})


def _name_copy(target: CartState, guest_id: str, id: str, edit: LineEdit) -> str:
    """Return an edit's id in the target. It is no retry if another change has the id there."""
    name = derive_guest_id(guest_id, id)
    is_taken = not edit.is_same_request(target.edits.get(name, edit)._replace(is_set=edit.is_set))
    return hash_id(guest_id, id) if is_taken else name


def derive_guest_id(guest_id: str, id: str) -> str:
    if id.startswith(MERGE_AS_PREFIX):
        return id.removeprefix(MERGE_AS_PREFIX)
    return hash_id(guest_id, id)


def hash_id(guest_id: str, id: str) -> str:
    """Derive an id that has a fixed length and cannot collide with a caller's."""
    return f"/{hashlib.sha256(f'{guest_id}/{id}'.encode()).hexdigest()[:32]}"


def expire_tombstones(cart: CartState, now_ms: int) -> CartState:
    since_ms = now_ms - TOMBSTONE_TTL_MS
    removed = {id: when_ms for id, when_ms in cart.removed.items() if when_ms >= since_ms}
    return cart._replace(removed=removed)


def enforce_limits(before: CartState, after: CartState) -> CartState:
    """Return `after` unless it grows beyond a limit.

    A merge can leave a cart over a limit, so changes that make it no worse are allowed.
    """
    if len(after.edits) > max(EDITS_MAX, len(before.edits)):
        raise CartFull(f"the cart has {EDITS_MAX:,} additions; remove a line first")
    if len(after.removed) > max(TOMBSTONES_MAX, len(before.removed)):
        raise CartFull(
            f"the cart was changed more than {TOMBSTONES_MAX:,} times in 24 hours; retry later"
        )
    if len(list_products(after)) > max(LINES_MAX, len(list_products(before))):
        raise CartFull(f"the cart has {LINES_MAX} products; remove one first")
    return after


def list_products(cart: CartState) -> set[str]:
    return {edit.product_id for edit in cart.edits.values()}
