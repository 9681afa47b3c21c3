"""Read a product's rating and reviews, without reading them all if there are many.

    shop_review    `summary PRODUCT` -> ratings by stars and the newest reviewers, or a time

Invariant: before a review changes, its summary is replaced with a time after that write's deadline.
Until then readers count the reviews. Afterwards one stores its count by compare-and-set, so a
summary never misses a change, and names nobody whose review was erased.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

from dynamo_client import DynamoError
from dynamo_shop.runtime.calls import TIMEOUT_MS_MAX
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.review.logic import STARS, Review, from_value
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.deadline import Deadline

REVIEWS = TableSpec("shop_review", "strong")

CACHED_PRODUCTS_MAX, CACHE_TTL_S = 500, 30.0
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

    async def has_reviews(self, product_id: str, deadline: Deadline) -> bool:
        """Hidden reviews count. The answer is not cached."""
        return bool(await self._query(product_id, deadline, 1))

    async def list_all(self, product_id: str, deadline: Deadline) -> list[Review]:
        """Return the reviews that are not withdrawn, newest first."""

        async def load() -> list[Review]:
            return _sort(await self._query(product_id, deadline))

        return await self._all.get(product_id, load)

    async def list_newest(self, product_id: str, deadline: Deadline) -> list[Review]:
        """Like `list_all`, but it may end after NEWEST visible reviews."""
        user_ids = (await self.summarize(product_id, deadline)).newest

        async def load() -> list[Review]:
            get = partial(self._table.get, product_id, timeout_ms=deadline.left_ms())
            items = await asyncio.gather(*(get(sort_key=id) for id in user_ids))
            found = [from_value(item.value) for item in items if item.found]
            if sum(not each.hidden for each in found) < len(user_ids):  # changed by another process
                return await self.list_all(product_id, deadline)
            return _sort(found)

        return await self._newest.get(product_id, load)

    async def _load_summary(self, product_id: str, deadline: Deadline) -> Summary:
        if len(few := await self._query(product_id, deadline, NEWEST)) < NEWEST:
            self._newest.put(product_id, _sort(few))
            return _count(few)
        key, now_ms = _build_key(product_id), self._wall_ms()
        item = await self._table.get(key, timeout_ms=deadline.left_ms())
        stored: Any = item.get(0)
        if isinstance(stored, list):
            return Summary(*stored)
        summary = _count(await self._query(product_id, deadline))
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

    async def _query(
        self, product_id: str, deadline: Deadline, limit: int | None = None
    ) -> list[Review]:
        entries = self._table.query(product_id, limit=limit, timeout_ms=deadline.left_ms())
        return [from_value(entry.value) async for entry in entries]


def _count(stored: list[Review]) -> Summary:
    visible = [each for each in _sort(stored) if not each.hidden]
    stars = [each.stars for each in visible]
    return Summary([*map(stars.count, STARS)], [each.user_id for each in visible[:NEWEST]])


def _sort(stored: list[Review]) -> list[Review]:
    kept = (review for review in stored if not review.is_withdrawn)
    return sorted(kept, key=lambda review: review.position, reverse=True)


def _build_key(product_id: str) -> str:
    """Cannot collide with a product: ids contain no spaces."""
    return f"summary {product_id}"
