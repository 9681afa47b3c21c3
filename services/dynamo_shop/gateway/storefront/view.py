"""One page request: its input, its optional parts and its response."""

import asyncio
import math
import re
import secrets
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from datetime import UTC, tzinfo
from functools import cached_property
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from starlette.datastructures import QueryParams
from starlette.responses import HTMLResponse, RedirectResponse, Response

from dynamo_protos.shop import common_pb2
from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_protos.shop.currency_pb2 import ListCurrenciesResponse
from dynamo_protos.shop.inventory_pb2 import Stock
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.sample_rates import SAMPLE_CURRENCY
from dynamo_shop.domain.settings import OPTIONAL_TIMEOUT_MS
from dynamo_shop.gateway.cookies import GUEST
from dynamo_shop.gateway.storefront.branding import Branding
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.rendering import load_templates
from dynamo_shop.gateway.storefront.wording import NOTICES
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.runtime.traffic import TRAFFIC, Traffic
from dynamo_shop.util.cache import Cache

CURRENCY, NOTICE = "shop_currency", "shop_notice"
"""Cookie names."""
OVERVIEW_TTL_S, CONVERSION_TTL_S = 3, 300
CONVERSIONS_CACHED, TOKENS_KEPT = 20_000, 30
STOCK_LEVELS_CACHED, STOCK_TTL_S = 20_000, 10
"""Lowering either adds a strong read for each tile."""
PARTIAL_SHARE = 0.6
"""Of an optional part's time. Raising it leaves less for the rest of the part; lowering it drops
more items of a slow store."""

_LOCAL_URL = re.compile(r"/(?!/)[!-\[\]-~]{0,4000}")
"""Browsers read `//` and a backslash as the start of another host's name."""


class Availability(NamedTuple):
    is_sold_out: bool
    """Whether neither the shop nor a seller has the product."""
    variants: Sequence[Product] = ()
    """Of a sold-out product, those in stock. They may have only an id, attributes and a price."""


class SharedData:
    """Public data that all pages of a process share."""

    def __init__(self) -> None:
        self.overview = Cache[None, Any](1, OVERVIEW_TTL_S)
        self.conversions = Cache[tuple[bytes, str], common_pb2.Money](
            CONVERSIONS_CACHED, CONVERSION_TTL_S
        )
        self.availability = Cache[str, Availability](STOCK_LEVELS_CACHED, STOCK_TTL_S)
        self.has_simulated_worker = Cache[None, bool](1, CONVERSION_TTL_S)
        self.categories: Sequence[Any] = ()
        """The last known ones, so that the menu outlasts an outage of search."""
        self.currencies = ListCurrenciesResponse(shop_currency_code=SAMPLE_CURRENCY)
        self.shop = Branding(ShopProfile())


