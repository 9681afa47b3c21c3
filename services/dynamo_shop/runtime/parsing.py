"""Report undecodable requests as INVALID_ARGUMENT; gRPC alone would return a bare UNKNOWN."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.runtime.failures import build_status
from dynamo_shop.runtime.metrics import Metrics

Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any] | None"


class ParsingInterceptor(grpc.aio.ServerInterceptor):
    """Parses the request and records metrics for every unary RPC."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler:
        """Wrap the handler so that parsing happens inside the call."""
        handler = await continuation(handler_call_details)
        if handler is None or handler.unary_unary is None:
            return handler
        method, parse = handler.unary_unary, handler.request_deserializer
        assert parse is not None, "generated handlers have a deserializer"

        async def parse_and_call(data: bytes, context: Any) -> Any:
            request = _try_parse(parse, data)
            del data  # may hold a card number; keep it out of tracebacks
            started_s, code = time.monotonic(), "OK"
            try:
                if isinstance(request, InvalidArgument):
                    await context.abort_with_status(build_status(request, writes=False))
                return await method(request, context)
            except BaseException as error:
                code = _code(error, context)
                raise
            finally:
                self._metrics.observe(
                    handler_call_details.method, code, time.monotonic() - started_s
                )

        return grpc.unary_unary_rpc_method_handler(
            parse_and_call, response_serializer=handler.response_serializer
        )


def _code(error: BaseException, context: Any) -> str:
    """Return the status name of a failed call."""
    if isinstance(error, grpc.aio.AbortError):
        status = context.code()
        return next(code.name for code in grpc.StatusCode if status in (code, code.value[0]))
    return "CANCELLED" if isinstance(error, asyncio.CancelledError) else "UNKNOWN"


def _try_parse(parse: Callable[[bytes], Any], data: bytes) -> Any:
    """Return the parsed request, or the error to abort with."""
    try:
        return parse(data)
    except DecodeError as error:
        return InvalidArgument("", f"the request cannot be parsed: {error}")
