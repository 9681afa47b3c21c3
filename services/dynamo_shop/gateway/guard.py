"""ASGI middleware for every request: rate, header and body limits, and security headers.

A response is uncacheable unless it says otherwise, and always if it sets a cookie.
"""

import asyncio
import ipaddress
import math
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass

import limits
from cachetools import TTLCache
from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.scope import BODY_BYTES_MAX, BODY_LIMIT, COOKIES, SHED
from dynamo_shop.runtime.hosting.metrics import Metrics

HEAD_BYTES_MAX = 16 << 10
"""The path, query and headers together."""
ADDRESSES_MAX = 100_000
"""Client addresses per rate limit. Lowering it lets a flood of addresses reset others' counts."""
BODY_TIMEOUT_S = 30.0
CONTENT_SECURITY_POLICY = (
    "default-src 'self'; img-src 'self' https: data:; object-src 'none'; base-uri 'none'; "
    "form-action 'self'; frame-ancestors 'none'"
)

_HEADERS = {
    "cache-control": "no-store",
    "content-security-policy": CONTENT_SECURITY_POLICY,
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
}
_RAW_HEADERS = [(name.encode(), value.encode()) for name, value in _HEADERS.items()]


@dataclass(slots=True)
class _Window:
    end_s: float
    requests: int = 0


class RateLimit:
    """Limits requests per client address in one process, such as `600/minute`."""

    def __init__(self, rate: str) -> None:
        """Raises ValueError."""
        self._rate = limits.parse(rate)
        # The library's own storage is unbounded, and starts a thread to scan it every 10 ms.
        self._windows: TTLCache[str, _Window] = TTLCache(ADDRESSES_MAX, self._rate.get_expiry())

    def check(self, client_ip: str) -> None:
        """Count a request. Raises HttpError beyond the limit."""
        if ":" in client_ip:
            with suppress(ValueError):  # one IPv6 subscriber has a whole /64
                address = ipaddress.IPv6Address(client_ip)
                client_ip = str(address.ipv4_mapped or int(address) >> 64)
        if (window := self._windows.get(client_ip)) is None:
            window = self._windows[client_ip] = _Window(time.monotonic() + self._windows.ttl)
        window.requests += 1
        if window.requests > self._rate.amount:
            wait_s = window.end_s - time.monotonic()
            message = f"this address has exceeded {self._rate}; retry later"
            raise HttpError(429, "RATE_LIMITED", message, retry_after_s=max(1, math.ceil(wait_s)))


class Guard:
    def __init__(
        self, app: ASGIApp, rate_limit: RateLimit, metrics: Metrics, exempt: Collection[str] = ()
    ) -> None:
        """The `exempt` routes, such as `POST /logout`, apply the rate limit themselves."""
        self._exempt = exempt
        self._app, self._rate_limit, self._metrics = app, rate_limit, metrics

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            return await self._app(scope, receive, send)
        scope[COOKIES], started_s = [], time.monotonic()

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                _add_headers(scope, message)
                elapsed_s = time.monotonic() - started_s
                self._metrics.observe(name_route(scope), str(message["status"]), elapsed_s)
            await send(message)

        try:
            _check_head(scope)
            if f"{scope.get('method')} {scope['path']}" not in self._exempt:
                self._rate_limit.check(get_client_ip(scope))
        except HttpError as error:
            return await error.to_response()(scope, receive, send_with_headers)
        if scope["type"] == "http":
            receive = _limit_body(scope, receive)
        await self._app(scope, receive, send_with_headers)
        return None


def get_client_ip(scope: Scope) -> str:
    return str(scope["client"][0]) if scope.get("client") else ""


def name_route(scope: Scope) -> str:
    """Return a name for metrics and spans that contains no client input."""
    if SHED in scope:
        return "shed"
    route, method = scope.get("route"), scope.get("method", "WebSocket")
    if route is None or method not in (getattr(route, "methods", None) or ("WebSocket",)):
        return "other"
    return f"{method} {route.path}"


def _check_head(scope: Scope) -> None:
    size = len(scope["path"]) + len(scope["query_string"])
    if size + sum(len(name) + len(value) for name, value in scope["headers"]) > HEAD_BYTES_MAX:
        raise HttpError(431, "TOO_LARGE", f"the URL and headers exceed {HEAD_BYTES_MAX:,} bytes")


def _limit_body(scope: Scope, receive: Receive) -> Receive:
    size, is_complete = 0, False
    deadline_s = asyncio.get_running_loop().time() + BODY_TIMEOUT_S

    async def limited() -> Message:
        nonlocal size, is_complete
        try:
            async with asyncio.timeout_at(None if is_complete else deadline_s):
                message = await receive()
        except TimeoutError:
            raise HttpError(408, "TIMEOUT", "the body arrived too slowly; send it again") from None
        size, is_complete = size + len(message.get("body", b"")), not message.get("more_body")
        if size > (limit := scope.get(BODY_LIMIT, BODY_BYTES_MAX)):
            raise HttpError(413, "TOO_LARGE", f"the body exceeds {limit:,} bytes")
        return message

    return limited


def _add_headers(scope: Scope, message: Message) -> None:
    own = list(message.get("headers", ()))
    names = {name for name, _ in own}
    message["headers"] = own + [each for each in _RAW_HEADERS if each[0] not in names]
    headers = MutableHeaders(scope=message)
    for cookie in scope[COOKIES]:
        headers.append("set-cookie", cookie)
    if "set-cookie" in headers:
        headers["cache-control"] = "no-store"
    if scope["scheme"] == "https":
        headers["strict-transport-security"] = "max-age=31536000"