class View:
    def __init__(self, shared: SharedData, visit: Visit, form: Form) -> None:
        self.shared, self.visit, self.form, self.run = shared, visit, form, visit.run
        self.params: dict[str, str] = visit.connection.path_params
        self.path = quote(visit.connection.scope["path"])
        self.is_submission = visit.connection.scope["method"] == "POST"
        self._page_path, self.query = self.path, visit.connection.query_params
        if self.is_submission:  # links and parameters are those of the page that the form was on
            self._page_path, _, query = choose_local_url(form["back"]).partition("?")
            self.query = QueryParams(query)
        self.cart_units: int | None = None
        self.products: dict[str, Product] = {}
        """By id, for the pictures of order lines."""
        self.stocks: dict[str, Stock | None] = {}
        """By product id, as far as this page has read them. None if one could not be read."""
        visit.idempotency_key = form["key"] or None

    @cached_property
    def here(self) -> str:
        """The URL of this page, or of the page that a submitted form was on."""
        return self.link()

    @property
    def currency(self) -> str:
        chosen, listed = self.visit.cookies.get(CURRENCY), self.shared.currencies
        return chosen if chosen in listed.currency_codes else listed.shop_currency_code

    @property
    def paused_currency(self) -> str:
        """The customer's choice, if a stale rate has stopped sales in it."""
        chosen = self.visit.cookies.get(CURRENCY)
        return chosen if chosen in self.shared.currencies.paused_currency_codes else ""

    @property
    def time_zone(self) -> tzinfo:
        """The last known one of the shop. Times name their zone, so UTC can stand in for it."""
        return self.visit.gateway.time_zone.last or UTC

    def get_form(self, *actions: str) -> Form:
        """Return the submitted form if it has one of these actions, or else a blank one."""
        return self.form if self.is_submission and self.path in actions else Form()

    def choose_key(self, form: Form) -> str:
        """Return a form's idempotency key: the same again if its outcome is in doubt."""
        is_in_doubt = form.failure is not None and form.failure.status >= 500
        return form["key"] if is_in_doubt else secrets.token_hex(16)

    def link(self, **changes: str | Sequence[str]) -> str:
        """Return this page's URL with some parameters replaced; a change resets the paging."""
        dropped = {*changes, "page"} if changes else set()
        kept = [(name, text) for name, text in self.query.multi_items() if name not in dropped]
        query = urlencode([pair for pair in (*kept, *changes.items()) if pair[1]], doseq=True)
        return f"{self._page_path}?{query}" if query else self._page_path

    def link_pages(self, next_token: str, name: str = "page") -> tuple[str, str]:
        """Return the URLs of the previous and next page, or "". They keep the earlier tokens."""
        tokens = self.query.getlist(name)
        following = [*tokens[-TOKENS_KEPT:], next_token]
        return (
            self.link(**{name: tokens[:-1]}) if tokens else "",
            self.link(**{name: following}) if next_token else "",
        )

    @property
    def page_token(self) -> str:
        return self.query.get("page", "")

    @property
    def partial_after_ms(self) -> int:
        """How long a batch of an optional part waits for its last items, to return the others."""
        return math.ceil(self.visit.gateway.flags.get(OPTIONAL_TIMEOUT_MS) * PARTIAL_SHARE)

    async def attempt[T](self, work: Awaitable[T]) -> T | None:
        """Return the result, or None if a service fails."""
        with suppress(ShopError):
            return await work
        return None

    async def optional[T](self, work: Awaitable[T], *, share: float = 1) -> T | None:
        """Like `attempt`, with a short deadline. `share` shortens it for one step of a part."""
        timeout_ms = share * self.visit.gateway.flags.get(OPTIONAL_TIMEOUT_MS)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                return await self.attempt(work)
        return None

    async def load_settings(self) -> None:
        """Refresh the profile and the currencies. Call this before anything reads `currency`."""
        visit, gateway = self.visit, self.visit.gateway
        profile, listed = gateway.profile.peek(), gateway.currencies.peek()
        if profile is None or listed is None:
            profile, listed = await asyncio.gather(
                self.optional(visit.load_profile()), self.optional(visit.list_currencies())
            )
        if profile is not None and profile is not self.shared.shop.profile:
            self.shared.shop = Branding(profile)
        if listed is not None and listed is not self.shared.currencies:
            if listed != self.shared.currencies:
                self.shared.conversions.clear()
            self.shared.currencies = listed

    async def load_overview(self) -> Any:
        """Return the first search results and the categories of the whole catalog."""
        overview = await self.shared.overview.get(
            None, lambda: self.visit.call("search.Search", limit=16)
        )
        self.shared.categories = overview.categories
        return overview

    async def render(self, template: str, /, **context: Any) -> Response:
        """Load the header's data and respond with a page."""
        parts = [] if self.cart_units is not None else [self.optional(self._count_cart())]
        if TRAFFIC.get() is not Traffic.CHECKOUT and self.shared.overview.peek(None) is None:
            parts.append(self.optional(self.load_overview()))
        await asyncio.gather(*parts)
        status = self.form.failure.status if self.form.failure else 200
        return self.respond(template, 422 if status == 401 else status, **context)

    async def render_dated(self, template: str, /, **context: Any) -> Response:
        """Like `render`, for a page that shows times."""
        await self.optional(self.visit.load_time_zone())
        return await self.render(template, **context)

    def respond(self, template: str, status: int, /, **context: Any) -> Response:
        """Respond with a page without calling any service."""
        cookies = self.visit.cookies
        notice = NOTICES.get(cookies.get(NOTICE), "")
        cookies.set(NOTICE, "")
        html = load_templates().get_template(template).render(context, view=self, notice=notice)
        return HTMLResponse(html, status)

    def redirect(self, url: str, notice: str = "") -> Response:
        self.visit.cookies.set(NOTICE, notice)
        return RedirectResponse(url, 303)

    async def _count_cart(self) -> None:
        """Also gives a new guest a cookie, so that later concurrent requests share one cart."""
        is_known = self.visit.user_id or self.visit.cookies.get(GUEST)
        if self.visit.visitor_id and is_known:
            cart = await self.visit.read_cart()
            self.cart_units = sum(line.quantity for line in cart.lines)


def choose_local_url(url: str, default: str = "/") -> str:
    """Return `url` if it stays on this site."""
    return url if _LOCAL_URL.fullmatch(url) else default
