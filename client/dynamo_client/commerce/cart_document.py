"""Store a cart as a set of deltas ("parts") in a CRDT map.

    lines    product -> parts    each ((request id, product, quantity, is_set, time), …)
    removed  parts               each ((request id, time), …)

The cart is the merge of its parts. A change adds parts atomically and removes nothing, so even a
stale replica can accept it and concurrent changes cannot undo each other.

Compaction replaces the observed parts with their merge. It adds no information, so it may fail, run
twice or race with a change.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dynamo.errors import CannotDecode
from dynamo_client.commerce.cart_state import (
    EDITS_MAX,
    TOMBSTONES_MAX,
    CartState,
    LineEdit,
    merge_parts,
    prune_tombstones,
)
from dynamo_client.documents import Map

PARTS_MAX = 64
"""Part count that triggers compaction. Raising it slows reads; lowering it makes more changes pay
for a second write."""
ENTRIES_MAX = 2 * (EDITS_MAX + TOMBSTONES_MAX)
"""Entry count, including duplicates across parts, that triggers compaction. A cart of this size
fits the store's 1 MiB limit for one change."""
SEPARATE_LINES_MAX = 30
"""Products per write stored under their own names; beyond this they share one part, because the
store accepts 64 entries per atomic change."""

_LINES = "lines"
_REMOVED = "removed"
_SHARED_KEY = "*"
"""Map key of a part with many products. Readers use the product ids inside the parts."""


async def add_delta(document: Map[Any], delta: CartState) -> None:
    """Add a change's parts in one write."""
    async with document.atomic() as changes:
        await _add_parts(changes, delta)


async def compact(document: Map[Any], now_ms: int) -> None:
    """Replace the parts that a read finds with their merge."""
    async with document.atomic() as changes:
        merged = merge_parts(decode_parts(await changes.get()))
        await changes.clear()
        await _add_parts(changes, prune_tombstones(merged, now_ms))


async def _add_parts(changes: Map[Any], delta: CartState) -> None:
    for name, part in encode_lines(delta):
        await changes.map(_LINES).set(name).add(part)
    if delta.removed:
        await changes.set(_REMOVED).add(tuple(sorted(delta.removed.items())))


def needs_compaction(parts: Sequence[CartState]) -> bool:
    entries = sum(len(part.edits) + len(part.removed) for part in parts)
    return len(parts) > PARTS_MAX or entries > ENTRIES_MAX


def encode_lines(cart: CartState) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Yield (map key, part) pairs that cover all the cart's edits."""
    edits = [(id, *edit) for id, edit in sorted(cart.edits.items())]
    products = sorted({edit.product_id for edit in cart.edits.values()})
    if len(products) > SEPARATE_LINES_MAX:
        yield _SHARED_KEY, tuple(edits)
        return
    for product_id in products:
        yield product_id, tuple(edit for edit in edits if edit[1] == product_id)


def decode_parts(document: Mapping[str, Any]) -> list[CartState]:
    """Decode a document's parts. Raises CannotDecode."""
    if others := sorted(document.keys() - {_LINES, _REMOVED}):
        raise CannotDecode(
            f"unknown cart field {others[0]!r}; a newer version or another program wrote it"
        )
    try:
        lines = [part for line in document.get(_LINES, {}).values() for part in line]
        edits = [{str(id): _decode_edit(*fields) for id, *fields in part} for part in lines]
        removed = [
            {str(id): int(when_ms) for id, when_ms in part} for part in document.get(_REMOVED, ())
        ]
    except (TypeError, ValueError, AttributeError) as error:
        raise CannotDecode(
            f"cannot decode the stored cart: {error}; check what else writes to its table"
        ) from error
    return [*(CartState(part, {}) for part in edits), *(CartState({}, part) for part in removed)]


def _decode_edit(product_id: Any, quantity: Any, is_set: Any, stamp_ms: Any) -> LineEdit:
    return LineEdit(str(product_id), int(quantity), bool(is_set), int(stamp_ms))
