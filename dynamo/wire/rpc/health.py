"""The gRPC health service, for any number of watchers."""

import asyncio
from typing import Any

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

HEALTH_SERVICE = "grpc.health.v1.Health"
LIVENESS = "liveness"
"""The service name that is SERVING as long as the process responds, whatever the cluster does."""

_Response = health_pb2.HealthCheckResponse


class HealthServicer(health_pb2_grpc.HealthServicer):  # type: ignore[misc]  # it has no types
    """Replaces the library's servicer, whose other watchers get no updates once one has left."""

    def __init__(self) -> None:
        self._statuses: dict[str, int] = dict.fromkeys(("", LIVENESS), _Response.SERVING)
        self._changed = asyncio.Event()
        self._is_stopping = False

    async def set(self, service: str, status: int) -> None:
        """Set a service's status, unless the server is stopping."""
        if not self._is_stopping:
            self._publish({service: status})

    async def enter_graceful_shutdown(self) -> None:
        """Report NOT_SERVING for all services from now on."""
        self._is_stopping = True
        self._publish(dict.fromkeys(self._statuses, _Response.NOT_SERVING))

    async def Check(self, request: Any, context: Any) -> Any:
        if request.service not in self._statuses:
            await context.abort(grpc.StatusCode.NOT_FOUND)
        return _Response(status=self._statuses[request.service])

    async def List(self, request: Any, context: Any) -> Any:
        statuses = {name: _Response(status=status) for name, status in self._statuses.items()}
        return health_pb2.HealthListResponse(statuses=statuses)

    async def Watch(self, request: Any, context: Any) -> None:
        sent = None
        while True:
            status = self._statuses.get(request.service, _Response.SERVICE_UNKNOWN)
            if status == sent:
                await self._changed.wait()
            else:
                await context.write(_Response(status=status))
                sent = status

    def _publish(self, statuses: dict[str, int]) -> None:
        self._statuses |= statuses
        self._changed.set()
        self._changed = asyncio.Event()
