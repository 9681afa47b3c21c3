"""Admission control, deadlines and error mapping for every RPC.

Servicer methods take `(request, timeout_ms)`, are decorated with `read_rpc` or `write_rpc`, and
raise ShopError or DynamoError to fail the call.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from typing import Any, Protocol

from grpc.aio import ServicerContext

from dynamo_client import DeadlineExceeded, DynamoError, Overloaded
from dynamo_shop.domain.errors import Busy, DeadlineExpired, ShopError, Stopping
from dynamo_shop.runtime.failures import build_status
from dynamo_shop.runtime.hosting.metrics import Metrics
from dynamo_shop.runtime.load import LoadMonitor
from dynamo_shop.runtime.traffic import TRAFFIC, Traffic, check_priority
from dynamo_shop.runtime.transport.local_calls import LocalContext
from dynamo_shop.util.priority import Foreground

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
BROWSING_SHARE = 0.75
"""Browsing is refused once this share of the slots is taken; the rest is reserved for checkout."""

_STOPPING = "the service is shutting down; retry on another instance"

type Context[AnyRequest, AnyResponse] = ServicerContext[AnyRequest, AnyResponse]


class Servicer(Protocol):
    calls: Calls


type Method[AnyServicer: Servicer, AnyRequest, AnyResponse] = Callable[
    [AnyServicer, AnyRequest, float], Awaitable[AnyResponse]
]
"""(servicer, request, timeout_ms) -> response."""
type Handler[AnyServicer: Servicer, AnyRequest, AnyResponse] = Callable[
    [AnyServicer, AnyRequest, Context[AnyRequest, AnyResponse]], Coroutine[Any, Any, AnyResponse]
]


def read_rpc[AnyServicer: Servicer, AnyRequest, AnyResponse](
    method: Method[AnyServicer, AnyRequest, AnyResponse],
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    """Decorate an RPC that changes nothing."""
    return _wrap_method(method, False)


def poll_rpc[AnyServicer: Servicer, AnyRequest, AnyResponse](
    method: Method[AnyServicer, AnyRequest, AnyResponse],
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    """Decorate a long poll, which a shutdown ends instead of waiting for."""

    @wraps(method)
    async def poll(self: AnyServicer, request: AnyRequest, timeout_ms: float) -> AnyResponse:
        return await self.calls.until_stopping(method(self, request, timeout_ms))

    handler = _wrap_method(poll, False)
    handler.__wrapped__ = method  # type: ignore[attr-defined]
    return handler


def write_rpc[AnyServicer: Servicer, AnyRequest, AnyResponse](
    method: Method[AnyServicer, AnyRequest, AnyResponse],
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    """Decorate an RPC whose errors report whether the write may have been applied."""
    return _wrap_method(method, True)


def slow_write_rpc[AnyServicer: Servicer, AnyRequest, AnyResponse](
    method: Method[AnyServicer, AnyRequest, AnyResponse],
) -> Handler[AnyServicer, AnyRequest, AnyResponse]:
    """Decorate a write that waits for an external system, and so has a longer default deadline."""
    return _wrap_method(method, True, SLOW_TIMEOUT_MS_DEFAULT)


def _wrap_method[AnyServicer: Servicer, AnyRequest, AnyResponse](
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
        self.metrics, self.load = Metrics(), LoadMonitor()
        self.foreground = Foreground()
        self._polls: set[asyncio.Timeout] = set()
        self._in_flight = 0
        self._stopping = False
        self._idle = asyncio.Event()
        self._idle.set()

    async def drain(self) -> None:
        """Reject new calls and wait for in-flight calls to finish."""
        self._stopping = True
        while self._polls:
            self._polls.pop().reschedule(0)
        await self._idle.wait()

    async def until_stopping[AnyResponse](self, poll: Awaitable[AnyResponse]) -> AnyResponse:
        """Await a long poll. Raises Stopping once the process drains."""
        timeout = asyncio.timeout(0 if self._stopping else None)
        try:
            async with timeout:
                if not self._stopping:
                    self._polls.add(timeout)
                return await poll
        except TimeoutError:
            if not timeout.expired():
                raise
            raise Stopping(_STOPPING) from None
        finally:
            self._polls.discard(timeout)

    async def handle[AnyRequest, AnyResponse](
        self,
        context: Context[AnyRequest, AnyResponse],
        action: Callable[[float], Awaitable[AnyResponse]],
        *,
        writes: bool,
        default_ms: float = TIMEOUT_MS_DEFAULT,
    ) -> AnyResponse:
        """Run `action(timeout_ms)` and turn its errors into a gRPC status."""
        try:
            if not isinstance(context, LocalContext):  # its caller holds a slot
                self._admit(context, Traffic.CHECKOUT if writes else TRAFFIC.get())
            timeout_ms = store_timeout_ms(context.time_remaining(), default_ms)
            if timeout_ms <= 0:
                raise DeadlineExpired(
                    "the deadline expired before the call arrived; use a longer timeout"
                )
            return await action(timeout_ms)
        except (ShopError, DynamoError) as error:
            if isinstance(error, Overloaded | DeadlineExceeded):
                self.load.record_slow_call()
            await context.abort_with_status(build_status(error, writes))

    def _admit[AnyRequest, AnyResponse](
        self, context: Context[AnyRequest, AnyResponse], traffic: Traffic
    ) -> None:
        """Take a slot until the response is sent."""
        if self._stopping:
            raise Stopping(_STOPPING)
        share = 1 if traffic is Traffic.CHECKOUT else BROWSING_SHARE
        if self._in_flight >= self.calls_max * share:
            raise Busy(f"{self._in_flight} calls are in flight; retry later")
        check_priority(traffic, self.load)
        self._in_flight += 1
        self._idle.clear()
        context.add_done_callback(self._release)  # type: ignore[arg-type]  # stubs want a class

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
