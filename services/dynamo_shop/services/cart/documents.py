"""Reads and writes of carts, which fall back to one replica without a quorum.

Reads pass `pr=0`, so any R nodes answer them, as any W nodes accept a write. With fewer nodes, both
use one. An incomplete read harms no addition, because adding a part twice changes nothing.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from dynamo_client import DynamoError, InvalidRequest, Item, OutcomeUnknown, Table, Unavailable
from dynamo_client.commerce import cart_document
from dynamo_client.commerce.cart_document import add_delta, compact, needs_compaction
from dynamo_client.commerce.cart_state import EMPTY, CartState, build_withdrawal, merge_parts
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.library_errors import as_shop_errors
from dynamo_shop.runtime.service import WallClock
from dynamo_shop.services.cart.shown import is_unused
from dynamo_shop.store.handoff import NODE_WAIT_MS, POLL_MS, HandoffWatch
from dynamo_shop.store.isolation import QUORUM_WAIT_MS, Isolation, lacks_quorum
from dynamo_shop.util.deadline import Deadline

ALL_REPLICAS_WAIT_MS = 100
"""How long a removal waits for the replicas beyond a quorum. Raising it slows removals while a node
is silent; lowering it lets more of them miss an addition that fell back to one replica."""

_PAUSE_MS = 10.0

decode_parts = as_shop_errors()(cart_document.decode_parts)


class CartDraft(NamedTuple):
    """A cart as read (`seen`) and with pending changes applied (`cart`)."""

    seen: CartState
    cart: CartState
    is_retry: bool = False
    """Whether the cart already contained all or part of a change."""
    moved: frozenset[str] = frozenset()
    """The edits that were removed only because another cart now has them."""
    may_be_incomplete: bool = False
    """Whether fewer than R owners were read."""

    def after(self, change: Callable[[CartState], CartState]) -> CartDraft:
        """Apply `change`, which returns the same object if the cart already contains it."""
        cart = change(self.cart)
        return self._replace(cart=cart, is_retry=self.is_retry or cart is self.cart)

    def including(self, other: CartState) -> CartDraft:
        """Add what another read has observed."""
        if other == EMPTY:
            return self
        return self._replace(seen=self.seen.merge(other), cart=self.cart.merge(other))

    def delta(self) -> CartState:
        """Return the delta to write. A retry rewrites the whole cart: the first attempt, and what
        it removed, may exist on only one replica."""
        delta = self.cart.delta_since(self.seen)
        return self.cart if self.is_retry or delta == EMPTY else delta


class IncompleteParts(list[CartState]):
    """The parts that a read of fewer than R owners has found."""


def build_draft(parts: Sequence[CartState]) -> CartDraft:
    cart = merge_parts(parts)
    return CartDraft(cart, cart, may_be_incomplete=isinstance(parts, IncompleteParts))


class CartTable:
    """Adapts the CRDT table for `WriteCoalescer`, presenting parts as siblings."""

    def __init__(
        self,
        table: Table,
        wall_ms: WallClock,
        isolation: Isolation,
        handoff: HandoffWatch,
        on_fallback: Callable[[], None],
    ) -> None:
        """`on_fallback` is called after each write that waited for only one replica."""
        self._table, self._wall_ms = table, wall_ms
        self._isolation, self._on_fallback = isolation, on_fallback
        self._handoff = handoff

    async def get(self, key: str | bytes, *, timeout_ms: float) -> Item:
        parts, _ = await self._isolation.run_with_fallback(partial(self._read, key), timeout_ms)
        return Item(parts, b"")

    async def read_quorum(self, key: str, timeout_ms: float) -> CartDraft:
        """Read R owners, or the hints that stand in for them."""
        return build_draft(await self._read_parts(key, timeout_ms=timeout_ms))

    async def read_replica(self, key: str, timeout_ms: float) -> CartDraft:
        """Like `get`, but raise Unavailable unless an owner or a hint answers."""

        async def read(use_one: bool, timeout_ms: float) -> list[CartState]:
            return await self._read_parts(key, **_build_read_options(use_one, timeout_ms), pr=1)

        return build_draft(await self._isolation.run_with_fallback(read, timeout_ms))

    async def read_pair(
        self, key: str, other: str, timeout_ms: float
    ) -> tuple[CartDraft, CartDraft | None]:
        """Like `read_quorum`, and in the same request read another cart, or None if that fails."""
        first, second = await self._table.batch_get([key, other], timeout_ms=timeout_ms)
        if isinstance(first, DynamoError):
            raise first
        draft = build_draft(_decode_item(first))
        if isinstance(second, DynamoError):
            return draft, None
        return draft, build_draft(_decode_item(second))

    async def read_all(self, key: str, replicas: int, timeout_ms: float) -> CartDraft:
        """Read every replica. Raises Unavailable if one is missing."""
        try:
            async with self._isolation.silence.watch(needs_quorum=True):
                document = await self._table.map(key, r=replicas, timeout_ms=timeout_ms).get()
        except InvalidRequest:  # N has been lowered
            return await self.read_quorum(key, timeout_ms)
        return build_draft(decode_parts(document))

    async def confirm_empty(
        self, key: str, draft: CartDraft, replicas: int, timeout_ms: float, *, allow_missing: bool
    ) -> CartDraft:
        """Return `draft`, but read all replicas if it is empty: one may have the cart's lines.

        Without `allow_missing`, raises Unavailable if a replica is missing and the others know
        nothing of the cart.
        """
        if draft.cart.edits:
            return draft
        try:
            return await self.read_all(key, replicas, min(QUORUM_WAIT_MS, timeout_ms))
        except Unavailable:
            if is_unused(draft.cart) and not allow_missing:
                raise
            return draft

    async def read_settled(
        self, keys: Sequence[str], replicas: int, timeout_ms: float
    ) -> list[CartDraft]:
        """Read carts with every change and mark that a reachable node has. Raises Unavailable."""
        deadline = Deadline(timeout_ms)
        while True:
            has_all_nodes = await self._handoff.wait(deadline.left_ms() / 2)
            wait_ms = deadline.left_ms() / 2
            wait_ms = wait_ms if has_all_nodes else min(NODE_WAIT_MS, wait_ms)
            try:
                drafts = await self._read_batch(keys, replicas, wait_ms)
                # This read is also partial if only one of the N answers is a hint.
                return [draft._replace(may_be_incomplete=False) for draft in drafts]
            except InvalidRequest:  # N has been lowered
                break
            except Unavailable as error:
                if not has_all_nodes:
                    break
                if not lacks_quorum(error) or deadline.is_over(timeout_ms / 4):
                    raise
            await asyncio.sleep(POLL_MS / 1000)  # a node has just failed, or just returned
        return await self._read_batch(keys, None, deadline.left_ms())

    async def _read_batch(
        self, keys: Sequence[str], r: int | None, timeout_ms: float
    ) -> list[CartDraft]:
        drafts = []
        for result in await self._table.batch_get(keys, r=r, timeout_ms=timeout_ms):
            if isinstance(result, DynamoError):
                raise result
            drafts.append(build_draft(_decode_item(result)))
        return drafts

    async def add(self, key: str, delta: CartState, timeout_ms: float) -> None:
        """Write a delta to a quorum without reading the cart."""
        await self._write(key, delta, False, min(QUORUM_WAIT_MS, timeout_ms))

    async def save_marks(
        self, key: str, delta: CartState, timeout_ms: float, *, use_one: bool
    ) -> None:
        """Write what a read records (shown.py). Raises DynamoError."""
        await self._write(key, delta, use_one, timeout_ms)

    async def update(
        self, key: str | bytes, fn: Callable[[list[Any]], CartDraft], *, timeout_ms: float
    ) -> Item:
        """Write the delta of `fn(parts)`, retrying attempts that were certainly not applied."""
        deadline = Deadline(timeout_ms)
        while True:
            try:
                return await self._update_once(key, fn, deadline)
            except OutcomeUnknown:
                raise
            except Unavailable as error:
                pause_ms = max(_PAUSE_MS, error.failure.retry_after_ms)
                if deadline.is_over(pause_ms):
                    raise
            await asyncio.sleep(pause_ms / 1000)

    async def _update_once(
        self, key: str | bytes, fn: Callable[[list[Any]], CartDraft], deadline: Deadline
    ) -> Item:
        run = self._isolation.run_with_fallback
        parts, use_one = await run(partial(self._read, key), deadline.left_ms())
        draft = fn(parts)
        write, left_ms = partial(self._write_draft, key, draft), deadline.left_ms()
        use_one = await (write(True, left_ms) if use_one else run(write, left_ms))
        if needs_compaction(parts) and not deadline.is_over():
            with suppress(DynamoError, ShopError):  # the write succeeded; the next one compacts
                await self._write(key, None, use_one, deadline.left_ms() / 4)
        return Item([draft], b"")

    async def _read(
        self, key: str | bytes, use_one: bool, timeout_ms: float
    ) -> tuple[list[CartState], bool]:
        options = _build_read_options(use_one, timeout_ms)
        return await self._read_parts(key, **options, pr=0), use_one

    async def _read_parts(self, key: str | bytes, **options: Any) -> list[CartState]:
        item = await self._table.get(key, **options)
        return _decode_item(item, is_one_replica=options.get("r") == 1)

    async def _write_draft(
        self, key: str | bytes, draft: CartDraft, use_one: bool, timeout_ms: float
    ) -> bool:
        delta = draft.delta()
        if use_one or draft.may_be_incomplete:
            removed = draft.seen.edits.keys() - draft.cart.edits.keys() - draft.moved
            delta = delta.merge(build_withdrawal(str(key), removed, self._wall_ms()))
        await self._write(key, delta, use_one, timeout_ms)
        if use_one:
            self._on_fallback()
        return use_one

    async def _write(
        self, key: str | bytes, delta: CartState | None, use_one: bool, timeout_ms: float
    ) -> None:
        """Add `delta`, or compact if it is None. `timeout_ms` applies to each request."""
        document = self._table.map(key, **_build_options(use_one, timeout_ms))
        await (compact(document, self._wall_ms()) if delta is None else add_delta(document, delta))


def _build_options(use_one: bool, timeout_ms: float) -> dict[str, Any]:
    return {"timeout_ms": timeout_ms, **({"r": 1, "w": 1} if use_one else {})}


def _build_read_options(use_one: bool, timeout_ms: float) -> dict[str, Any]:
    return {"timeout_ms": timeout_ms, "r": 1 if use_one else None}


def _decode_item(item: Item, *, is_one_replica: bool = False) -> list[CartState]:
    parts = decode_parts(item.get({}))
    return IncompleteParts(parts) if item.partial or is_one_replica else parts
