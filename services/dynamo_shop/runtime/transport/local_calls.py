"""Calls between services of one process, without the network (design/shop.md#in-process-calls).

Messages are still serialized, and deadlines and errors behave as over gRPC, so a service cannot
tell where its peer runs.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from typing import Any, NoReturn, TypeAlias

import grpc
import grpc.aio
import structlog

from dynamo_shop.domain.errors import CallerDenied
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.failures import build_status
from dynamo_shop.runtime.hosting.metrics import Metrics

CheckAccess: TypeAlias = Callable[[str, str], None]
"""(caller, RPC path). Raises CallerDenied."""


class LocalContext:
    """The part of `ServicerContext` that handlers use."""

    def __init__(self, timeout_s: float | None) -> None:
        self._timeout_s = timeout_s

    def time_remaining(self) -> float | None:
        return self._timeout_s

    async def abort_with_status(self, status: grpc.Status) -> NoReturn:
        raise build_rpc_error(status.code, status.details, status.trailing_metadata)

    async def abort(self, code: grpc.StatusCode, details: str = "") -> NoReturn:
        raise build_rpc_error(code, details)


class LocalHandlers:
    """The RPCs of this process. Generated `add_…_to_server` functions fill it like a server."""

    def __init__(self, metrics: Metrics, check_access: CheckAccess | None) -> None:
        self._metrics, self._check_access = metrics, check_access
        self._handlers: dict[str, Any] = {}

    def add_generic_rpc_handlers(self, handlers: object) -> None:
        """The same handlers also arrive through `add_registered_method_handlers`."""

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Any]) -> None:
        self._handlers |= {f"/{service}/{method}": each for method, each in handlers.items()}

    async def call(self, caller: str, path: str, request: bytes, timeout_s: float | None) -> bytes:
        """Raises AioRpcError."""
        handler = self._handlers.get(path)
        if handler is None:
            raise build_rpc_error(grpc.StatusCode.UNIMPLEMENTED, f"{path} is not served here")
        if self._check_access is not None:
            try:
                self._check_access(caller, path)
            except CallerDenied as error:
                await LocalContext(None).abort_with_status(build_status(error, writes=True))
        started_s, code = time.monotonic(), "CANCELLED"
        try:
            with tracing.child_span(path[1:]):
                response = await _run_handler(handler, request, timeout_s)
            code = "OK"
            return response
        except grpc.aio.AioRpcError as error:
            code = error.code().name
            raise
        finally:
            self._metrics.observe(path, code, time.monotonic() - started_s)


async def _run_handler(handler: Any, request: bytes, timeout_s: float | None) -> bytes:
    context = LocalContext(timeout_s)
    try:
        async with asyncio.timeout(timeout_s):
            response = await handler.unary_unary(handler.request_deserializer(request), context)
        serialized: bytes = handler.response_serializer(response)
        return serialized
    except grpc.aio.AioRpcError:
        raise
    except TimeoutError:
        raise build_rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
    except Exception as error:
        structlog.get_logger().exception("handler failed")
        message = f"unexpected {type(error).__name__}; see the service's log"
        raise build_rpc_error(grpc.StatusCode.UNKNOWN, message) from error


def build_rpc_error(
    code: grpc.StatusCode, details: str, trailers: Any = ()
) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailers), details)
