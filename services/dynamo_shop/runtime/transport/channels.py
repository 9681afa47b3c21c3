"""The channels that generated stubs are built on: in-process, or gRPC with circuit breakers."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import grpc
import grpc.aio

from dynamo_shop.domain.errors import CircuitOpen
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.failures import build_status
from dynamo_shop.runtime.load import DEGRADED, DEGRADED_HEADER
from dynamo_shop.runtime.traffic import TRAFFIC, TRAFFIC_HEADER, Traffic
from dynamo_shop.runtime.transport.breaker import Breaker
from dynamo_shop.runtime.transport.local_calls import LocalHandlers, build_rpc_error

Method: TypeAlias = Callable[..., Awaitable[Any]]

_UNREACHABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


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
        async def call(request: Any, timeout: float | None = None) -> Any:
            data = request_serializer(request)
            response = await self._handlers.call(self._caller, path, data, timeout)
            return response_deserializer(response)

        return call


class RemoteChannel:
    """Calls to one service. Passes on the traffic class, the degradation and the trace.

    Checkout traffic has no breaker: a purchase is always attempted.
    """

    def __init__(self, name: str, channel: grpc.aio.Channel) -> None:
        self._name, self._channel = name, channel
        self._breakers: defaultdict[Traffic, Breaker] = defaultdict(Breaker)

    def unary_unary(self, path: str, **codecs: Any) -> Method:
        method: Method = self._channel.unary_unary(path, **codecs)

        async def call(request: Any, timeout: float | None = None) -> Any:
            traffic = TRAFFIC.get()
            metadata = [(TRAFFIC_HEADER, traffic.value)]
            if DEGRADED.get():
                metadata.append((DEGRADED_HEADER, "1"))
            if parent := tracing.current_parent():
                metadata.append((tracing.HEADER, parent))
            if traffic is Traffic.CHECKOUT:
                return await method(request, timeout=timeout, metadata=metadata)
            breaker, now = self._breakers[traffic], asyncio.get_running_loop().time
            if not breaker.allow(now()):
                raise self._build_open_error()
            try:
                response = await method(request, timeout=timeout, metadata=metadata)
            except grpc.aio.AioRpcError as error:
                # A status with details is the service's own answer, so the service is reachable.
                if error.code() in _UNREACHABLE and not error.trailing_metadata():
                    breaker.record_failure(now())
                else:
                    breaker.record_success()
                raise
            breaker.record_success()
            return response

        return call

    def _build_open_error(self) -> grpc.aio.AioRpcError:
        error = CircuitOpen(f"the {self._name} service is not responding; retry later")
        status = build_status(error, writes=True)
        return build_rpc_error(status.code, status.details, status.trailing_metadata)
