"""Shopping carts that stay writable, on a CRDT table.

Invariant: an addition is one sloppy write that depends on no read. A removal is a strict write, so
every later read of R owners sees it, and a merge copies no line that was removed before it began.
With regions, a merge first waits for the watermarks of the others.
"""

import asyncio
import os
from contextlib import suppress
from typing import Any, NamedTuple

from dynamo.errors import Code, DynamoError, Failure, InvalidRequest, ValueTooLarge
from dynamo.records.session_regions import covers_other_regions
from dynamo.util.builtin_types import is_integer
from dynamo_client.codecs import MSGPACK
from dynamo_client.commerce.cart_document import add_delta, compact, decode_parts, needs_compaction
from dynamo_client.commerce.cart_state import (
    EMPTY,
    QUANTITY_MAX,
    CartState,
    LineEdit,
    enforce_limits,
    expire_tombstones,
    hash_id,
    merge_guest_cart,
    merge_parts,
)
from dynamo_client.commerce.cart_views import Cart, build_quantity_change, parse_seen, show_cart
from dynamo_client.commerce.tables import (
    ID_BYTES_MAX,
    OwnTable,
    Resolve,
    check_text,
    require_overlap,
)
from dynamo_client.table import Table

PRODUCT_BYTES_MAX = 128
"""With longer product ids, a full cart would not fit into one write."""
REGIONS_WAIT_MS = 5000
"""How long a merge waits for other regions, or the connection's timeout if that is longer."""
_POLL_S = 0.05
_REGION_BEHIND = Failure(
    Code.QUORUM_NOT_REACHED,
    "another region's changes of the cart may not have arrived, so nothing was merged; retry",
)
_SETTINGS = {"conflict_rule": "crdt", "pr": 0, "ttl": "30d"}


class _Read(NamedTuple):
    state: CartState
    is_partial: bool
    needs_compaction: bool


