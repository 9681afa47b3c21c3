"""Serve a declared route over HTTP."""

import hashlib
from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import Message
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.parsing import decode_body, decode_texts
from dynamo_shop.gateway.rest.surrogate_keys import HEADER, build_surrogate_keys
from dynamo_shop.gateway.rest.validators import is_current
from dynamo_shop.gateway.route import Route
from dynamo_shop.gateway.scope import BODY_BYTES_MAX, BODY_LIMIT
from dynamo_shop.gateway.visit import Gateway


def build_endpoint(gateway: Gateway, route: Route) -> Callable[[Request], Awaitable[Response]]:
    async def endpoint(request: Request) -> Response:
        if route.body_bytes_max > BODY_BYTES_MAX:  # only permitted callers may send that much
            async with gateway.visit(request, route.traffic) as visit:
                visit.authorize(route.action)
        # A slow upload must not occupy a bulkhead slot, so the body is read first.
        request.scope[BODY_LIMIT] = route.body_bytes_max
        body = await request.body()
        async with gateway.visit(
            request, route.traffic, route.is_anonymous, action=route.action
        ) as visit:
            visit.authorize(route.action)
            inputs = {} if route.has_raw_body else _decode_input(route, request, body)
            result = await visit.run(route, **inputs)
            if route.respond:
                return await route.respond(visit, result)
        values = _render(route, result)
        if not route.cache_s:
            return JSONResponse(values)
        keys = build_surrogate_keys(route.rpc.partition(".")[0], inputs, values)
        return make_cacheable(request, JSONResponse(values), route.cache_s, keys)

    return endpoint


def make_cacheable(
    request: Request, response: Response, cache_s: int, surrogate_keys: str
) -> Response:
    """Make a public response cacheable, and replace it with a 304 if the client has it."""
    etag = f'"{hashlib.sha256(response.body).hexdigest()[:32]}"'
    if is_current(request.headers, etag):
        response = Response(status_code=304)
    response.headers["etag"] = etag
    response.headers[HEADER] = surrogate_keys
    response.headers["cache-control"] = f"public, max-age={cache_s}, stale-if-error=600"
    return response


def _decode_input(route: Route, request: Request, body: bytes) -> dict[str, Any]:
    query = request.query_params.multi_items()
    if not route.has_body:
        return decode_texts(route, [*request.path_params.items(), *query])
    if query:
        raise invalid({query[0][0][:64]: f"{route.method} takes a JSON body, not a query"})
    content_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if body and content_type != "application/json":
        raise HttpError(415, "MALFORMED", "send the body with Content-Type: application/json")
    values = decode_body(body)
    if repeated := sorted(values.keys() & request.path_params.keys()):
        raise invalid(
            {name: f"{name} is in the path; leave it out of the body" for name in repeated}
        )
    return values | decode_texts(route, request.path_params.items())


def _render(route: Route, result: Message) -> Any:
    values = to_json(result)
    for path in route.hide:
        _remove(values, path.split("."))
    return values


def _remove(values: Any, path: list[str]) -> None:
    for each in values if isinstance(values, list) else [values]:
        if each is not None and len(path) > 1:
            _remove(each[path[0]], path[1:])
        elif each is not None:
            del each[path[0]]
