"""The aiohttp application on the node's HTTP port. `server` imports it when first needed.

GET /metrics -> 200 text       GET /health?check=ready|local|live -> 200 or 503 JSON
/console/… -> the web console
other path -> 404 · other method -> 405
"""

import logging
from collections.abc import Awaitable, Callable

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.typedefs import Handler
from prometheus_client.core import CollectorRegistry
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from dynamo.errors import Unauthenticated, Unavailable
from dynamo.security.guard import Guard
from dynamo_node.api.callers import read_credentials
from dynamo_node.api.console.access import is_encrypted, read_identity
from dynamo_node.api.http.health import NOT_FOUND, Checks, report_health
from dynamo_node.api.node_api import ServedNode
from dynamo_node.observability.scrape import render_metrics

BODY_BYTES_MAX = 32 << 10
"""The only request with a body is the sign-in form."""
SHUTDOWN_TIMEOUT_S = 1.0


async def start_application(
    registry: CollectorRegistry,
    checks: Checks,
    console_of: ServedNode | None,
    guard: Guard | None,
    requires_certificate: bool,
    head_bytes_max: int,
    merge_metrics: Callable[[bytes], Awaitable[bytes]] | None,
) -> web.AppRunner:
    """Return a runner whose `server` handles connections. The caller must clean it up."""

    async def serve_metrics(request: web.Request) -> web.Response:
        if guard is not None and guard.is_active:
            _authenticate_scraper(request, guard)
        text = await render_metrics(registry)
        if merge_metrics is not None:
            text = await merge_metrics(text)
        return web.Response(body=text, headers={"Content-Type": CONTENT_TYPE_LATEST})

    async def serve_health(request: web.Request) -> web.Response:
        check = checks.get(request.query.get("check", "ready"))
        if check is None:
            raise web.HTTPBadRequest(text=f"unknown check; use {', '.join(checks)}\n")
        status, body = report_health(check)
        return web.Response(status=status, body=body, content_type="application/json")

    app = web.Application(middlewares=[_serve_one_request], client_max_size=BODY_BYTES_MAX)
    if requires_certificate:
        app.middlewares.append(_require_certificate)
    app.router.add_get("/metrics", serve_metrics, allow_head=False)
    app.router.add_get("/health", serve_health, allow_head=False)
    if console_of is not None:
        from dynamo_node.api.console.app import build_console  # `server` has loaded it

        app.add_subapp("/console", build_console(console_of))
    app.on_response_prepare.append(_hide_server_version)
    logger = logging.getLogger(__name__)
    logger.addFilter(_is_server_fault)
    runner = web.AppRunner(
        app,
        access_log=None,
        logger=logger,
        auto_decompress=False,
        max_line_size=head_bytes_max,
        max_field_size=head_bytes_max,
        handler_cancellation=True,
        shutdown_timeout=SHUTDOWN_TIMEOUT_S,
    )
    await runner.setup()
    return runner


def _authenticate_scraper(request: web.Request, guard: Guard) -> None:
    """Any certificate will do, so that monitoring works while a node cannot confirm its users."""
    if read_identity(request) is not None:
        return
    header, address = request.headers.get("Authorization"), request.remote or ""
    try:
        guard.authenticate(
            guard.open_session(read_credentials(header, None, address, is_encrypted(request)))
        )
    except Unauthenticated as error:
        raise web.HTTPUnauthorized(
            text=f"{error}\n", headers={"WWW-Authenticate": "Bearer"}
        ) from None
    except Unavailable as error:
        raise web.HTTPServiceUnavailable(text=f"{error}\n") from None


@web.middleware
async def _require_certificate(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Check each request: aiohttp keeps a connection after an error that precedes middlewares."""
    is_plaintext = request.transport is not None and not is_encrypted(request)  # optional mode
    if request.path != "/health" and not is_plaintext and read_identity(request) is None:
        raise web.HTTPForbidden(text="forbidden; present a client certificate\n")
    return await handler(request)


@web.middleware
async def _serve_one_request(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Close the connection after the response, so that idle ones never use up the budget."""
    try:
        response = await handler(request)
    except web.HTTPException as error:
        if isinstance(error, web.HTTPNotFound):
            error.text = NOT_FOUND
        # The request holds the router's errors, so their tracebacks would form a cycle with it.
        error.__traceback__ = None
        response = web.Response(status=error.status, headers=error.headers, body=error.body)
        response.cookies.update(error.cookies)
    response.force_close()
    return response


async def _hide_server_version(request: web.Request, response: web.StreamResponse) -> None:
    response.headers["Server"] = "dynamo-kv"


def _is_server_fault(record: logging.LogRecord) -> bool:
    """Keep malformed requests out of the log: anyone can send them, and they may hold secrets."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))
