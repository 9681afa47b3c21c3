"""A cart that two sides may change at once: nothing added is lost, and nothing is counted twice.

    marks      request id -> Mark          each addition, each quantity that was set
    removed    request id -> when          what was seen and taken away, and what was done

    merge(a, b) = (a.marks + b.marks - removed, removed)   where removed = a.removed + b.removed

So merging is commutative, associative and idempotent, with the empty cart as its neutral element:
an observed-remove set whose elements are named by the caller's request ids. Because a change is
named, a retry finds it and changes nothing; because a removal names what it saw, what was added
beside it stays. It is the cart of the Dynamo paper (section 4.4) without its returning lines.

What a change brings (`beyond`) is a cart as well, and so are the parts in which one is stored
(documents.py): "delta state" (Almeida, Shoker and Baquero, 2015).

The quantity of a line is the sum of its additions, on top of the latest quantity that was set. A
set removes all that it saw, so several remain only if they were set at the same time.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from dynamo_shop.domain.cart_contexts import as_context, names_in
from dynamo_shop.domain.errors import Full, Refused

LINES_MAX = 500
"""Products in a cart. Raising it: larger answers and records."""
QUANTITY_MAX = 10_000
"""Of one addition, and of a line when something is added. Merging never refuses."""
MARKS_MAX = 1_000
"""Additions that nothing has replaced; a quantity that is set replaces those of its line."""
REMEMBERED_MAX = 2_000
"""Changes that are over and remembered. Lowering it: fewer changes of one cart a day."""
REMEMBER_MS = 24 * 3600 * 1000
"""For so long after its removal a change is known. Lowering it: a later retry would add again, and
a removed line may return when two sides meet that did not for longer."""


class Mark(NamedTuple):
    """One change of one line; it is never altered."""

    product_id: str
    quantity: int
    is_set: bool
    """Whether the quantity was set, not added."""
    stamp_ms: int
    """When, by the clock of the service that made it; decides only between concurrent sets."""

    def merged(self, other: "Mark") -> "Mark":
        """One of two marks of one request that went to two services: the larger."""
        return max(self, other)

    def says(self, other: "Mark") -> bool:
        """Whether both ask for the same, whenever it was."""
        return self[:3] == other[:3]


class Line(NamedTuple):
    """What a caller sees of a product in a cart."""

    product_id: str
    quantity: int


class Cart(NamedTuple):
    """All marks that count, and the ids of all that is over; no id is in both."""

    marks: Mapping[str, Mark]
    removed: Mapping[str, int]

    def merged(self, other: "Cart") -> "Cart":
        """The least cart that knows what both know."""
        return merged((self, other))

    def beyond(self, seen: "Cart") -> "Cart":
        """What it knows and the other does not: merged with that, it is this cart."""
        return Cart(
            {id: mark for id, mark in self.marks.items() if mark != seen.marks.get(id)},
            {id: when for id, when in self.removed.items() if when > seen.removed.get(id, -1)},
        )

    def without(self, ids: Iterable[str], now_ms: int) -> "Cart":
        """The cart in which these requests are over."""
        removed = {**self.removed, **dict.fromkeys(ids, now_ms)}
        return Cart({id: mark for id, mark in self.marks.items() if id not in removed}, removed)

    def marked(self, id: str, mark: Mark) -> "Cart":
        """The cart with one mark more."""
        return self._replace(marks={**self.marks, id: mark})

    def of(self, product_id: str) -> list[str]:
        """The requests that count in a product's line."""
        return [id for id, mark in self.marks.items() if mark.product_id == product_id]


EMPTY = Cart({}, {})


def merged(parts: Sequence[Cart]) -> Cart:
    """One cart of all its parts."""
    removed: dict[str, int] = {}
    for part in parts:
        for id, when_ms in part.removed.items():
            removed[id] = max(when_ms, removed.get(id, 0))
    marks: dict[str, Mark] = {}
    for part in parts:
        for id, mark in part.marks.items():
            if id not in removed:
                marks[id] = mark.merged(marks.get(id, mark))
    return Cart(marks, removed)


def lines(cart: Cart) -> list[Line]:
    """One line per product, in the order of their ids."""
    quantities: Counter[str] = Counter()
    for mark in _counting(cart).values():
        quantities[mark.product_id] += mark.quantity
    return [Line(*pair) for pair in sorted(quantities.items())]


def _counting(cart: Cart) -> dict[str, Mark]:
    """All marks but the quantities that were set at the same time as a later one."""
    latest: dict[str, tuple[int, str]] = {}
    for id, mark in cart.marks.items():
        if mark.is_set:
            rival = (mark.stamp_ms, id)
            latest[mark.product_id] = max(rival, latest.get(mark.product_id, rival))
    return {
        id: mark
        for id, mark in cart.marks.items()
        if not mark.is_set or latest[mark.product_id][1] == id
    }


def added(cart: Cart, product_id: str, quantity: int, request_id: str, now_ms: int) -> Cart:
    """The cart with so many more of a product. Raises Refused, Full."""
    return _with_additions(cart, {request_id: Mark(product_id, quantity, False, now_ms)}, now_ms)


def all_added(cart: Cart, quantities: Mapping[str, int], request_id: str, now_ms: int) -> Cart:
    """The cart with so many more of several products. Raises Refused, Full."""
    if not 1 <= len(quantities) <= LINES_MAX:
        raise Refused("lines", f"{len(quantities)} products are not 1 to {LINES_MAX}")
    marks = {
        f"{request_id}/{product_id}": Mark(product_id, quantity, False, now_ms)
        for product_id, quantity in quantities.items()
    }
    return _with_additions(cart, marks, now_ms)


