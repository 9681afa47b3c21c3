"""The cart service's requests, as changes of a cart. A retry finds its request id there."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from dynamo_client.commerce import cart_state
from dynamo_client.commerce.cart_state import (
    LINES_MAX,
    QUANTITY_MAX,
    CartState,
    LineEdit,
    derive_guest_id,
    expire_tombstones,
    hash_id,
    lines,
    list_products,
    prune_tombstones,
)
from dynamo_client.commerce.cart_views import Seen, build_quantity_change
from dynamo_shop.domain.cart_contexts import decode_context, encode_context
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.library_errors import as_shop_errors

_REDUCED = re.compile(r"reduced (\S+) ([1-9][0-9]{0,4})")
"""The tombstone which says how many of its units an edit has left."""

_enforce_limits = as_shop_errors()(cart_state.enforce_limits)


def add_item(
    cart: CartState, product_id: str, quantity: int, request_id: str, now_ms: int
) -> CartState:
    return _with_additions(
        cart, {request_id: LineEdit(product_id, quantity, False, now_ms)}, now_ms
    )


def add_items(
    cart: CartState, quantities: Mapping[str, int], request_id: str, now_ms: int
) -> CartState:
    if not 1 <= len(quantities) <= LINES_MAX:
        raise InvalidArgument(
            "lines", f"lines must have 1 to {LINES_MAX} products, got {len(quantities)}"
        )
    edits = {
        f"{request_id}/{product_id}": LineEdit(product_id, quantity, False, now_ms)
        for product_id, quantity in quantities.items()
    }
    return _with_additions(cart, edits, now_ms)


def _with_additions(cart: CartState, edits: Mapping[str, LineEdit], now_ms: int) -> CartState:
    """Apply additions in one pass over the cart. Raises InvalidArgument or LimitExceeded."""
    new = {id: edit for id, edit in edits.items() if not _is_applied(cart, id, edit)}
    if not new:
        return cart
    seen, products = expire_tombstones(cart, now_ms), list_products(CartState(new, {}))
    updated = seen._replace(edits={**seen.edits, **new})
    changed = {id: edit for id, edit in updated.edits.items() if edit.product_id in products}
    for product_id, quantity in lines(CartState(changed, {})):
        if quantity > QUANTITY_MAX:
            raise LimitExceeded(
                f"there would be more than {QUANTITY_MAX:,} of {product_id!r} in the cart"
            )
    return _enforce_limits(seen, updated)


def set_quantity(
    cart: CartState, product_id: str, quantity: int, request_id: str, now_ms: int
) -> CartState:
    """Replace a product's observed edits with one quantity."""
    edit = LineEdit(product_id, quantity, True, now_ms)
    if _is_applied(cart, request_id, edit):
        return cart
    seen = expire_tombstones(cart, now_ms)
    rest = seen.without(seen.edit_ids(product_id), now_ms)
    return _enforce_limits(seen, rest.with_edit(request_id, edit))


def remove_line(cart: CartState, product_id: str, request_id: str, now_ms: int) -> CartState:
    """Remove a product's observed edits."""
    if _is_applied(cart, request_id, None):
        return cart
    seen = expire_tombstones(cart, now_ms)
    return _enforce_limits(seen, seen.without([*seen.edit_ids(product_id), request_id], now_ms))


class ShownLine(NamedTuple):
    """See `ShownLine` in cart.proto."""

    cart_id: str
    context: bytes
    quantity: int


def change_shown_line(
    cart: CartState, shown: ShownLine, product_id: str, quantity: int, request_id: str, now_ms: int
) -> CartState:
    """Change the units that a page showed to this quantity, as the library's carts do."""
    if not 0 <= quantity <= QUANTITY_MAX or shown.quantity < 0:
        raise InvalidArgument(
            "quantity", f"quantity {quantity} is not within 0 to {QUANTITY_MAX:,}"
        )
    ids = decode_context(shown.context)
    ids |= {derive_guest_id(shown.cart_id, id) for id in ids}
    edits = {id: edit for id, edit in cart.edits.items() if id in ids}
    page = hash_id(request_id, shown.context.hex())  # a form that is shown again keeps its key
    view = Seen(edits, page, {product_id: shown.quantity})
    seen = expire_tombstones(cart, now_ms)
    delta = build_quantity_change(seen, view, product_id, quantity, now_ms)
    reduced = {id: delta.edits[id].quantity for id in delta.edits.keys() & edits.keys()}
    after = _reduce_edits(seen, reduced, now_ms).merge(delta)
    return cart if after == seen else _enforce_limits(seen, after)