class Carts:
    """The shopping carts of one table. A cart lasts 30 days from its last change.

    An addition succeeds while any W nodes answer. A change that takes units away needs R and W of
    the cart's owners. All methods may raise Unavailable and InvalidRequest, and writes may raise
    OutcomeUnknown. A change that would exceed 500 products or 1,000 additions may raise CartFull.
    """

    def __init__(self, resolve: Resolve, name: str, settings: dict[str, Any]) -> None:
        self.name = name
        self._table = OwnTable(resolve, name, _SETTINGS | settings)

    async def get(self, id: str) -> Cart:
        """Return a cart, which has no lines if it is new. Any R nodes can answer.

        `id`: the cart's id, such as that of its user or guest.
        """
        table, _ = await self._open(strict=False)
        read = await _read(table, id)
        return show_cart(id, read.state, is_partial=read.is_partial)

    async def add(
        self, id: str, product: str, quantity: int = 1, *, request_id: str | None = None
    ) -> None:
        """Add units of a product, in one round trip.

        `id`: the cart's id.
        `product`: the product's id, of up to 128 bytes.
        `quantity`: 1 to 10,000.
        `request_id`: a unique name for this addition, such as a token in its form. A repeat with
          the same arguments then adds nothing, even after OutcomeUnknown.
        """
        _check_line(product, quantity, quantity_min=1)
        _check_id(id)
        if request_id is None:
            request_id = os.urandom(16).hex()
        check_text("request_id", request_id, ID_BYTES_MAX)
        table, now_ms = await self._open(strict=False)
        name = hash_id(request_id, f"{product}/{quantity}")
        delta = CartState({name: LineEdit(product, quantity, False, now_ms)}, {})
        try:
            await add_delta(table.map(id), delta)
        except ValueTooLarge:  # no other change has compacted the cart
            before = (await _read(table, id)).state
            enforce_limits(before, before.merge(delta))
            await compact(table.map(id), now_ms)
            await add_delta(table.map(id), delta)

    async def set_quantity(self, id: str, product: str, quantity: int, *, seen: Cart | str) -> Cart:
        """Change the quantity that a view showed, and return the cart.

        Units that were added since that view stay, and units that were removed do not return.
        Repeating the call changes nothing.

        `id`: the cart's id.
        `product`: the product's id.
        `quantity`: 0 to 10,000, where 0 removes the line.
        `seen`: the cart that the customer was shown, or its `view`.
        """
        _check_line(product, quantity, quantity_min=0)
        shown = parse_seen(id, seen)
        table, now_ms = await self._open(strict=quantity < shown.lines.get(product, 0))
        read = await _read(table, id)
        before = expire_tombstones(read.state, now_ms)
        delta = build_quantity_change(before, shown, product, quantity, now_ms)
        after = enforce_limits(before, before.merge(delta))
        await _write(table, id, delta, read, now_ms)
        return show_cart(id, after, is_partial=read.is_partial)

    async def clear(self, id: str, *, seen: Cart | str) -> Cart:
        """Remove what a view showed, as after its purchase, and return what was added since.

        `id`: the cart's id.
        `seen`: the cart that the customer was shown, or its `view`.
        """
        shown = parse_seen(id, seen)
        table, now_ms = await self._open(strict=True)
        read = await _read(table, id)
        delta = CartState({}, dict.fromkeys(shown.edits, now_ms))
        await _write(table, id, delta, read, now_ms)
        return show_cart(id, read.state.merge(delta), is_partial=read.is_partial)

    async def merge(self, id: str, *, into: str) -> Cart:
        """Move a guest's lines to another cart, and return that. After an error, repeat the call.

        With regions, this waits about a second for the changes that were made in the others, and
        raises Unavailable while one of them is cut off.

        `id`: the id of the cart to empty.
        `into`: the id of the cart that gains its lines.
        """
        if id == into:
            raise InvalidRequest(f"cannot merge the cart {id!r:.100} into itself")
        await self._wait_for_other_regions()
        strict, now_ms = await self._open(strict=True)
        sloppy, _ = await self._open(strict=False)
        guest = await _read(strict, id)
        target = await _read(sloppy, into)
        both = merge_guest_cart(target.state, guest.state, id, now_ms)
        if guest.state.edits:
            # The copies of an earlier attempt are written again, as one replica may have them.
            copies = merge_guest_cart(EMPTY, guest.state, id, now_ms)
            await _write(sloppy, into, copies, target, now_ms)
            moved = CartState({}, dict.fromkeys(guest.state.edits, now_ms))
            await _write(strict, id, moved, guest, now_ms)
        return show_cart(into, both, is_partial=target.is_partial)

    async def _wait_for_other_regions(self) -> None:
        db, config = await self._table.open()
        router, began_s = db._require_router(), db.time_ms() / 1000
        deadline_ms = router.calls.now_ms() + max(db._timeout_ms, REGIONS_WAIT_MS)
        while not covers_other_regions(config, began_s, router.regions.has_arrived):
            if router.calls.now_ms() >= deadline_ms:
                raise _REGION_BEHIND.error()
            await asyncio.sleep(_POLL_S)
            _, config = await self._table.open()  # the client may have changed its region

    async def _open(self, *, strict: bool) -> tuple[Table[Any], int]:
        """Return the table and the cluster time."""
        db, config = await self._table.open()
        if strict:
            require_overlap(config)
        return db.table(self.name, MSGPACK, strict=strict), db.time_ms()

    def __repr__(self) -> str:
        return f"Carts({self.name!r})"


async def _read(table: Table[Any], id: str) -> _Read:
    _check_id(id)
    item = await table.get(id)
    parts = decode_parts(item.get({}))
    return _Read(merge_parts(parts), item.partial, needs_compaction(parts))


async def _write(table: Table[Any], id: str, delta: CartState, read: _Read, now_ms: int) -> None:
    if read.needs_compaction:
        with suppress(DynamoError):  # the write may fit without it
            await compact(table.map(id), now_ms)
    if delta.edits or delta.removed:
        await add_delta(table.map(id), delta)


def _check_id(id: object) -> None:
    check_text("a cart's id", id, ID_BYTES_MAX)


def _check_line(product: object, quantity: object, *, quantity_min: int) -> None:
    check_text("product", product, PRODUCT_BYTES_MAX)
    if not is_integer(quantity) or not quantity_min <= quantity <= QUANTITY_MAX:
        raise InvalidRequest(
            f"quantity must be an int from {quantity_min} to {QUANTITY_MAX:,}, not {quantity!r:.50}"
        )
