"""Stocks in their table, and what each was when this process last saw it.

    guess, version 7 ─▶ put(if_version=7) ─┬─▶ written: it was the latest, and nothing was read
                                           └─▶ Conflict, which brings the latest

A guess decides only what is written, for writing proves it right. That something is short, or that
nothing is to be done, follows only from what the store has said meanwhile (docs/internals/decisions/054).
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import NamedTuple

from dynamo_client import Conflict, StrongItem, StrongTable
from dynamo_shop.inventory.logic import Stock, stock_as_value, stock_from
from dynamo_shop.runtime.concurrency import for_each
from dynamo_shop.runtime.deadline import Deadline

REMEMBERED_MAX = 16_384
"""Products. Raising it: more memory, some 1 KB each; lowering it: more are read before a hold."""
AT_ONCE = 64
"""Stocks of one call. Raising it: a large purchase is quicker, and others wait behind it."""


class Seen(NamedTuple):
    """A stock as it was at some time."""

    stock: Stock
    version: int


class Stocks:
    """All products. Every method raises Unreadable, Unsettled, DynamoError."""

    def __init__(self, table: StrongTable) -> None:
        self._table = table
        self._remembered: OrderedDict[str, Seen] = OrderedDict()

    async def read(self, product_id: str, until: Deadline) -> Seen:
        """As it is now."""
        return self._told(product_id, await self._table.get(product_id, timeout_ms=until.left_ms()))

    async def guesses(
        self, product_ids: Sequence[str], reservation_id: str, until: Deadline
    ) -> dict[str, Seen]:
        """Each as it was at some time before this returns. That one holds for the reservation is
        never guessed: the hold may be that of a forgotten one with the same id."""
        known = {id: self._remembered[id] for id in product_ids if id in self._remembered}
        seen = {id: each for id, each in known.items() if reservation_id not in each.stock.holds}

        async def read(id: str) -> None:
            seen[id] = await self.read(id, until)

        await for_each([id for id in product_ids if id not in seen], read, AT_ONCE)
        return seen

    async def replace(
        self, product_id: str, seen: Seen, stock: Stock, until: Deadline
    ) -> Seen | None:
        """None if it was written in the place of what was seen; else what is there now."""
        value, left_ms = stock_as_value(stock), until.left_ms()
        try:
            version = await self._table.put(
                product_id, value, if_version=seen.version, timeout_ms=left_ms
            )
        except Conflict as conflict:
            return self._told(product_id, conflict.item)
        self._remember(product_id, Seen(stock, version))
        return None

    async def change(
        self, product_id: str, change: Callable[[Stock], Stock], until: Deadline
    ) -> Stock:
        """The stock after a change of the latest. Raises what that does."""
        item = await self._table.update(
            product_id,
            lambda value: stock_as_value(change(stock_from(value))),
            timeout_ms=until.left_ms(),
        )
        return self._told(product_id, item).stock

    async def free(self, product_id: str, id: str, is_sold: bool, until: Deadline) -> None:
        """It holds nothing for a reservation that has ended."""
        seen = self._remembered.get(product_id)
        if seen is None or id not in seen.stock.holds:
            seen = await self.read(product_id, until)
        while seen is not None and id in seen.stock.holds:
            seen = await self.replace(product_id, seen, seen.stock.without_hold(id, is_sold), until)

    def _told(self, product_id: str, item: StrongItem) -> Seen:
        seen = Seen(stock_from(item.get()), item.version)
        self._remember(product_id, seen)
        return seen

    def _remember(self, product_id: str, seen: Seen) -> None:
        known = self._remembered.pop(product_id, seen)
        self._remembered[product_id] = known if known.version > seen.version else seen
        if len(self._remembered) > REMEMBERED_MAX:
            self._remembered.popitem(last=False)