@as_shop_errors()
def merge_guest_cart(cart: CartState, guest: CartState, guest_id: str, now_ms: int) -> CartState:
    """Also carry reductions between the guest's edits and their copies.

    A copy can precede a reduction, after a merge across a partition or a retry in an outage. Both
    are reduced first, because the merge takes a copy with other units for another change.
    """
    copies = {derive_guest_id(guest_id, id): units for id, units in _list_reduced(guest).items()}
    cart = _reduce_edits(cart, copies, now_ms)
    left = _list_reduced(cart)
    if left:
        originals = {id: left.get(derive_guest_id(guest_id, id)) for id in guest.edits}
        guest = _reduce_edits(guest, {id: n for id, n in originals.items() if n}, now_ms)
    merged = cart_state.merge_guest_cart(cart, guest, guest_id, now_ms)
    new = copies.keys() & (merged.edits.keys() - cart.edits.keys())
    return _record_reductions(merged, {id: merged.edits[id] for id in new}, now_ms)


def _reduce_edits(cart: CartState, units: Mapping[str, int], now_ms: int) -> CartState:
    """Return the cart with at most so many units in these edits; the same object if it has."""
    edits = {
        id: edit._replace(quantity=units[id])
        for id, edit in cart.edits.items()
        if edit.quantity > units.get(id, edit.quantity)
    }
    return _record_reductions(cart, edits, now_ms)


def _record_reductions(cart: CartState, edits: Mapping[str, LineEdit], now_ms: int) -> CartState:
    marks = {f"reduced {id} {edit.quantity}": now_ms for id, edit in edits.items()}
    return cart.merge(CartState(edits, marks)) if edits else cart


def _list_reduced(cart: CartState) -> dict[str, int]:
    """Return the units that are left of each reduced edit."""
    left: dict[str, int] = {}
    for mark in cart.removed:
        found = _REDUCED.fullmatch(mark)
        if found:
            id, units = found.groups()
            left[id] = min(int(units), left.get(id, QUANTITY_MAX))
    return left


def context_of(cart: CartState) -> bytes:
    """Encode the live edit ids. Must be deterministic: purchases are identified by it.

    A reduced edit keeps its id, so its quantity gets a name too.
    """
    reduced = _list_reduced(cart).keys() & cart.edits.keys()
    return encode_context(
        [*cart.edits, *(hash_id(id, str(cart.edits[id].quantity)) for id in reduced)]
    )


def clear_observed(cart: CartState, context: bytes, request_id: str, now_ms: int) -> CartState:
    """Remove the edits in `context`, including any that this replica has not received.

    Purchased items must always leave the cart, so at the tombstone limit this evicts the oldest
    tombstones instead of failing.
    """
    ids = decode_context(context)
    if _is_applied(cart, request_id, None):
        return cart
    seen = expire_tombstones(cart, now_ms)
    return prune_tombstones(
        seen.without([*(ids - seen.removed.keys()), request_id], now_ms), now_ms
    )


def _is_applied(cart: CartState, request_id: str, requested: LineEdit | None) -> bool:
    """Return whether the request is a retry. Rejects bad quantities and reused ids."""
    if requested is not None and not 1 <= requested.quantity <= QUANTITY_MAX:
        message = f"quantity {requested.quantity} is not within 1 to {QUANTITY_MAX:,}"
        raise InvalidArgument("quantity", message)
    if request_id in cart.removed:
        return True
    stored = cart.edits.get(request_id)
    is_other = stored is not None and (requested is None or not stored.is_same_request(requested))
    if is_other and request_id not in _list_reduced(cart):
        message = f"request id {request_id!r} was used for another change; use a new id"
        raise InvalidArgument("request_id", message)
    return stored is not None
