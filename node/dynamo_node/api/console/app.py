"""The console's routes. Pages are rendered on the server; a small script refreshes them."""

import asyncio
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl

from aiohttp import web
from aiohttp.typedefs import Handler

from dynamo.errors import AccessDenied, DynamoError, InvalidRequest, RateLimited, Unauthenticated
from dynamo.model.load import WINDOW_S_MAX
from dynamo.model.system_tables import map_visible_names
from dynamo.operations.load.summary import rank_items
from dynamo.toolkit.health.loss_summary import NAMES_SHOWN
from dynamo.toolkit.process.extras import format_install_line
from dynamo_node.api.console.access import SECURITY_HEADERS, PageError, Viewer, admit, check_site
from dynamo_node.api.console.browser import KeyBrowser
from dynamo_node.api.console.data.grants import DirectRoles
from dynamo_node.api.console.data.load import fetch_cluster_load
from dynamo_node.api.console.data.long_names import LongNames
from dynamo_node.api.console.data.members import LINKS_MAX, Connect, MemberDialer
from dynamo_node.api.console.data.monitor import Monitor, read_wall_ms
from dynamo_node.api.console.data.predictions import Predictor, estimate_staleness, select_region
from dynamo_node.api.console.data.table_list import TableList
from dynamo_node.api.console.data.transactions import TableDetails, TransactionReader
from dynamo_node.api.console.sessions import SessionStore
from dynamo_node.api.console.views.rendering import PAGES, STATIC_FILES, render_page
from dynamo_node.api.node_api import ServedNode

PAGE_TIMEOUT_S = 4.0
"""Below the HTTP port's timeout, so that the viewer gets an error page."""
TABLES_SHOWN = 50
"""Transactional tables per page. Each costs a read of the catalog at every refresh."""
SLOW_SHOWN = 20

_OWN_PAGE = re.compile(r"/console([/?][!-~]*)?")

Context = dict[str, Any]
Query = dict[str, bytes]
Loader = Callable[[Connect, Viewer, Query], Awaitable[Context]]


def build_console(node: ServedNode) -> web.Application:
    """Return the application to mount at /console."""
    console = Console(node)
    app = web.Application(middlewares=[console.guard])
    for name in PAGES:
        for path in ("", "/") if name == "overview" else (f"/{name}",):
            app.router.add_get(path, partial(console.serve_page, name))
            if node.config.security.authorization == "required":
                app.router.add_post(path, console.sign_in)
    app.router.add_post("/sign-out", console.sign_out)
    app.router.add_get("/static/{name}", _serve_static)
    app.cleanup_ctx.append(console.run)
    return app


