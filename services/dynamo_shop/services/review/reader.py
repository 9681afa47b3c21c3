"""Read a product's rating and reviews, without reading them all if there are many.

    shop_review    `summary PRODUCT` -> ratings by stars and the newest reviewers, or a time

Invariant: before a review changes, its summary is replaced with a time after that write's deadline.
Until then readers count the reviews. Afterwards one stores its count by compare-and-set, so a
summary never misses a change, and names nobody whose review was erased.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

from dynamo_client import DynamoError
from dynamo_shop.runtime.calls import TIMEOUT_MS_MAX
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.review.logic import (
    PageQuery,
    Review,
    from_value,
    sort_reviews,
    summarize_variant,
)
from dynamo_shop.store.batches import require_success
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

REVIEWS = TableSpec("shop_review", "strong")

CACHED_PRODUCTS_MAX, CACHE_TTL_S = 500, 30.0
READ_CONCURRENCY = 8
NEWEST = 21
"""The reviews that a summary names: a default page, and one that shows whether more follow."""
WRITE_MS = 2 * TIMEOUT_MS_MAX
"""The longest call plus clock skew."""
SUMMARY_TTL = timedelta(days=1)
"""Releases up to 0.3.0 leave the summary when they change a review. Raising this hides such a
change for longer; lowering it counts the reviews more often."""


class Summary(NamedTuple):
    histogram: list[int]
    newest: list[str]
    """The users of the newest visible reviews."""


class ReviewReader:
    """Every method may raise DynamoError."""

    def __init__(self, host: ServiceHost) -> None:
        self._table, self._wall_ms = host.tables.strong(REVIEWS.name), host.wall_ms
        self._all, self._newest = (
            Cache[str, list[Review]](CACHED_PRODUCTS_MAX, CACHE_TTL_S) for _ in range(2)
        )
        self._summaries = Cache[str, Summary](CACHED_PRODUCTS_MAX, CACHE_TTL_S)

    @asynccontextmanager
    async def changing(self, product_id: str, deadline: Deadline) -> AsyncIterator[None]:
        """Enclose every write of a review."""
        key, until_ms = _build_key(product_id), self._wall_ms() + WRITE_MS
        await self._table.put(key, until_ms, ttl=SUMMARY_TTL, timeout_ms=deadline.left_ms())
        try:
            yield
        finally:
            for cache in (self._all, self._newest, self._summaries):
                cache.invalidate(product_id)

    async def summarize(self, product_id: str, deadline: Deadline) -> Summary:
        load = partial(self._load_summary, product_id, deadline)
        return await self._summaries.get(product_id, load)

    async def list_all(self, product_id: str, deadline: Deadline) -> list[Review]:
        """Return the reviews that are not withdrawn, newest first."""

        async def load() -> list[Review]:
            return sort_reviews(await self.query(product_id, deadline))

        return await self._all.get(product_id, load)

    async def list_newest(self, product_id: str, deadline: Deadline) -> list[Review]:
        """Like `list_all`, but it may end after NEWEST visible reviews."""
        user_ids = (await self.summarize(product_id, deadline)).newest

        async def load() -> list[Review]:
            found = await self.read_batch([(product_id, id) for id in user_ids], deadline)
            if sum(not each.hidden for each in found) < len(user_ids):  # another process's change
                return await self.list_all(product_id, deadline)
            return found

        return await self._newest.get(product_id, load)

    async def read_batch(self, keys: Sequence[tuple[str, str]], deadline: Deadline) -> list[Review]:
        """Like `list_all`, for the reviews of these products and users."""
        if not keys:
            return []
        items = require_success(await self._table.batch_get(keys, timeout_ms=deadline.left_ms()))
        return sort_reviews(from_value(item.value) for item in items if item.found)

    async def list_together(self, ids: Collection[str], deadline: Deadline) -> list[Review]:
        """Like `list_all`, for several products."""
        reviews: list[Review] = []

        async def add(id: str) -> None:
            reviews.extend(await self.list_all(id, deadline))

        await for_each(ids, add, READ_CONCURRENCY)
        return sort_reviews(reviews)

    async def _load_summary(self, product_id: str, deadline: Deadline) -> Summary:
        if len(few := await self.query(product_id, deadline, NEWEST)) < NEWEST:
            self._newest.put(product_id, sort_reviews(few))
            return _count(few)
        key, now_ms = _build_key(product_id), self._wall_ms()
        item = await self._table.get(key, timeout_ms=deadline.left_ms())
        stored: Any = item.get(0)
        if isinstance(stored, list):
            return Summary(*stored)
        reviews = await self.query(product_id, deadline)
        self._newest.put(product_id, PageQuery(None, NEWEST, False).select(sort_reviews(reviews)))
        summary = _count(reviews)
        if stored <= now_ms:
            with suppress(DynamoError):  # a review has changed, or the next reader stores it
                await self._table.put(
                    key,
                    list(summary),
                    if_version=item.version,
                    ttl=SUMMARY_TTL,
                    timeout_ms=deadline.left_ms(),
                )
        return summary

    async def query(
        self, product_id: str, deadline: Deadline, limit: int | None = None
    ) -> list[Review]:
        """Return the stored reviews, past the caches."""
        entries = self._table.query(product_id, limit=limit, timeout_ms=deadline.left_ms())
        return [from_value(entry.value) async for entry in entries]


def _count(stored: list[Review]) -> Summary:
    histogram, newest, _ = summarize_variant(stored, NEWEST)
    return Summary(histogram, [user_id for _, user_id in newest])


def _build_key(product_id: str) -> str:
    """Cannot collide with a product: ids contain no spaces."""
    return f"summary {product_id}"
