"""Serve GraphQL queries: POST with a JSON body, or GET with the same names in the query."""

from collections.abc import Awaitable, Callable
from typing import Any

import strawberry
import structlog
from graphql import GraphQLError, OperationType, get_operation_ast, parse, specified_rules, validate
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from strawberry.extensions import DisableValidation

from dynamo_shop.domain.errors import ShopError
from dynamo_shop.gateway.errors import hide_card_numbers, invalid, translate_error
from dynamo_shop.gateway.graphql.cost import CostRule
from dynamo_shop.gateway.graphql.loaders import Loaders
from dynamo_shop.gateway.graphql.schema import Query
from dynamo_shop.gateway.parsing import decode_body
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.traffic import Traffic

TOKENS_MAX = 600
"""Tokens in a query. Validation time grows with its square."""


class _Schema(strawberry.Schema):
    def process_errors(self, errors: list[GraphQLError], execution_context: object = None) -> None:
        """Do not log: `_format_error` logs the errors that are not the client's."""


_SCHEMA = _Schema(Query, extensions=[DisableValidation])


def build_graphql_endpoint(gateway: Gateway) -> Callable[[Request], Awaitable[Response]]:
    async def endpoint(request: Request) -> Response:
        query, variables, name = await _read_input(request)
        async with gateway.visit(request, Traffic.BROWSE, read_only=True, action="browse") as visit:
            if errors := _validate(query, name):
                return JSONResponse({"errors": [_format_error(error) for error in errors]}, 400)
            result = await _SCHEMA.execute(query, variables, Loaders(visit), operation_name=name)
        failures = {"errors": list(map(_format_error, result.errors))} if result.errors else {}
        return JSONResponse({"data": result.data} | failures)

    return endpoint


async def _read_input(request: Request) -> tuple[str, dict[str, Any] | None, str | None]:
    values: dict[str, Any]
    if request.method == "POST":
        values = decode_body(await request.body())
    else:
        values = dict(request.query_params)
        values["variables"] = decode_body(values.get("variables", "").encode())
    kinds = {"query": str, "variables": dict | None, "operationName": str | None}
    for name, kind in kinds.items():
        if not isinstance(values.get(name), kind):
            raise invalid({name: f"{name} is missing or has the wrong type"})
    return values["query"], values.get("variables"), values.get("operationName")


def _validate(query: str, name: str | None) -> list[GraphQLError]:
    """Check the cost first, because some standard rules are slow on huge queries."""
    try:
        document, schema = parse(query, max_tokens=TOKENS_MAX), _SCHEMA._schema
        operation = get_operation_ast(document, name)
        if operation is None or operation.operation is not OperationType.QUERY:
            raise GraphQLError("operationName must select one query; use REST for changes")
        return validate(schema, document, [CostRule]) or validate(schema, document, specified_rules)
    except GraphQLError as error:
        return [error]
    except RecursionError:
        return [GraphQLError("the query is nested too deeply")]


def _format_error(error: GraphQLError) -> dict[str, Any]:
    formatted: dict[str, Any] = dict(error.formatted)
    cause = error.original_error
    if isinstance(cause, ShopError):
        shown = translate_error(cause)
        formatted |= {"message": str(shown), "extensions": {"reason": shown.reason}}
    elif error.path and cause is not None and not isinstance(cause, GraphQLError):
        structlog.get_logger().error("resolver failed", path=error.path, cause=type(cause).__name__)
        formatted["message"] = "the field failed; the gateway's log has the cause"
    return formatted | {"message": hide_card_numbers(formatted["message"])}
