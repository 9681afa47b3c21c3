"""The declaration of a page."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeAlias

from starlette.responses import Response

from dynamo_shop.gateway.route import Route
from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.scope import BODY_BYTES_MAX
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.runtime.traffic import Traffic

Handler: TypeAlias = Callable[[View], Awaitable[Response]]


class Page(NamedTuple):
    line: str
    """The method and path, such as `GET /orders/{order_id}`."""
    action: str
    """The action in policies.cedar. Each route that the handler runs checks its own as well."""
    handler: Handler
    form_page: Handler | None = None
    """Renders the form again, with its errors, if the handler fails."""
    traffic: Traffic = Traffic.BROWSE
    files: int = 0
    """How many files the form may upload, within the limit of its body."""
    body_bytes_max: int = BODY_BYTES_MAX
    defer: Callable[[View], str] | None = None
    """Keeps the request of a caller who must sign in first, and returns the notice for them."""

    @property
    def method(self) -> str:
        return self.line.split()[0]

    @property
    def path(self) -> str:
        return self.line.split()[1]


def find_route(line: str) -> Route:
    """Return the REST route with this method and path. Raises KeyError."""
    return {route.line: route for route in load_routes()}[line]


def build_action(route: Route, notice: str, *fields: str) -> Handler:
    """Build a handler that runs a route with the path's parameters and some text fields."""

    async def act(view: View) -> Response:
        await view.run(route, **view.params, **view.form.pick(*fields))
        return view.redirect(view.here, notice)

    return act


def declare_staff_page(line: str, handler: Handler, form_page: Handler | None = None) -> Page:
    """Staff pages are never shed, because staff need them during an overload."""
    return Page(line, "administer", handler, form_page, Traffic.CHECKOUT)
