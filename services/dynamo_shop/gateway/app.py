"""Assemble the ASGI application."""

from collections.abc import Awaitable, Callable
from functools import cache
from importlib import metadata
from typing import Any

from fastapi import FastAPI
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route as HttpRoute
from starlette.types import ASGIApp

from dynamo_shop.domain.errors import ShopError
from dynamo_shop.gateway import tracking
from dynamo_shop.gateway.errors import HttpError, not_found, report_error, translate_error
from dynamo_shop.gateway.guard import Guard
from dynamo_shop.gateway.health import HealthPage
from dynamo_shop.gateway.rest.endpoints import build_endpoint
from dynamo_shop.gateway.rest.openapi import OpenApi
from dynamo_shop.gateway.route import Route
from dynamo_shop.gateway.route_index import RouteIndex
from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.shedding import Shedder
from dynamo_shop.gateway.storefront.endpoints import Storefront, wants_page
from dynamo_shop.gateway.storefront.page import Page
from dynamo_shop.gateway.storefront.pages import PAGES
from dynamo_shop.gateway.visit import Gateway


def create_app(gateway: Gateway) -> ASGIApp:
    """Build the application, with the guard outermost so that it covers every response."""
    app = FastAPI(docs_url=None, redoc_url=None, redirect_slashes=False)
    app.openapi = describe_api  # type: ignore[method-assign]  # FastAPI's documented hook
    for kind in (ShopError, HTTPException, ClientDisconnect):
        app.add_exception_handler(kind, _render_error)
    app.add_exception_handler(Exception, _render_bug)
    app.add_route("/healthz", HealthPage(gateway.peers).serve)
    app.add_api_route("/graphql", _defer_graphql(gateway), methods=["GET", "POST"])
    app.add_api_websocket_route(tracking.PATH, tracking.OrderTracking(gateway).serve)
    app.state.storefront = Storefront(gateway)
    app.state.storefront.add_routes(app)
    for route in load_routes():
        methods = ["GET", "HEAD"] if route.method == "GET" else [route.method]
        app.add_api_route(route.path, build_endpoint(gateway, route), methods=methods)
    app.routes.insert(0, RouteIndex(app.routes))
    endpoints: list[Page | Route] = [*PAGES, *load_routes()]
    exempt = {each.line for each in endpoints if each.action == "sign_out"}
    return Guard(Shedder(app, gateway.load, endpoints), gateway.rate_limit, gateway.metrics, exempt)


def _defer_graphql(gateway: Gateway) -> Callable[[Request], Awaitable[Response]]:
    """Load GraphQL at its first request: its libraries are a third of the gateway's imports."""

    async def endpoint(request: Request) -> Response:
        from dynamo_shop.gateway.graphql.endpoint import build_graphql_endpoint

        return await build_graphql_endpoint(gateway)(request)

    return endpoint


@cache
def describe_api() -> dict[str, Any]:
    """Return the OpenAPI document."""
    api, paths = OpenApi(), dict[str, dict[str, Any]]()
    for route in load_routes():
        paths.setdefault(route.path, {})[route.method.lower()] = api.describe(route)
    info = {"title": "dynamo-shop", "version": metadata.version("dynamo-kv")}
    return {"openapi": "3.1.0", "info": info, "paths": paths, "components": api.components}


async def _render_error(request: Request, error: Exception) -> Response:
    if isinstance(error, ShopError):
        shown = report_error(error)
        shown.unknown &= request.method not in ("GET", "HEAD")
        return _respond(request, shown)
    status = error.status_code if isinstance(error, HTTPException) else 400
    if status == 404:
        return _respond(request, not_found())
    if status == 405:
        allowed = ", ".join(sorted(_find_methods(request)))
        refusal = HttpError(405, "METHOD_NOT_ALLOWED", f"this path accepts only {allowed}")
        response = _respond(request, refusal)
        response.headers["allow"] = allowed
        return response
    return _respond(request, HttpError(status, "MALFORMED", "the request cannot be parsed"))


async def _render_bug(request: Request, error: Exception) -> Response:
    """Starlette raises the error again afterwards, and uvicorn logs it."""
    shown = translate_error(ShopError())
    shown.unknown = True
    return _respond(request, shown)


def _respond(request: Request, error: HttpError) -> Response:
    storefront: Storefront = request.app.state.storefront
    return storefront.render_error(request, error) if wants_page(request) else error.to_response()


def _find_methods(request: Request) -> set[str]:
    """Return the path's methods; Starlette reports only those of the first matching route."""
    routes = [route for route in request.app.routes if isinstance(route, HttpRoute)]
    matching = [route for route in routes if route.path_regex.match(request.scope["path"])]
    return {method for route in matching for method in route.methods or ()}
