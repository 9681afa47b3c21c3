"""Items with the newest context of each, so that a put replaces the put before it.

So a record keeps one value however long a load goes on, unless two write it at a time.
"""

import asyncio
from typing import Any

from dynamo_bench.harness.ports import Item, Table
from dynamo_client import Unavailable

FILL_TRIES_MAX = 100
FILL_PAUSE_S = 0.05


class Kept:
    """The items of one table that one client knows."""

    def __init__(self, table: Table, contexts: dict[Any, Any] | None = None) -> None:
        """`contexts`: those of the same items over another connection."""
        self.table = table
        self.contexts: dict[Any, Any] = {} if contexts is None else contexts
        """By key and sort key: a context, or the item that was read, which makes one if asked."""

    async def read(self, key: bytes, sort_key: bytes = b"") -> Item:
        """What is there; the next put replaces it. Raises DynamoError."""
        item = await self.table.get(key, sort_key=sort_key)
        self.contexts[key, sort_key] = item
        return item

    async def put(self, key: bytes, value: bytes, sort_key: bytes = b"") -> None:
        """Write in the place of what is known; what is not is read first. Raises DynamoError."""
        place = key, sort_key
        known = self.contexts.pop(place, None)  # stays away if the put fails: its fate is unknown
        if known is None:
            known = await self.table.get(key, sort_key=sort_key)
        context = getattr(known, "context", known)
        self.contexts[place] = await self.table.put(key, value, context=context, sort_key=sort_key)

    async def fill(self, key: bytes, value: bytes, sort_key: bytes = b"") -> None:
        """Let there be one value of that size. Raises Unavailable after many tries."""
        for tries_left in reversed(range(FILL_TRIES_MAX)):
            try:
                item = await self.read(key, sort_key)
                if [len(each) for each in item.values] != [len(value)]:
                    await self.put(key, value, sort_key)
            except Unavailable:
                if not tries_left:
                    raise
                await asyncio.sleep(FILL_PAUSE_S)
            else:
                return
