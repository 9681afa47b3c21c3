"""Caches each item's latest context, so that repeated puts do not create siblings."""

import asyncio
from typing import Any

from dynamo_bench.harness.ports import Item, Table
from dynamo_client import Unavailable

FILL_TRIES_MAX = 100
FILL_PAUSE_S = 0.05


class ContextCache:
    def __init__(self, table: Table, contexts: dict[Any, Any] | None = None) -> None:
        """Pass `contexts` to share the cache with another connection."""
        self.table = table
        self.contexts: dict[Any, Any] = {} if contexts is None else contexts
        """By (key, sort key): a context, or a read item that computes its context lazily."""

    async def read(self, key: bytes, sort_key: bytes = b"") -> Item:
        item = await self.table.get(key, sort_key=sort_key)
        self.contexts[key, sort_key] = item
        return item

    async def put(self, key: bytes, value: bytes, sort_key: bytes = b"") -> None:
        """Overwrite the item, reading it first if no context is cached. Raises DynamoError."""
        ref = key, sort_key
        cached = self.contexts.pop(ref, None)  # a failed put may have applied: read again
        if cached is None:
            cached = await self.table.get(key, sort_key=sort_key)
        context = getattr(cached, "context", cached)
        self.contexts[ref] = await self.table.put(key, value, context=context, sort_key=sort_key)

    async def fill(self, key: bytes, value: bytes, sort_key: bytes = b"") -> None:
        """Ensure that the item has one value of this size. Raises Unavailable after retries."""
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
