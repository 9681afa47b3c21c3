"""Admission control, deadlines and error mapping for every RPC.

Servicer methods take `(request, timeout_ms)`, are decorated with `read_rpc` or `write_rpc`, and
raise ShopError or DynamoError to fail the call.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from typing import Any, Protocol, TypeAlias, TypeVar

from grpc.aio import ServicerContext

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import Busy, DeadlineExpired, ShopError, Stopping
from dynamo_shop.runtime.failures import build_status
from dynamo_shop.runtime.metrics import Metrics

TIMEOUT_MS_DEFAULT = 1000
TIMEOUT_MS_MAX = 60_000
"""Raising it lets calls from dead clients occupy a slot for longer."""
SLOW_TIMEOUT_MS_DEFAULT = 120_000
"""For calls without a deadline that wait for the payment provider or the mail server. It outlasts a
purchase's own timeout; lowering it reports errors for purchases that then succeed."""
MARGIN_MS_MAX = 40
"""The store's timeout is 10% shorter than the caller's, by at most this much, so that a detailed
error arrives before gRPC's bare DEADLINE_EXCEEDED."""
GRPC_ROUNDING = 0.01
"""gRPC rounds the transmitted timeout up by at most this fraction."""
CALLS_MAX = 512
"""Concurrent calls. Raising it uses more memory; lowering it sheds bursts sooner."""

AnyRequest = TypeVar("AnyRequest")
AnyResponse = TypeVar("AnyResponse")
Context: TypeAlias = ServicerContext[AnyRequest, AnyResponse]


class Servicer(Protocol):
    calls: "Calls"


AnyServicer = TypeVar("AnyServicer", bound=Servicer)
Method: TypeAlias = Callable[[AnyServicer, AnyRequest, float], Awaitable[AnyResponse]]
"""(servicer, request, timeout_ms) -> response."""
Handler: TypeAlias = Callable[
    [AnyServicer, AnyRequest, Context[AnyRequest, AnyResponse]], Coroutine[Any, Any, AnyResponse]
]


def read_rpc(
    method: Method[AnyServicer, AnyRequest, AnyResponse],
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    """Decorate an RPC that changes nothing."""
    return _wrap_method(method, False)


def write_rpc(
    method: Method[AnyServicer, AnyRequest, AnyResponse],
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    """Decorate an RPC whose errors report whether the write may have been applied."""
    return _wrap_method(method, True)


def slow_write_rpc(
    method: Method[AnyServicer, AnyRequest, AnyResponse],
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    """Decorate a write that waits for an external system, and so has a longer default deadline."""
    return _wrap_method(method, True, SLOW_TIMEOUT_MS_DEFAULT)


def _wrap_method(
    method: Method[AnyServicer, AnyRequest, AnyResponse],
    writes: bool,
    default_ms: float = TIMEOUT_MS_DEFAULT,
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    @wraps(method)
    async def handler(
        self: AnyServicer, request: AnyRequest, context: Context[AnyRequest, AnyResponse]
    ) -> AnyResponse:
        return await self.calls.handle(
            context, lambda ms: method(self, request, ms), writes=writes, default_ms=default_ms
        )

    return handler


class Calls:
    """Tracks and limits the in-flight calls of one process."""

    def __init__(self, calls_max: int = CALLS_MAX) -> None:
        self.calls_max = calls_max
        self.metrics = Metrics()
        self._in_flight = 0
        self._stopping = False
        self._idle = asyncio.Event()
        self._idle.set()

    async def drain(self) -> None:
        """Reject new calls and wait for in-flight calls to finish."""
        self._stopping = True
        await self._idle.wait()

    async def handle(
        self,
        context: Context[AnyRequest, AnyResponse],
        action: Callable[[float], Awaitable[AnyResponse]],
        *,
        writes: bool,
        default_ms: float = TIMEOUT_MS_DEFAULT,
    ) -> AnyResponse:
        """Run `action(timeout_ms)` and turn its errors into a gRPC status."""
        try:
            timeout_ms = self._admit(context, default_ms)
            return await action(timeout_ms)
        except (ShopError, DynamoError) as error:
            await context.abort_with_status(build_status(error, writes))

    def _admit(self, context: Context[AnyRequest, AnyResponse], default_ms: float) -> float:
        """Take a slot until the response is sent; return the timeout in ms."""
        if self._stopping:
            raise Stopping("the service is shutting down; retry on another instance")
        if self._in_flight >= self.calls_max:
            raise Busy(f"{self.calls_max} calls are in flight; retry later")
        self._in_flight += 1
        self._idle.clear()
        context.add_done_callback(self._release)  # type: ignore[arg-type]  # stubs want a class
        timeout_ms = store_timeout_ms(context.time_remaining(), default_ms)
        if timeout_ms <= 0:
            raise DeadlineExpired(
                "the deadline expired before the call arrived; use a longer timeout"
            )
        return timeout_ms

    def _release(self, _: object) -> None:
        self._in_flight -= 1
        if not self._in_flight:
            self._idle.set()


def store_timeout_ms(remaining_s: float | None, default_ms: float = TIMEOUT_MS_DEFAULT) -> float:
    """Derive the store's timeout from the caller's remaining time (None: no deadline)."""
    if remaining_s is None:
        return default_ms
    remaining_ms = min(remaining_s * 1000 * (1 - GRPC_ROUNDING), float(TIMEOUT_MS_MAX))
    return remaining_ms - min(remaining_ms / 10, MARGIN_MS_MAX)
