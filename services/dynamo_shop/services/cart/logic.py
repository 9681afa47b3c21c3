"""The cart CRDT. Invariant: no addition is lost or counted twice.

    edits      request id -> LineEdit    additions and set quantities
    removed    request id -> time        tombstones of removed edits and of removal requests

    merge(a, b) = (a.edits + b.edits - removed, removed)   where removed = a.removed + b.removed

This is an observed-remove set tagged with the caller's request ids. A retry finds its id and
changes nothing; a removal lists the ids it observed, so concurrent additions survive. Unlike the
cart in the Dynamo paper (section 4.4), removed lines do not resurface. A delta is itself a cart
(Almeida, Shoker and Baquero, 2015); documents.py stores deltas.

A line's quantity is its latest set quantity plus its additions. Setting a quantity removes all
observed edits, so several sets coexist only if they were concurrent.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from dynamo_shop.domain.cart_contexts import decode_context, encode_context
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.ids import MERGE_AS_PREFIX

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


class LineEdit(NamedTuple):
    """An immutable change to one line."""

    product_id: str
    quantity: int
    is_set: bool
    """Whether the quantity was set, not added."""
    stamp_ms: int
    """The writer's wall clock; orders concurrent sets, and limits a merge of carts."""

    def merge(self, other: LineEdit) -> LineEdit:
        """Pick deterministically between copies of a request that reached two processes."""
        return max(self, other)

    def is_same_request(self, other: LineEdit) -> bool:
        """Compare, ignoring the timestamp."""
        return self[:3] == other[:3]


class Line(NamedTuple):
    product_id: str
    quantity: int


class Cart(NamedTuple):
    """Live edits and tombstones; no request id is in both."""

    edits: Mapping[str, LineEdit]
    removed: Mapping[str, int]

    def merge(self, other: Cart) -> Cart:
        return merge_parts((self, other))

    def delta_since(self, seen: Cart) -> Cart:
        """Return the delta that, merged with `seen`, yields this cart."""
        return Cart(
            {id: edit for id, edit in self.edits.items() if edit != seen.edits.get(id)},
            {id: when for id, when in self.removed.items() if when > seen.removed.get(id, -1)},
        )

    def without(self, ids: Iterable[str], now_ms: int) -> Cart:
        """Replace these requests with tombstones."""
        removed = {**self.removed, **dict.fromkeys(ids, now_ms)}
        return Cart({id: edit for id, edit in self.edits.items() if id not in removed}, removed)

    def until(self, time_ms: int) -> Cart:
        """Leave out the edits and tombstones from after this time."""
        return Cart(
            {id: edit for id, edit in self.edits.items() if edit.stamp_ms <= time_ms},
            {id: when for id, when in self.removed.items() if when <= time_ms},
        )

    def with_edit(self, id: str, edit: LineEdit) -> Cart:
        return self._replace(edits={**self.edits, id: edit})

    def edit_ids(self, product_id: str) -> list[str]:
        """Return the ids of a product's live edits."""
        return [id for id, edit in self.edits.items() if edit.product_id == product_id]


EMPTY = Cart({}, {})


def merge_parts(parts: Sequence[Cart]) -> Cart:
    removed: dict[str, int] = {}
    for part in parts:
        for id, when_ms in part.removed.items():
            removed[id] = max(when_ms, removed.get(id, 0))
    edits: dict[str, LineEdit] = {}
    for part in parts:
        for id, edit in part.edits.items():
            if id not in removed:
                edits[id] = edit.merge(edits.get(id, edit))
    return Cart(edits, removed)


def lines(cart: Cart) -> list[Line]:
    """Return one line per product, sorted by product id."""
    quantities: Counter[str] = Counter()
    for edit in _effective_edits(cart).values():
        quantities[edit.product_id] += edit.quantity
    return [Line(*pair) for pair in sorted(quantities.items())]


def _effective_edits(cart: Cart) -> dict[str, LineEdit]:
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


def add_item(cart: Cart, product_id: str, quantity: int, request_id: str, now_ms: int) -> Cart:
    return _with_additions(
        cart, {request_id: LineEdit(product_id, quantity, False, now_ms)}, now_ms
    )


def add_items(cart: Cart, quantities: Mapping[str, int], request_id: str, now_ms: int) -> Cart:
    if not 1 <= len(quantities) <= LINES_MAX:
        raise InvalidArgument(
            "lines", f"lines must have 1 to {LINES_MAX} products, got {len(quantities)}"
        )
    edits = {
        f"{request_id}/{product_id}": LineEdit(product_id, quantity, False, now_ms)
        for product_id, quantity in quantities.items()
    }
    return _with_additions(cart, edits, now_ms)


def _with_additions(cart: Cart, edits: Mapping[str, LineEdit], now_ms: int) -> Cart:
    """Apply additions in one pass over the cart. Raises InvalidArgument or LimitExceeded."""
    new = {id: edit for id, edit in edits.items() if not _is_applied(cart, id, edit)}
    if not new:
        return cart
    seen, products = _expire_tombstones(cart, now_ms), _products(Cart(new, {}))
    updated = seen._replace(edits={**seen.edits, **new})
    changed = {id: edit for id, edit in updated.edits.items() if edit.product_id in products}
    for product_id, quantity in lines(Cart(changed, {})):
        if quantity > QUANTITY_MAX:
            raise LimitExceeded(
                f"there would be more than {QUANTITY_MAX:,} of {product_id!r} in the cart"
            )
    return _enforce_limits(seen, updated)