class Console:
    """The state that outlives a request."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node
        self._dialer = MemberDialer(node, min(LINKS_MAX, node.status.budget.metrics // 2))
        self._monitor = Monitor(node)
        self._predictor = Predictor()
        self._long_names = LongNames(node)
        self._direct_roles = DirectRoles(node)
        self._sessions = SessionStore()
        self._cookie = f"__Host-dynamo-{node.config.node(node.status.me).metrics_port}"
        """Browsers send a host's cookies to all its ports, which may be different nodes."""
        self._renderer = ThreadPoolExecutor(1, "console")
        self._loaders: dict[str, Loader] = {
            "failures": self._load_failures,
            "regions": self._load_failures,
            "keys": self._load_keys,
            "load": self._load_traffic,
            "quorums": self._load_quorums,
            "tables": self._load_tables,
        }

    async def run(self, app: web.Application) -> AsyncIterator[None]:
        """Hold the links, the thread and the worker process while the application runs."""
        async with self._dialer.links:
            yield
            await self._predictor.stop()
            self._renderer.shutdown(wait=False, cancel_futures=True)

    @web.middleware
    async def guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Refuse other sites, turn errors into pages, and add the security headers."""
        try:
            if not request.path.startswith("/console/static/"):  # the error page needs these
                check_site(request, self._node)
            async with asyncio.timeout(PAGE_TIMEOUT_S):
                response = await handler(request)
        except (PageError, DynamoError, TimeoutError, web.HTTPClientError) as error:
            problem = _explain(error)
            response = await self._render("error", {"error": problem}, problem.status)
        response.headers.update(SECURITY_HEADERS)
        response.headers.setdefault("Cache-Control", "no-store")
        return response

    async def serve_page(self, name: str, request: web.Request) -> web.Response:
        """Admit the viewer, fetch the page's data and render it."""
        access_key = self._sessions.find_key(request.cookies.get(self._cookie, ""))
        try:
            viewer = admit(request, self._node, access_key)
        except Unauthenticated as error:
            self._sessions.close(request.cookies.get(self._cookie, ""))
            return await self._ask_for_key(str(error))
        connect = partial(self._dialer.connect, viewer)
        load = self._loaders.get(name, self._load_cluster)
        context = await load(connect, viewer, _parse_query(request))
        problem = context.get("error")
        context |= {
            "name": self._node.config.name,
            "me": self._node.status.me,
            "user": viewer.session.user,
            "may_see_keys": viewer.may_see_keys,
            "may_sign_out": bool(access_key),
        }
        return await self._render(name, context, problem.status if problem else HTTPStatus.OK)

    async def sign_in(self, request: web.Request) -> web.Response:
        """Exchange a valid access key for a session cookie.

        The form posts to the page that asked for it, so the browser's address can be reloaded.
        """
        form = dict(parse_qsl((await request.read()).decode("latin-1")))
        access_key = form.get("access_key", "").strip()
        try:
            admit(request, self._node, access_key)
        except Unauthenticated as error:
            return await self._ask_for_key(str(error))
        target = request.raw_path if _OWN_PAGE.fullmatch(request.raw_path) else "/console"
        return self._redirect(target, self._sessions.open(access_key))

    async def sign_out(self, request: web.Request) -> web.Response:
        """End the session."""
        self._sessions.close(request.cookies.get(self._cookie, ""))
        return self._redirect("/console", "")

    def _redirect(self, target: str, token: str) -> web.Response:
        response = web.Response(status=HTTPStatus.SEE_OTHER, headers={"Location": target})
        max_age = None if token else 0
        response.set_cookie(
            self._cookie, token, max_age=max_age, secure=True, httponly=True, samesite="Lax"
        )
        return response

    async def _ask_for_key(self, problem: str) -> web.Response:
        response = await self._render("sign_in", {"problem": problem}, HTTPStatus.UNAUTHORIZED)
        response.headers["WWW-Authenticate"] = "Bearer"
        return response

    async def _load_cluster(
        self, connect: Connect, viewer: Viewer, query: Query, with_delays: bool = False
    ) -> Context:
        cluster, long_names, roles = await asyncio.gather(
            self._monitor.fetch(connect, with_delays),
            self._long_names.find(TransactionReader(connect, self._node.status.me), viewer.session),
            self._direct_roles.find(connect, viewer),
        )
        return {
            "cluster": cluster._replace(long_names=long_names, direct_roles=roles),
            "tables": TableList(cluster.tables, long_names),
            "shows_internal": "internal" in query,
            "traffic": self._monitor.traffic.points(read_wall_ms()),
            "now_ms": self._node.wall_ms(),
        }

    async def _load_failures(self, connect: Connect, viewer: Viewer, query: Query) -> Context:
        return await self._load_cluster(connect, viewer, query) | {
            "shows_all": "all" in query,
            "names_shown": sys.maxsize if "all" in query else NAMES_SHOWN,
        }

    async def _load_tables(self, connect: Connect, viewer: Viewer, query: Query) -> Context:
        context = await self._load_cluster(connect, viewer, query)
        tables, after = context["tables"], query.get("after", b"").decode(errors="replace")
        rest = [each for each in tables.transactional if each.name > after]
        shown, may_see = rest[:TABLES_SHOWN], self._node.guard.may_see
        readable = [each.name for each in shown if may_see(viewer.session, each.name)]
        details = await TransactionReader(connect, self._node.status.me).describe_all(readable)
        following = shown[-1].name if len(rest) > len(shown) else ""
        return context | {"shown": shown, "details": details, "after": after, "next": following}

    async def _load_traffic(self, connect: Connect, viewer: Viewer, query: Query) -> Context:
        context, load = await asyncio.gather(
            self._load_cluster(connect, viewer, query), fetch_cluster_load(self._node, connect)
        )
        selected = query.get("table", b"").decode(errors="replace")
        shown = {
            name: table
            for name, table in load.tables.items()
            if (name == selected if selected else "internal" in query or not table.is_internal)
        }
        slow = [each for each in load.slow if selected in ("", each.table)][:SLOW_SHOWN]
        named = {each.table for each in slow}
        for kind, field in ("hottest", "per_s"), ("largest", "bytes"):
            named.update(name for name, _ in rank_items(shown, kind, field))
        stored = map_visible_names([table.name for table in self._node.tables()])
        visible = {table: name for name, table in stored.items()}
        labels = {
            each.name: visible.get(each.items.name) for each in context["tables"].transactional
        }
        reader = TransactionReader(connect, self._node.status.me)
        details = await reader.describe_all([name for name in labels if labels[name] in named])
        models = {
            labels[at]: it.model for at, it in details.items() if isinstance(it, TableDetails)
        }
        return context | {
            "load": load,
            "shown": shown,
            "selected": selected,
            "slow": slow,
            "models": models,
        }

    async def _load_quorums(self, connect: Connect, viewer: Viewer, query: Query) -> Context:
        context, load = await asyncio.gather(
            self._load_cluster(connect, viewer, query, with_delays=True),
            fetch_cluster_load(self._node, connect, WINDOW_S_MAX, wait_s=None),
        )
        context |= {
            "load": load,
            "shown": {at: each for at, each in load.tables.items() if not each.is_internal},
            "install_line": format_install_line("bench"),
        }
        cluster = context["cluster"]
        if region := cluster.rings.region_of(self._node.status.me):
            cluster = select_region(cluster, region.name)
        sizes = sorted({table.n for table in cluster.tables}) or [cluster.rings.ring.n_max]
        n = next((size for size in sizes if query.get("n") == b"%d" % size), sizes[-1])
        forecast = self._predictor.predict(cluster, n)
        context["estimates"] = {
            table: estimate_staleness(table, measured, forecast if table.n == n else None)
            for table in cluster.tables
            if (shown := context["shown"].get(table.name)) and (measured := shown.staleness)
        }
        return context | {"sizes": sizes, "n": n, "forecast": forecast, "predicted": cluster.tables}

    async def _load_keys(self, connect: Connect, viewer: Viewer, query: Query) -> Context:
        context = await self._load_cluster(connect, viewer, query)
        browser = KeyBrowser(self._node, connect, viewer, query)
        try:
            await browser.load(context["tables"])
        except (PageError, DynamoError) as error:
            browser.context["error"] = _explain(error)
        return context | browser.context

    async def _render(self, name: str, context: Context, status: HTTPStatus) -> web.Response:
        loop = asyncio.get_running_loop()
        html = await loop.run_in_executor(self._renderer, render_page, name, context)
        return web.Response(status=status, text=html, content_type="text/html")