def _with_additions(cart: Cart, marks: Mapping[str, Mark], now_ms: int) -> Cart:
    """The cart is gone through once, however many they are."""
    new = {id: mark for id, mark in marks.items() if not _is_done(cart, id, mark)}
    if not new:
        return cart
    seen, products = _remembering(cart, now_ms), _products(Cart(new, {}))
    more = seen._replace(marks={**seen.marks, **new})
    changed = {id: mark for id, mark in more.marks.items() if mark.product_id in products}
    for product_id, quantity in lines(Cart(changed, {})):
        if quantity > QUANTITY_MAX:
            raise Full(f"there would be more than {QUANTITY_MAX:,} of {product_id!r} in the cart")
    return _fitting(seen, more)


def quantity_set(cart: Cart, product_id: str, quantity: int, request_id: str, now_ms: int) -> Cart:
    """The cart with so many of a product, in place of all that is seen. Raises Refused, Full."""
    mark = Mark(product_id, quantity, True, now_ms)
    if _is_done(cart, request_id, mark):
        return cart
    seen = _remembering(cart, now_ms)
    rest = seen.without(seen.of(product_id), now_ms)
    return _fitting(seen, rest.marked(request_id, mark))


def line_removed(cart: Cart, product_id: str, request_id: str, now_ms: int) -> Cart:
    """The cart without all that is seen of a product. Raises Refused, Full."""
    if _is_done(cart, request_id, None):
        return cart
    seen = _remembering(cart, now_ms)
    return _fitting(seen, seen.without([*seen.of(product_id), request_id], now_ms))


def context_of(cart: Cart) -> bytes:
    """What `cleared` takes for all that this cart shows: the same bytes for the same marks, in
    whatever order they came, for purchases are told apart by them."""
    return as_context(cart.marks)


def cleared(cart: Cart, context: bytes, request_id: str, now_ms: int) -> Cart:
    """The cart without what was seen when `context` was told. Raises Refused.

    What was bought must leave it, however often it was changed that day: where too many changes are
    remembered the oldest are forgotten. It must leave also where this side has yet to hear of it.
    """
    ids = names_in(context)
    if _is_done(cart, request_id, None):
        return cart
    seen = _remembering(cart, now_ms)
    return tidied(seen.without([*(ids - seen.removed.keys()), request_id], now_ms), now_ms)


def tidied(cart: Cart, now_ms: int) -> Cart:
    """The same cart, which remembers no longer than it must, and not above the bound."""
    removed = _remembering(cart, now_ms).removed
    latest = sorted(removed, key=lambda id: (removed[id], id))[-REMEMBERED_MAX:]
    return cart._replace(removed={id: removed[id] for id in latest})


def joined(cart: Cart, guest: Cart, guest_id: str, now_ms: int) -> Cart:
    """The cart with all that a guest's has, as additions named after those there: so it is the same
    cart however often, and by however many, the guest's is joined. Raises Full."""
    seen = _remembering(cart, now_ms)
    named = {_name_of(guest_id, id): mark for id, mark in _counting(guest).items()}
    new = {
        id: mark._replace(is_set=False)
        for id, mark in named.items()
        if id not in cart.marks and id not in cart.removed
    }
    return _fitting(seen, seen._replace(marks={**seen.marks, **new})) if new else cart


def _name_of(guest_id: str, id: str) -> str:
    """What a guest's change is called in another cart: as short however many carts it has been in,
    and nothing that a caller can choose."""
    return f"/{hashlib.sha256(f'{guest_id}/{id}'.encode()).hexdigest()[:32]}"


def _is_done(cart: Cart, request_id: str, wanted: Mark | None) -> bool:
    """Whether the cart has this change. Raises Refused if it cannot be, or its id means another."""
    if wanted is not None and not 1 <= wanted.quantity <= QUANTITY_MAX:
        told = f"quantity {wanted.quantity} is not within 1 to {QUANTITY_MAX:,}"
        raise Refused("quantity", told)
    if request_id in cart.removed:
        return True
    known = cart.marks.get(request_id)
    if known is not None and (wanted is None or not known.says(wanted)):
        told = f"request id {request_id!r} stands for another change of this cart"
        raise Refused("request_id", told)
    return known is not None


def _remembering(cart: Cart, now_ms: int) -> Cart:
    """The cart without what may be forgotten."""
    since_ms = now_ms - REMEMBER_MS
    removed = {id: when_ms for id, when_ms in cart.removed.items() if when_ms >= since_ms}
    return cart._replace(removed=removed)


def _fitting(before: Cart, after: Cart) -> Cart:
    """The changed cart, unless it is over a bound, and further than it was. Raises Full.

    Merging never refuses, so a cart may be over a bound; it must be possible to change that.
    """
    if len(after.marks) > max(MARKS_MAX, len(before.marks)):
        raise Full(f"the cart has {MARKS_MAX:,} additions; set the quantity of a line to join its")
    if len(after.removed) > max(REMEMBERED_MAX, len(before.removed)):
        raise Full(f"the cart was changed more than {REMEMBERED_MAX:,} times within 24 hours")
    if len(_products(after)) > max(LINES_MAX, len(_products(before))):
        raise Full(f"the cart has {LINES_MAX} products")
    return after


def _products(cart: Cart) -> set[str]:
    return {mark.product_id for mark in cart.marks.values()}
