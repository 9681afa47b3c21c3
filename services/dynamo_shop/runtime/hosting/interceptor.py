"""The server's interceptor: access check, traffic class, span, parsing and metrics of each RPC.

Undecodable requests become INVALID_ARGUMENT; gRPC alone would return a bare UNKNOWN.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from typing import Any, TypeAlias

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from dynamo_shop.domain.errors import CallerDenied, InvalidArgument
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.failures import build_status
from dynamo_shop.runtime.hosting.metrics import Metrics
from dynamo_shop.runtime.load import DEGRADED, DEGRADED_HEADER
from dynamo_shop.runtime.traffic import TRAFFIC, TRAFFIC_HEADER, Traffic
from dynamo_shop.runtime.transport.local_calls import CheckAccess

Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any] | None"

_TRAFFIC_BY_NAME: dict[object, Traffic] = {traffic.value: traffic for traffic in Traffic}


class ParsingInterceptor(grpc.aio.ServerInterceptor):
    """Parses the request and records metrics for every unary RPC."""

    def __init__(
        self, metrics: Metrics, traffic: Mapping[str, Traffic], check_access: CheckAccess | None
    ) -> None:
        """`traffic` has the default class of each gRPC service."""
        self._metrics, self._traffic, self._check_access = metrics, traffic, check_access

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
        path, headers = handler_call_details.method, dict(handler_call_details.invocation_metadata)
        service, parent = path.split("/")[1], str(headers.get(tracing.HEADER, ""))
        named = _TRAFFIC_BY_NAME.get(headers.get(TRAFFIC_HEADER))
        traffic = named or self._traffic.get(service, Traffic.CHECKOUT)
        # Only outside callers start traces; probes and the services' polling do not.
        is_traced = parent or (named is None and service in self._traffic)

        async def parse_and_call(data: bytes, context: Any) -> Any:
            request = _try_parse(parse, data)
            del data  # may hold a card number; keep it out of tracebacks
            started_s, code = time.monotonic(), "OK"
            try:
                if self._check_access is not None:
                    await _authorize(self._check_access, path, context)
                if isinstance(request, InvalidArgument):
                    await context.abort_with_status(build_status(request, writes=False))
                TRAFFIC.set(traffic)
                DEGRADED.set(DEGRADED_HEADER in headers)
                with tracing.span(path[1:], parent) if is_traced else nullcontext():
                    return await method(request, context)
            except BaseException as error:
                code = _code(error, context)
                raise
            finally:
                self._metrics.observe(path, code, time.monotonic() - started_s)

        return grpc.unary_unary_rpc_method_handler(
            parse_and_call, response_serializer=handler.response_serializer
        )


async def _authorize(check_access: CheckAccess, path: str, context: Any) -> None:
    caller = b"".join(context.auth_context().get("x509_common_name", ())).decode(errors="replace")
    try:
        check_access(caller, path)
    except CallerDenied as error:
        await context.abort_with_status(build_status(error, writes=True))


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
