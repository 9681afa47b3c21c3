"""Use the storefront as a browser without JavaScript would."""

import io
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from html.parser import HTMLParser
from pathlib import Path
from random import Random
from typing import Any

import httpx
from PIL import Image
from timing.polling import eventually

from dynamo_protos.shop import user_pb2
from dynamo_shop.gateway.storefront.pages.cart import name_quantity_field
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.peers import Peers
from shop.gateway import PASSWORD, RECIPIENT, Web, running_gateway

PATIENT = {"storefront.optional_timeout_ms": 5000}


def draw_png(side: int = 1) -> bytes:
    """Return a square of noise, which does not compress."""
    output = io.BytesIO()
    Image.frombytes("RGB", (side, side), Random(side).randbytes(3 * side**2)).save(output, "PNG")
    return output.getvalue()


def enter_card(number: str = "4242 4242 4242 4242", prefix: str = "") -> dict[str, str]:
    fields = {"card": "new", "number": number, "expiry": "01/39", "security_code": "123"}
    return {prefix + name: text for name, text in fields.items()}


def enter_quantities(**texts: str) -> dict[str, str]:
    """Return the cart's fields for these quantities by product id."""
    return {name_quantity_field(id): text for id, text in texts.items()}


class Document(HTMLParser):
    """A page's visible text, its elements, and the values that its forms would send."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.html, self.tags = html, list[tuple[str, dict[str, Any]]]()
        self.forms: list[tuple[str, dict[str, str]]] = []
        self._texts: list[str] = []
        self._select = self._textarea = ""
        self.feed(html)
        self.text = " ".join(" ".join(self._texts).split())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, Any]]) -> None:
        found = dict(attrs)
        self.tags.append((tag, found))
        if tag == "form":
            self.forms.append((found["action"], {}))
        elif tag == "input":
            if "checked" in found or found.get("type") not in ("radio", "checkbox", "file"):
                self.forms[-1][1][found["name"]] = found.get("value", "on")
        elif tag == "textarea":
            self._textarea = found["name"]
            self.forms[-1][1][self._textarea] = ""
        elif tag == "select":
            self._select = found["name"]
        elif tag == "option" and ("selected" in found or self._select not in self.forms[-1][1]):
            self.forms[-1][1][self._select] = found["value"]

    def handle_data(self, data: str) -> None:
        self._texts.append(data)
        if self._textarea:
            self.forms[-1][1][self._textarea] += data

    def handle_endtag(self, tag: str) -> None:
        self._textarea = ""

    @property
    def invalid_fields(self) -> list[str]:
        return [attrs["name"] for _, attrs in self.tags if "aria-invalid" in attrs]

    def find_links(self, start: str) -> list[str]:
        links = [attrs["href"] for tag, attrs in self.tags if tag == "a"]
        return [link for link in links if link.startswith(start)]

    def find_form(self, ending: str) -> tuple[str, dict[str, str]]:
        matching = [form for form in self.forms if form[0].endswith(ending)]
        assert matching, f"no form for {ending}: {self.text}"
        return matching[0]


class Shopper:
    def __init__(self, web: Web) -> None:
        self.web, self.client, self.user_id = web, web.guest(), ""
        self.client.follow_redirects, self.client.headers["accept"] = True, "text/html"
        self.page, self.url = Document(""), ""

    async def open(self, url: str, status: int = 200) -> Document:
        return self._show(await self.client.get(url), status)

    async def submit(self, ending: str, status: int = 200, **typed: str) -> Document:
        """Send the first form whose action has this ending."""
        action, values = self.page.find_form(ending)
        return await self.post(action, values | typed, status)

    async def upload(
        self, ending: str, files: dict[str, bytes], status: int = 200, **typed: str
    ) -> Document:
        """Like `submit`, with files."""
        action, values = self.page.find_form(ending)
        return self._show(await self.client.post(action, data=values | typed, files=files), status)

    async def post(self, action: str, values: dict[str, str], status: int = 200) -> Document:
        return self._show(await self.client.post(action, data=values), status)

    async def reload_until(self, text: str) -> None:
        async def is_shown() -> bool:
            return text in Document((await self.client.get(self.url)).text).text

        await eventually(is_shown)
        await self.open(self.url)

    async def register(self, name: str, role: str = "") -> Shopper:
        credentials = {"email": f"{name}@example.com", "password": PASSWORD}
        await self.open("/register")
        await self.submit("/register", **credentials)
        self.user_id = (await self.web.call("user.GetUser", email=credentials["email"])).user_id
        if role:
            roles = [user_pb2.Role.Value(f"ROLE_{each}") for each in role.upper().split()]
            await self.web.call("user.SetRoles", user_id=self.user_id, roles=roles)
            await self.open("/account")
            await self.submit("/logout")
            await self.open("/login")
            await self.submit("/login", **credentials)
        return self

    async def add_to_cart(self, product_id: str, quantity: str = "1") -> Document:
        await self.open(f"/product/{product_id}")
        return await self.submit("/cart", quantity=quantity)

    async def reach_payment(self, **shipping: str) -> Document:
        await self.open("/checkout")
        await self.submit("/checkout", **RECIPIENT)
        return await self.submit("/shipping", **shipping)

    async def buy(self, product_id: str, quantity: str = "1") -> Document:
        await self.add_to_cart(product_id, quantity)
        await self.reach_payment()
        return await self.submit("/payment", **enter_card())

    def _show(self, response: httpx.Response, status: int) -> Document:
        self.page, self.url = Document(response.text), response.url.raw_path.decode()
        assert response.status_code == status, f"{self.url}: {self.page.text}"
        return self.page


@asynccontextmanager
async def without_services(web: Web, *names: str, hang: bool = False) -> AsyncIterator[Web]:
    """Yield a second gateway, at which these services refuse connections or never answer."""
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        if hang:
            silent.listen()
        others = dict.fromkeys(names, f"127.0.0.1:{silent.getsockname()[1]}")
        async with Peers(f"127.0.0.1:{web.shop.server.port}", others) as peers:
            gateway = Gateway(peers)
            gateway.flags.apply({} if hang else PATIENT)
            yield Web(web.shop, gateway)


@asynccontextmanager
async def running_storefront(directory: Path) -> AsyncIterator[Web]:
    """A shop that sells a mug, and whose pages wait for their optional parts."""
    async with running_gateway(directory) as web:
        web.gateway.flags.apply(PATIENT)
        await web.stock("mug")
        yield web
