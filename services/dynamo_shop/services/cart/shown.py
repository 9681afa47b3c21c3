"""Record in a cart that a customer was shown only a part of it, until they see all of it.

    "shown HASH" -> time    the lines with this hash were shown as an incomplete cart
    "ended HASH" -> time    a complete cart was shown after that mark

Invariant: while a cart has open marks, a purchase without a quote buys only lines that match the
newest. It looks for marks on every reachable node (`CartTable.read_settled`). A complete cart ends
only the marks that it has read, so a mark that arrives late still counts.

Marks are stored among the tombstones, which every release merges, and whose ids have no spaces.
"""

from dynamo_client.commerce.cart_state import CartState, lines
from dynamo_shop.domain.cart_contexts import hash_lines

_SHOWN = "shown "
_ENDED = "ended "


def list_open_marks(cart: CartState) -> dict[str, int]:
    """Return the time of each open mark, by the hash of its lines."""
    marks = {
        id.removeprefix(_SHOWN): when_ms
        for id, when_ms in cart.removed.items()
        if id.startswith(_SHOWN)
    }
    return {hash: when_ms for hash, when_ms in marks.items() if when_ms > _get_end_ms(cart, hash)}


def record_view(cart: CartState, now_ms: int, *, is_complete: bool) -> CartState:
    """Record that the cart's lines are shown. Returns the same object if that changes nothing."""
    if is_complete:
        return end_marks(cart, list_open_marks(cart))
    return _open_mark(cart, hash_lines(lines(cart)), now_ms)


def end_marks(cart: CartState, marks: dict[str, int]) -> CartState:
    ends = {_ENDED + hash: when_ms for hash, when_ms in marks.items()}
    return cart.merge(CartState({}, ends)) if ends else cart


def inherit_mark(cart: CartState, marks: dict[str, int], now_ms: int) -> CartState:
    """Add the newest of the marks of a guest cart that is merged into this one."""
    return _open_mark(cart, max(marks, key=marks.__getitem__), now_ms) if marks else cart


def has_unshown_lines(cart: CartState, *, is_complete: bool) -> bool:
    """An incomplete read may also have removed lines, so it always needs a matching mark."""
    marks = list_open_marks(cart)
    if is_complete and not marks:
        return False
    return not _is_newest(hash_lines(lines(cart)), marks)


def is_unused(cart: CartState) -> bool:
    """Return whether the cart has no trace of a change. A mark is none."""
    return not cart.edits and all(id.startswith((_SHOWN, _ENDED)) for id in cart.removed)


def _open_mark(cart: CartState, hash: str, now_ms: int) -> CartState:
    marks = list_open_marks(cart)
    if _is_newest(hash, marks):
        return cart
    latest_ms = max([_get_end_ms(cart, hash), *marks.values()])
    return cart.merge(CartState({}, {_SHOWN + hash: max(now_ms, latest_ms + 1)}))


def _is_newest(hash: str, marks: dict[str, int]) -> bool:
    return hash in marks and all(marks[hash] > marks[other] for other in marks.keys() - {hash})


def _get_end_ms(cart: CartState, hash: str) -> int:
    return cart.removed.get(_ENDED + hash, -1)
