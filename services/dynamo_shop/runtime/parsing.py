"""Requests that are no messages at all: refused with a status like any other wrong request.

bytes -> message -----> the method
     '-> DecodeError -> INVALID_ARGUMENT        (gRPC alone would say UNKNOWN, without a reason)
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from dynamo_shop.domain.errors import Refused
from dynamo_shop.runtime.failures import status_of
from dynamo_shop.runtime.metrics import Metrics

Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any] | None"


class Parsing(grpc.aio.ServerInterceptor):
    """Stands before all methods with one request and one answer, and counts their calls."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler:
        """The method's handler, with its parsing inside of the method."""
        handler = await continuation(handler_call_details)
        if handler is None or handler.unary_unary is None:
            return handler
        method, parse = handler.unary_unary, handler.request_deserializer
        assert parse is not None, "generated code has one"

        async def parsed(data: bytes, context: Any) -> Any:
            request = _request(parse, data)
            del data  # it may hold a secret, which no traceback is to show
            began_s, code = time.monotonic(), "OK"
            try:
                if isinstance(request, Refused):
                    await context.abort_with_status(status_of(request, writes=False))
                return await method(request, context)
            except BaseException as error:
                code = _code(error, context)
                raise
            finally:
                self._metrics.ended(handler_call_details.method, code, time.monotonic() - began_s)

        return grpc.unary_unary_rpc_method_handler(
            parsed, response_serializer=handler.response_serializer
        )


def _code(error: BaseException, context: Any) -> str:
    """The status of a call that ends without an answer."""
    if isinstance(error, grpc.aio.AbortError):
        said = context.code()
        return next(code.name for code in grpc.StatusCode if said in (code, code.value[0]))
    return "CANCELLED" if isinstance(error, asyncio.CancelledError) else "UNKNOWN"


def _request(parse: Callable[[bytes], Any], data: bytes) -> Any:
    """The message, or why it is none."""
    try:
        return parse(data)
    except DecodeError as error:
        return Refused("", f"the request cannot be parsed: {error}")
