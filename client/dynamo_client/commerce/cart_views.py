"""What a customer was shown of a cart, and the changes that are made from that view.

Invariant: a change takes units only from the edits of its view, and from those that the same view
has added. A quantity is therefore never assigned: a higher one adds the difference, and a lower one
reduces or removes the edits that were shown. The cart records what each view has asked for, so that
a repeat does not add the difference again after another change has removed it.
"""

import os
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta

from dynamo.errors import InvalidRequest
from dynamo_client.commerce.cart_state import (
    QUANTITY_MAX,
    TOMBSTONE_TTL_MS,
    CartState,
    LineEdit,
    hash_id,
    lines,
    select_effective,
)

type Edits = Mapping[str, LineEdit]
type _Text = Annotated[str, Meta(max_length=255)]
type _Edit = tuple[_Text, Annotated[int, Meta(ge=1, le=QUANTITY_MAX)], bool, int]
type _View = tuple[str, _Text, dict[_Text, _Edit]]

_REQUEST = re.compile(r"#([0-9]{1,9})=([0-9]{1,9})")


@dataclass(frozen=True)
class Cart:
    """A cart as it was read. Pass it, or its `view`, as `seen=` to change what it shows."""

    id: str
    lines: dict[str, int]
    """The quantity of each product, in the order of the products' ids."""
    partial: bool
    """Whether fewer than R owners answered, so that the cart may be incomplete or out of date."""
    view: str = field(repr=False, compare=False)
    """The cart as URL-safe text, for a hidden field of the page that shows it."""


class Seen(NamedTuple):
    """The content of a `view`."""

    edits: Edits
    nonce: str
    """Names the additions that are made from this view, so that a repeated form adds once."""
    lines: Mapping[str, int]


def show_cart(id: str, state: CartState, *, is_partial: bool) -> Cart:
    packed = msgspec.msgpack.encode((id, os.urandom(8).hex(), state.edits))
    return Cart(id, dict(lines(state)), is_partial, urlsafe_b64encode(packed).decode())


def parse_seen(id: str, seen: object) -> Seen:
    """Raises InvalidRequest."""
    view = seen.view if isinstance(seen, Cart) else seen
    if not isinstance(view, str):
        raise InvalidRequest(f"seen must be a Cart or its `view`, not {type(seen).__name__}")
    try:
        shown, nonce, fields = msgspec.msgpack.decode(urlsafe_b64decode(view), type=_View)
    except ValueError, msgspec.MsgspecError:
        raise InvalidRequest("seen is not the `view` of a cart; read the cart again") from None
    if shown != id:
        raise InvalidRequest("seen shows another cart; read this one first")
    edits = {name: LineEdit(*edit) for name, edit in fields.items()}
    return Seen(edits, nonce, dict(lines(CartState(edits, {}))))


def build_quantity_change(
    state: CartState, seen: Seen, product: str, quantity: int, now_ms: int
) -> CartState:
    """Return the delta that changes the quantity that `seen` shows to this one.

    It includes what the state already has of it, which may be on only one replica.
    """
    shown = {id: edit for id, edit in seen.edits.items() if edit.product_id == product}
    prefix = hash_id(seen.nonce, product)
    added = {id: edit for id, edit in state.edits.items() if id.startswith(prefix)}
    requests = [seen.lines.get(product, 0), *_list_requests(state, prefix)]
    units = min(*requests, quantity)
    extra = quantity - units
    kept = _keep_oldest(select_effective(CartState(shown, {})), units)
    kept_extra = _keep_oldest(added, extra)
    missing = extra - max(requests[-1] - units, sum(edit.quantity for edit in added.values()))
    if missing > 0:
        number = sum(id.startswith(f"{prefix}/") for id in (*state.edits, *state.removed))
        kept_extra[f"{prefix}/{number}"] = LineEdit(product, missing, False, now_ms)
    # An old edit that the state lacks may have been removed before its oldest tombstone.
    reduced = {
        id: edit
        for id, edit in kept.items()
        if edit != shown[id] and (id in state.edits or edit.stamp_ms > now_ms - TOMBSTONE_TTL_MS)
    }
    removed = {*shown, *added}.difference(kept, kept_extra)
    if quantity != requests[-1]:
        requests.append(quantity)
    if len(requests) > 1:
        removed.add(f"{prefix}#{len(requests) - 1}={requests[-1]}")
    return CartState(reduced | kept_extra, dict.fromkeys(removed, now_ms))


def _list_requests(state: CartState, prefix: str) -> list[int]:
    """Return the quantities that a view has asked for, in order. A tombstone records each.

    Of concurrent requests the smaller counts, as it does for the edit that they share.
    """
    matches = [_REQUEST.fullmatch(id, len(prefix)) for id in state.removed if id.startswith(prefix)]
    requests = [(int(match[1]), -int(match[2])) for match in matches if match]
    return [-negated for _, negated in sorted(requests)]


def _keep_oldest(edits: Edits, units: int) -> dict[str, LineEdit]:
    """Return the oldest edits, cut down to at most so many units in all."""
    kept = {}
    for id in sorted(edits, key=lambda id: (edits[id].stamp_ms, id)):
        if units > 0:
            kept[id] = edits[id]._replace(quantity=min(edits[id].quantity, units))
        units -= edits[id].quantity
    return kept