def set_quantity(cart: Cart, product_id: str, quantity: int, request_id: str, now_ms: int) -> Cart:
    """Replace a product's observed edits with one quantity."""
    edit = LineEdit(product_id, quantity, True, now_ms)
    if _is_applied(cart, request_id, edit):
        return cart
    seen = _expire_tombstones(cart, now_ms)
    rest = seen.without(seen.edit_ids(product_id), now_ms)
    return _enforce_limits(seen, rest.with_edit(request_id, edit))


def remove_line(cart: Cart, product_id: str, request_id: str, now_ms: int) -> Cart:
    """Remove a product's observed edits."""
    if _is_applied(cart, request_id, None):
        return cart
    seen = _expire_tombstones(cart, now_ms)
    return _enforce_limits(seen, seen.without([*seen.edit_ids(product_id), request_id], now_ms))


def context_of(cart: Cart) -> bytes:
    """Encode the live edit ids. Must be deterministic: purchases are identified by it."""
    return encode_context(cart.edits)


def clear_observed(cart: Cart, context: bytes, request_id: str, now_ms: int) -> Cart:
    """Remove the edits in `context`, including any that this replica has not received.

    Purchased items must always leave the cart, so at the tombstone limit this evicts the oldest
    tombstones instead of failing.
    """
    ids = decode_context(context)
    if _is_applied(cart, request_id, None):
        return cart
    seen = _expire_tombstones(cart, now_ms)
    return prune_tombstones(
        seen.without([*(ids - seen.removed.keys()), request_id], now_ms), now_ms
    )


def prune_tombstones(cart: Cart, now_ms: int) -> Cart:
    """Drop expired tombstones, then the oldest ones above the limit."""
    removed = _expire_tombstones(cart, now_ms).removed
    latest = sorted(removed, key=lambda id: (removed[id], id))[-TOMBSTONES_MAX:]
    return cart._replace(removed={id: removed[id] for id in latest})


def merge_guest_cart(cart: Cart, guest: Cart, guest_id: str, now_ms: int) -> Cart:
    """Add a guest cart's content, and remove what it has withdrawn since an earlier merge.

    Ids derive from the guest's, so this is idempotent.
    """
    suspects = guest.removed.keys() & cart.edits.keys()
    if suspects and (
        withdrawn := suspects & {_derive_guest_id(guest_id, id) for id in guest.removed}
    ):
        cart = cart.without(withdrawn, now_ms)
    seen = _expire_tombstones(cart, now_ms)
    named = {
        _name_copy(cart, guest_id, id, edit): edit for id, edit in _effective_edits(guest).items()
    }
    new = {
        id: edit._replace(is_set=False)
        for id, edit in named.items()
        if id not in cart.edits and id not in cart.removed
    }
    return _enforce_limits(seen, seen._replace(edits={**seen.edits, **new})) if new else cart


def build_withdrawal(cart_id: str, ids: Iterable[str], now_ms: int) -> Cart:
    """Return tombstones for the copies that a merge into another cart makes of these edits.

    Across a partition, a merge can copy an edit that was removed. The next merge removes the copy.
    """
    return Cart({}, {_derive_guest_id(cart_id, id): now_ms for id in ids})


def _name_copy(target: Cart, guest_id: str, id: str, edit: LineEdit) -> str:
    """Return an edit's id in the target. It is no retry if another change has the id there."""
    name = _derive_guest_id(guest_id, id)
    is_taken = not edit.is_same_request(target.edits.get(name, edit)._replace(is_set=edit.is_set))
    return _hash_id(guest_id, id) if is_taken else name


def _derive_guest_id(guest_id: str, id: str) -> str:
    if id.startswith(MERGE_AS_PREFIX):
        return id.removeprefix(MERGE_AS_PREFIX)
    return _hash_id(guest_id, id)


def _hash_id(guest_id: str, id: str) -> str:
    """Derive an id that has a fixed length and cannot collide with a caller's."""
    return f"/{hashlib.sha256(f'{guest_id}/{id}'.encode()).hexdigest()[:32]}"


def _is_applied(cart: Cart, request_id: str, requested: LineEdit | None) -> bool:
    """Return whether the request is a retry. Rejects bad quantities and reused ids."""
    if requested is not None and not 1 <= requested.quantity <= QUANTITY_MAX:
        message = f"quantity {requested.quantity} is not within 1 to {QUANTITY_MAX:,}"
        raise InvalidArgument("quantity", message)
    if request_id in cart.removed:
        return True
    stored = cart.edits.get(request_id)
    if stored is not None and (requested is None or not stored.is_same_request(requested)):
        message = f"request id {request_id!r} was used for another change; use a new id"
        raise InvalidArgument("request_id", message)
    return stored is not None


def _expire_tombstones(cart: Cart, now_ms: int) -> Cart:
    since_ms = now_ms - TOMBSTONE_TTL_MS
    removed = {id: when_ms for id, when_ms in cart.removed.items() if when_ms >= since_ms}
    return cart._replace(removed=removed)


def _enforce_limits(before: Cart, after: Cart) -> Cart:
    """Return `after` unless it grows beyond a limit.

    A merge can leave a cart over a limit, so changes that make it no worse are allowed.
    """
    if len(after.edits) > max(EDITS_MAX, len(before.edits)):
        raise LimitExceeded(f"the cart has {EDITS_MAX:,} additions; combine them with SetQuantity")
    if len(after.removed) > max(TOMBSTONES_MAX, len(before.removed)):
        raise LimitExceeded(
            f"the cart was changed more than {TOMBSTONES_MAX:,} times in 24 hours; retry later"
        )
    if len(_products(after)) > max(LINES_MAX, len(_products(before))):
        raise LimitExceeded(f"the cart has {LINES_MAX} products; remove one first")
    return after


def _products(cart: Cart) -> set[str]:
    return {edit.product_id for edit in cart.edits.values()}
