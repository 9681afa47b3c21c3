"""A visitor of the site, who checks every page."""

import asyncio
import re
from contextlib import closing
from random import Random

from dynamo_bench.performance.other_stores.adapter import HOST, TIMEOUT_S

PRODUCTS = 100
PAGES_PER_ADD, PAGES_PER_LOGIN = 10, 100

_COOKIE = re.compile(r"sessionid=\w+")


class FailedPage(Exception):
    """A page had an error status or the wrong content."""

    def __init__(self, kind: str) -> None:
        super().__init__(kind)
        self.kind = kind


class Visitor:
    """Requests one page at a time, and never repeats a request."""

    def __init__(self, port: int, seed: int) -> None:
        self._port, self._rng = port, Random(seed)
        self._cookie = ""
        self._pages = self._cart_size = 0

    async def request_page(self) -> None:
        """Raises FailedPage or OSError. The cart is then unknown, so the next page is a login."""
        number, self._pages = self._pages, 0
        action, product = "show", self._rng.randrange(PRODUCTS)
        if number % PAGES_PER_LOGIN == 0:
            action, self._cart_size = "login", 0
        elif number % PAGES_PER_ADD == 0:
            action, self._cart_size = "add", self._cart_size + 1
        body = await self.fetch(f"/{action}/{product}")
        if body.split() != [str(product), str(self._cart_size)]:
            raise FailedPage("wrong content")
        self._pages = number + 1

    async def fetch(self, path: str) -> str:
        """Return a page's body, and keep its session cookie."""
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(HOST, self._port)
            with closing(writer):
                writer.write(f"GET {path} HTTP/1.0\r\nCookie: {self._cookie}\r\n\r\n".encode())
                head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
        if (status := head[9:12]) != "200":
            raise FailedPage(f"status {status or 'missing'}")
        if cookie := _COOKIE.search(head):
            self._cookie = cookie[0]
        return body
