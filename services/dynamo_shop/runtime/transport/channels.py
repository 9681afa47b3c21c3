"""The channels that generated stubs are built on: in-process, or gRPC with breakers and retries."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Any, TypeAlias

import grpc
import grpc.aio

from dynamo_shop.domain.errors import CircuitOpen, Stopping
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.failures import build_status, peer_error
from dynamo_shop.runtime.load import DEGRADED, DEGRADED_HEADER
from dynamo_shop.runtime.traffic import TRAFFIC, TRAFFIC_HEADER, Traffic
from dynamo_shop.runtime.transport import retries
from dynamo_shop.runtime.transport.balancing import Backends
from dynamo_shop.runtime.transport.breaker import Breaker
from dynamo_shop.runtime.transport.local_calls import LocalHandlers, build_rpc_error
from dynamo_shop.util.deadline import loop_time_s
from dynamo_shop.util.shopping import (
    IS_SHOPPING,
    SHOPPING_HEADER,
    SILENCE_HEADER,
    is_silence_reported,
)

Method: TypeAlias = Callable[..., Awaitable[Any]]

_UNREACHABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
_FAILING = (*_UNREACHABLE, grpc.StatusCode.RESOURCE_EXHAUSTED)


class LocalChannel:
    def __init__(self, handlers: LocalHandlers, caller: str) -> None:
        self._handlers, self._caller = handlers, caller

    def unary_unary(
        self,
        path: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        _registered_method: bool = False,
    ) -> Method:
        async def call(request: Any, timeout: float) -> Any:
            data = request_serializer(request)
            response = await self._handlers.call(self._caller, path, data, timeout)
            return response_deserializer(response)

        return call


class RemoteChannel:
    """Calls to one service. Passes on the traffic class, the degradation and the trace.

    Checkout traffic has no breaker: a purchase is always attempted.
    """

    def __init__(self, name: str, backends: Backends) -> None:
        self._name, self._backends = name, backends
        self._breakers: defaultdict[Traffic, Breaker] = defaultdict(Breaker)
        self._budget, self._is_failing = retries.RetryBudget(), False

    def unary_unary(self, path: str, **codecs: Any) -> Method:
        method = self._backends.unary_unary(path, **codecs)
        name = path.rpartition("/")[2]
        send = self._read if retries.is_read(name) else self._send
        is_optional = retries.is_optional(name)

        async def call(request: Any, timeout: float) -> Any:
            if is_optional:
                if self._is_failing:
                    message = f"the {self._name} service is failing, so {name} was not sent"
                    raise build_rpc_error(grpc.StatusCode.UNAVAILABLE, message)
            elif not retries.IS_REPEAT.get():
                self._budget.record_first_attempt()
            elif self._is_failing and not self._budget.allow_retry(loop_time_s()):
                message = f"the {self._name} service is failing and its retry budget is spent"
                raise build_rpc_error(grpc.StatusCode.UNAVAILABLE, f"{message}; retry later")
            if (traffic := TRAFFIC.get()) is Traffic.CHECKOUT:
                return await send(method, request, timeout)
            breaker = self._breakers[traffic]
            if not breaker.allow(loop_time_s()):
                raise self._build_open_error()
            try:
                response = await send(method, request, timeout)
            except grpc.aio.AioRpcError as error:
                if _is_unanswered(error):
                    breaker.record_failure(loop_time_s())
                else:
                    breaker.record_success()
                raise
            breaker.record_success()
            return response

        return call

    async def _read(self, method: Method, request: Any, timeout_s: float) -> Any:
        """Send, and retry if the instance is gone. An error that the service passes on is not
        retried, so the retries of several hops do not multiply."""
        until_s = loop_time_s() + timeout_s
        for pause_ms in islice(retries.draw_pauses_ms(), retries.READ_RETRIES):
            try:
                return await self._send(method, request, until_s - loop_time_s())
            except grpc.aio.AioRpcError as error:
                is_gone = _is_unanswered(error) or peer_error(error).reason == Stopping.reason
                has_time = loop_time_s() + pause_ms / 1000 < until_s
                if not (is_gone and has_time and self._budget.allow_retry(loop_time_s())):
                    raise
            await asyncio.sleep(pause_ms / 1000)
        return await self._send(method, request, until_s - loop_time_s())

    async def _send(self, method: Method, request: Any, timeout_s: float) -> Any:
        metadata = [(TRAFFIC_HEADER, TRAFFIC.get().value)]
        if DEGRADED.get():
            metadata.append((DEGRADED_HEADER, "1"))
        if IS_SHOPPING.get():
            metadata.append((SHOPPING_HEADER, "1"))
        if is_silence_reported():
            metadata.append((SILENCE_HEADER, "1"))
        if parent := tracing.current_parent():
            metadata.append((tracing.HEADER, parent))
        try:
            response = await method(request, timeout=timeout_s, metadata=metadata)
        except grpc.aio.AioRpcError as error:
            self._is_failing = error.code() in _FAILING
            raise
        self._is_failing = False
        return response

    def _build_open_error(self) -> grpc.aio.AioRpcError:
        error = CircuitOpen(f"the {self._name} service is not responding; retry later")
        status = build_status(error, writes=True)
        return build_rpc_error(status.code, status.details, status.trailing_metadata)


def _is_unanswered(error: grpc.aio.AioRpcError) -> bool:
    """A status with details is the service's own answer."""
    return error.code() in _UNREACHABLE and not error.trailing_metadata()
