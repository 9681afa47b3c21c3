"""Take a scan's items in batches, while the nodes read the next pages."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import batched
from typing import Protocol

from dynamo_client.transfer.progress import CONCURRENT_ROWS, read_ahead

PAGES_AHEAD = 2
"""Raising it: more memory."""


class Scan[T](Protocol):
    @property
    def ready(self) -> bool:
        """Whether an item is buffered."""

    def take(self) -> T:
        """Return the next buffered item."""


@asynccontextmanager
async def scan_in_batches[T](
    scan: Scan[T], fetch: Callable[[], Awaitable[bool]]
) -> AsyncIterator[AsyncIterator[list[T]]]:
    """`fetch` buffers the scan's next page, and returns False at its end."""

    async def read_pages() -> AsyncIterator[list[T]]:
        while await fetch():
            page = []
            while scan.ready:
                page.append(scan.take())
            yield page

    async def split(pages: AsyncIterator[list[T]]) -> AsyncIterator[list[T]]:
        async for page in pages:
            for rows in batched(page, CONCURRENT_ROWS, strict=False):
                yield list(rows)

    async with read_ahead(read_pages(), PAGES_AHEAD) as pages:
        yield split(pages)
