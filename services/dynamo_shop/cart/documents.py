"""A cart's document, which the store merges: what lies in it, and what a change puts there.

    lines    product -> parts    each ((request id, product, quantity, whether set, when), …)
    removed  parts               each ((request id, when), …)

A cart is all its parts together (`logic.merged`). A change adds parts that say what is new, all as
one, and takes nothing out. So any node that can write can take it, whatever it lacks, and no two
changes can undo anything of each other.

Now and then the parts that are there are replaced by as few as can say the same. That may fail, be
done twice or beside a change: it says nothing new.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from dynamo_client import DynamoError, Item, OutcomeUnknown, Table, Unavailable
from dynamo_shop.cart.logic import (
    EMPTY,
    MARKS_MAX,
    REMEMBERED_MAX,
    Cart,
    Mark,
    merged,
    tidied,
)
from dynamo_shop.domain.errors import ShopError, Unreadable
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import WallClock

PARTS_MAX = 64
"""With more a cart is folded. Raising it: each read has more to add up; lowering it: more changes
take the time of two."""
FACTS_MAX = 2 * (MARKS_MAX + REMEMBERED_MAX)
"""The same of all that the parts say, for some say again what others do. A cart with so many fits
the 1 MiB of one change."""
LINES_APART_MAX = 30
"""Lines that come at once and stand each under its product; the store takes 64 entries as one.
More stand together."""

_LINES, _REMOVED = "lines", "removed"
_TOGETHER = "*"
"""In the place of a product's id. Readers go by what the parts say."""
_PAUSE_MS = 10.0


class Draft(NamedTuple):
    """A cart while changes are made in it."""

    seen: Cart
    cart: Cart
    is_again: bool = False
    """Whether a change was found in it, or a part of one."""

    def after(self, change: Callable[[Cart], Cart]) -> "Draft":
        """With one change more; a cart that has it already comes back as it is. Raises
        ShopError."""
        cart = change(self.cart)
        return self._replace(cart=cart, is_again=self.is_again or cart is self.cart)

    def news(self) -> Cart:
        """What is to be written. Of a change that was found perhaps a single replica knows, and of
        what it took away: then that is the whole cart."""
        news = self.cart.beyond(self.seen)
        return self.cart if self.is_again or news == EMPTY else news


def draft_of(parts: Sequence[Cart]) -> Draft:
    """The cart that they are."""
    cart = merged(parts)
    return Draft(cart, cart)


class CartTable:
    """Carts as `Joined` wants a table: an item's values are its parts."""

    def __init__(self, table: Table, wall_ms: WallClock) -> None:
        self._table, self._wall_ms = table, wall_ms

    async def get(self, key: str | bytes, *, timeout_ms: float) -> Item:
        """All parts. Raises Unreadable, DynamoError."""
        return Item(parts_of(await self._table.map(key, timeout_ms=timeout_ms).get()), b"")

    async def update(
        self, key: str | bytes, fn: Callable[[list[Any]], Draft], *, timeout_ms: float
    ) -> Item:
        """Write what is new in the draft that `fn` makes of the parts. It runs again if a try was
        certainly not applied. Raises what `fn` does, Unreadable, Unsettled, DynamoError."""
        until = Deadline(timeout_ms)
        while True:
            try:
                return await self._update_once(key, fn, until)
            except OutcomeUnknown:
                raise
            except Unavailable as error:
                pause_ms = max(_PAUSE_MS, error.failure.retry_after_ms)
                if until.is_over(pause_ms):
                    raise
            await asyncio.sleep(pause_ms / 1000)

    async def _update_once(
        self, key: str | bytes, fn: Callable[[list[Any]], Draft], until: Deadline
    ) -> Item:
        parts = (await self.get(key, timeout_ms=until.left_ms())).values
        draft = fn(parts)
        await self._write(key, draft.news(), until.left_ms())
        if _are_many(parts) and not until.is_over():
            with suppress(DynamoError, ShopError):  # the change is made; the next one folds
                await self._write(key, None, until.left_ms() / 4)
        return Item([draft], b"")

    async def _write(self, key: str | bytes, news: Cart | None, timeout_ms: float) -> None:
        """Add what is new; None: all that is there, in place of it. `timeout_ms` is for a step."""
        async with self._table.map(key, timeout_ms=timeout_ms).atomic() as document:
            if news is None:
                news = tidied(merged(parts_of(await document.get())), self._wall_ms())
                await document.clear()
            for name, part in lines_of(news):
                await document.map(_LINES).set(name).add(part)
            if news.removed:
                await document.set(_REMOVED).add(tuple(sorted(news.removed.items())))


def _are_many(parts: Sequence[Cart]) -> bool:
    facts = sum(len(part.marks) + len(part.removed) for part in parts)
    return len(parts) > PARTS_MAX or facts > FACTS_MAX


def lines_of(cart: Cart) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Parts with all marks, and the names under which they stand."""
    marks = [(id, *mark) for id, mark in sorted(cart.marks.items())]
    products = sorted({mark.product_id for mark in cart.marks.values()})
    if len(products) > LINES_APART_MAX:
        yield _TOGETHER, tuple(marks)
        return
    for product_id in products:
        yield product_id, tuple(mark for mark in marks if mark[1] == product_id)


def parts_of(document: Mapping[str, Any]) -> list[Cart]:
    """The parts in a document. Raises Unreadable."""
    try:
        if others := sorted(document.keys() - {_LINES, _REMOVED}):
            raise Unreadable(f"a cart has no {others[0]!r}: another service wrote it, or a later")
        lines = [part for line in document.get(_LINES, {}).values() for part in line]
        marks = [{str(id): _mark(*fields) for id, *fields in part} for part in lines]
        removed = [
            {str(id): int(when_ms) for id, when_ms in part} for part in document.get(_REMOVED, ())
        ]
    except (TypeError, ValueError, AttributeError) as error:
        raise Unreadable(f"the table holds what is no cart: {error}") from error
    return [*(Cart(part, {}) for part in marks), *(Cart({}, part) for part in removed)]


def _mark(product_id: Any, quantity: Any, is_set: Any, stamp_ms: Any) -> Mark:
    return Mark(str(product_id), int(quantity), bool(is_set), int(stamp_ms))
