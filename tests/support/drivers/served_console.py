"""The console of an in-process node, with an HTTP client that parses its pages."""

import ssl
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from html.parser import HTMLParser
from typing import Any

import aiohttp
from timing.polling import pause
from yarl import URL

from dynamo_node import LocalCluster
from dynamo_node.api.servers import run_servers

DEADLINE_S = 60


class Page(HTMLParser):
    """A response: its elements, and the text inside each element that has an id."""

    def __init__(self, status: int, headers: Mapping[str, str], html: str) -> None:
        super().__init__()
        self.status, self.headers, self.html = status, headers, html
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self._chunks: list[tuple[str, str]] = []
        self._section = ""
        self.feed(html)

    def text(self, section: str | None = None) -> str:
        """Return the text of the page or of one <section>, with whitespace collapsed."""
        chunks = [text for id, text in self._chunks if section in (None, id)]
        return " ".join(" ".join(chunks).split())

    def links(self, containing: str) -> list[str]:
        """Return the targets of the links that contain this text."""
        targets = [attributes["href"] or "" for tag, attributes in self.elements if tag == "a"]
        return list(dict.fromkeys(target for target in targets if containing in target))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))
        if tag == "section":
            self._section = dict(attrs).get("id") or ""

    def handle_data(self, data: str) -> None:
        self._chunks.append((self._section, data))


class ConsoleClient:
    """Requests pages from one node."""

    def __init__(self, session: aiohttp.ClientSession, origin: str) -> None:
        self._session, self.origin = session, origin

    async def request(self, method: str, path: str, **options: Any) -> Page:
        """Send one request, without following redirects."""
        url = URL(self.origin + path, encoded=True)
        async with self._session.request(method, url, allow_redirects=False, **options) as reply:
            return Page(reply.status, reply.headers, await reply.text())

    async def get(
        self, path: str, until: Callable[[Page], object] = lambda _: True, **options: Any
    ) -> Page:
        """Reload until the condition holds. A loaded machine can make any page time out."""
        deadline_s = time.monotonic() + DEADLINE_S
        while True:
            page = await self.request("GET", path, **options)
            assert page.status != 500, page.html
            if page.status != 503 and until(page):
                return page
            assert time.monotonic() < deadline_s, f"{path} stays at: {page.text()}"
            await pause()


@asynccontextmanager
async def serve_console(cluster: LocalCluster, name: str = "n1") -> AsyncIterator[ConsoleClient]:
    """Start a node's HTTP port, and yield a client without credentials."""
    me, tls = cluster.config.node(name), cluster.tls
    context = ssl.create_default_context(cafile=tls.ca) if tls else True
    async with (
        run_servers(cluster.node(name), me),
        aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context), cookie_jar=aiohttp.DummyCookieJar()
        ) as session,
    ):
        yield ConsoleClient(session, f"{'https' if tls else 'http'}://{me.place(me.metrics_port)}")