async def _serve_static(request: web.Request) -> web.Response:
    """Pages add a digest of the content to these URLs, so browsers may keep the files."""
    file = STATIC_FILES.get(request.match_info["name"])
    if file is None:
        raise web.HTTPNotFound
    headers = {"Content-Type": file.type, "Cache-Control": "max-age=31536000, immutable"}
    return web.Response(body=file.content, headers=headers)


def _parse_query(request: web.Request) -> Query:
    """Keep the values as bytes, because a key need not be text."""
    pairs = parse_qsl(request.rel_url.raw_query_string, errors="surrogateescape")
    return {name: value.encode(errors="surrogateescape") for name, value in pairs}


def _explain(error: Exception) -> PageError:
    if isinstance(error, PageError):
        return error
    if isinstance(error, web.HTTPException):
        return PageError(
            HTTPStatus(error.status), error.reason, "The console cannot serve this request."
        )
    if isinstance(error, AccessDenied):
        return PageError(HTTPStatus.FORBIDDEN, "Permission denied", str(error))
    if isinstance(error, RateLimited):
        return PageError(HTTPStatus.TOO_MANY_REQUESTS, "Rate limit reached", str(error))
    if isinstance(error, InvalidRequest):
        return PageError(HTTPStatus.BAD_REQUEST, "Invalid request", str(error))
    if isinstance(error, TimeoutError):
        remedy = "The node is busy, or members respond slowly. Try again."
        return PageError(HTTPStatus.SERVICE_UNAVAILABLE, "The page timed out", remedy)
    return PageError(HTTPStatus.SERVICE_UNAVAILABLE, "The cluster did not respond", str(error))
