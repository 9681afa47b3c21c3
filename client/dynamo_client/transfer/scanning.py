"""Take a scan's items in batches, while the nodes read the next pages."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Protocol, TypeVar

from dynamo_client.transfer.progress import CONCURRENT_ROWS, read_ahead

T_co = TypeVar("T_co", covariant=True)

PAGES_AHEAD = 2
"""Raising it: more memory."""


class Scan(Protocol[T_co]):
    @property
    def ready(self) -> bool:
        """Whether an item is buffered."""

    def take(self) -> T_co:
        """Return the next buffered item."""


@asynccontextmanager
async def scan_in_batches[T_co](
    scan: Scan[T_co], fetch: Callable[[], Awaitable[bool]]
) -> AsyncIterator[AsyncIterator[list[T_co]]]:
    """`fetch` buffers the scan's next page, and returns False at its end."""

    async def read_pages() -> AsyncIterator[list[T_co]]:
        while await fetch():
            page = []
            while scan.ready:
                page.append(scan.take())
            yield page

    async def split(pages: AsyncIterator[list[T_co]]) -> AsyncIterator[list[T_co]]:
        async for page in pages:
            for first in range(0, len(page), CONCURRENT_ROWS):
                yield page[first : first + CONCURRENT_ROWS]

    async with read_ahead(read_pages(), PAGES_AHEAD) as pages:
        yield split(pages)
