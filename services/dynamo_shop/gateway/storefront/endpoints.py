"""Serve the pages, their error pages and their static files."""

from collections.abc import Awaitable, Callable
from urllib.parse import urlencode

from fastapi import FastAPI
from starlette.requests import Request
from starlette.responses import Response

from dynamo_shop.domain.errors import ShopError
from dynamo_shop.gateway.errors import HttpError, not_found, report_error
from dynamo_shop.gateway.rest.endpoints import make_cacheable
from dynamo_shop.gateway.scope import BODY_BYTES_MAX, BODY_LIMIT
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.page import Page
from dynamo_shop.gateway.storefront.pages import PAGES
from dynamo_shop.gateway.storefront.rendering import load_static_files
from dynamo_shop.gateway.storefront.view import SharedData, View
from dynamo_shop.gateway.visit import Gateway, Visit

STATIC_CACHE_S = 365 * 24 * 3600
"""Pages link to a static file by its content's hash."""


class Storefront:
    def __init__(self, gateway: Gateway) -> None:
        self._gateway, self._shared = gateway, SharedData()
        gateway.flags.on_restore.append(self._forget_shared_data)

    def _forget_shared_data(self) -> None:
        self._shared = SharedData()

    def add_routes(self, app: FastAPI) -> None:
        app.add_api_route("/static/{name}", _serve_static_file, methods=["GET", "HEAD"])
        for page in PAGES:
            methods = ["GET", "HEAD"] if page.method == "GET" else [page.method]
            app.add_api_route(page.path, self._build_endpoint(page), methods=methods)

    def render_error(self, request: Request, error: HttpError) -> Response:
        """Render an error that occurred before the caller was identified."""
        view = View(self._shared, Visit(self._gateway, request), Form())
        return _render_error(view, error, is_identified=False)

    def _build_endpoint(self, page: Page) -> Callable[[Request], Awaitable[Response]]:
        async def endpoint(request: Request) -> Response:
            try:
                if page.body_bytes_max > BODY_BYTES_MAX:
                    await self._raise_body_limit(request, page)
                form = await _read_form(request, page)  # first, so that a slow upload holds no slot
                async with self._gateway.visit(
                    request,
                    page.traffic,
                    action=page.action,
                    alongside=lambda visit: View(self._shared, visit, form).load_settings(),
                ) as visit:
                    return await _serve(View(self._shared, visit, form), page)
            except ShopError as error:
                return self.render_error(request, report_error(error))

        return endpoint

    async def _raise_body_limit(self, request: Request, page: Page) -> None:
        """Only permitted callers may send a large form. Its CSRF token is checked later."""
        async with self._gateway.visit(request, page.traffic, read_only=True) as visit:
            if visit.may(page.action):
                request.scope[BODY_LIMIT] = page.body_bytes_max


def wants_page(request: Request) -> bool:
    """Return whether a browser navigated to a path outside the API."""
    is_api = request.scope["path"].startswith(("/api/", "/graphql"))
    return not is_api and "text/html" in request.headers.get("accept", "")


async def _read_form(request: Request, page: Page) -> Form:
    if request.method != "POST":
        return Form()
    fields = (await request.form(max_files=page.files)).multi_items()
    texts = [(name, value) for name, value in fields if isinstance(value, str)]
    files = {name: value for name, value in fields if not isinstance(value, str)}
    try:
        return Form(texts, files={name: await file.read() for name, file in files.items()})
    finally:
        await request.close()


async def _serve(view: View, page: Page) -> Response:
    try:
        view.visit.authorize(page.action)
        try:
            return await page.handler(view)
        except ShopError as error:
            if page.form_page is None:
                raise
            view.form.reject(report_error(error))
        return await page.form_page(view)
    except ShopError as error:
        shown = report_error(error)
    if shown.reason == "UNAUTHENTICATED":
        notice = page.defer(view) if page.defer else ""
        return view.redirect(f"/login?{urlencode({'next': view.here})}", notice)
    if shown.fields.keys() & view.params.keys():  # a malformed id in the path
        shown = not_found()
    return _render_error(view, shown, is_identified=True)


def _render_error(view: View, error: HttpError, is_identified: bool) -> Response:
    error.unknown &= view.is_submission
    response = view.respond("error.html", error.status, error=error, bare=not is_identified)
    if error.retry_after_s:
        response.headers["retry-after"] = str(error.retry_after_s)
    return response


async def _serve_static_file(request: Request) -> Response:
    file = load_static_files().get(request.path_params["name"])
    if file is None:
        raise not_found()
    cache_s = STATIC_CACHE_S if request.query_params.get("v") == file.version else 0
    response = Response(file.content, media_type=file.media_type)
    return make_cacheable(request, response, cache_s, "static")
