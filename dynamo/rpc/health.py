"""The gRPC health service, for any number of watchers."""

import asyncio
from collections import defaultdict
from collections.abc import Container

from grpc_health.v1 import health, health_pb2

LIVENESS = "liveness"
"""The service name that is SERVING as long as the process responds, whatever the cluster does."""


class HealthServicer(health.aio.HealthServicer):  # type: ignore[misc]  # the library has no types
    """The library's servicer drops a service's condition when one watcher leaves, so the others
    never get another update. This one keeps the conditions of the services that it knows."""

    _server_status: dict[str, object]

    def __init__(self) -> None:
        super().__init__()
        self._server_watchers = _Conditions(self._server_status)
        self._server_status[LIVENESS] = health_pb2.HealthCheckResponse.SERVING


class _Conditions(defaultdict[str, asyncio.Condition]):
    def __init__(self, kept: Container[str]) -> None:
        super().__init__(asyncio.Condition)
        self._kept = kept

    def __delitem__(self, service: str) -> None:
        if service not in self._kept:
            super().__delitem__(service)
