"""Complete a page of a strong table by reading the items that its coordinator left unresolved.

Each item is linearizable by itself: it is what a get would have returned at some moment during the
call. The page is not a snapshot (design/strong-tables.md#queries).
"""

from collections.abc import Awaitable, Callable
from itertools import islice
from operator import itemgetter

from dynamo.messages.query import PageItem, QueryResponse, collect_expiries, strong_item
from dynamo.model.types import ItemKey
from dynamo.operations.scheduler import ASYNCIO

READS_AT_ONCE = 32
"""Raising it: fewer sequential round trips; lowering it: less memory for each page."""
PAGE_BYTES_TARGET = 1 << 20
"""A page of this size ends rather than start more reads."""

ReadItem = Callable[[ItemKey], Awaitable[tuple[bytes | None, int]]]
"""A linearizable read that returns the value, or None, and the version."""

_get_payloads = itemgetter(1)


async def resolve_page(page: QueryResponse, limit: int, read: ReadItem) -> QueryResponse:
    """Return the first `limit` live items of a response to QueryKeys. Raises what `read` raises."""
    if len(page.items) <= limit and all(map(_get_payloads, page.items)):
        return page
    unresolved = (key for key, payloads, _ in page.items if not payloads)
    fetched: dict[ItemKey, tuple[bytes | None, int]] = {}
    items: list[PageItem] = []
    size = 0
    for key, payloads, version in page.items:
        if len(items) >= limit or (size >= PAGE_BYTES_TARGET and not payloads and not fetched):
            return page._replace(items=tuple(items), upto=items[-1][0])
        if not payloads:
            if not fetched:
                keys = list(islice(unresolved, READS_AT_ONCE))
                fetched = dict(zip(keys, await ASYNCIO.gather(map(read, keys)), strict=True))
            payload, number = fetched.pop(key)
            _, payloads, version = strong_item(key, number, payload)
        if payloads:
            items.append((key, payloads, version))
            size += len(payloads[0])
    return page._replace(items=tuple(items))


async def resolve_with_expiries(
    page: QueryResponse,
    limit: int,
    read: Callable[[ItemKey], Awaitable[tuple[bytes | None, int, int]]],
) -> QueryResponse:
    """Like `resolve_page`, for a `read` that also returns the item's `expires_ms`."""
    expiries = {**collect_expiries(page)}

    async def read_item(key: ItemKey) -> tuple[bytes | None, int]:
        payload, version, expiries[key] = await read(key)
        return payload, version

    return (await resolve_page(page, limit, read_item))._replace(expiries=expiries)
