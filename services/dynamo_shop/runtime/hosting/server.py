"""The gRPC server: services, health and reflection on one port.

Every resource that a client can consume is bounded. Excess calls and oversized messages get
RESOURCE_EXHAUSTED; excess connections are closed.
"""

import errno
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, cast

import grpc.aio
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from dynamo.toolkit.process.grace import grace_period
from dynamo.wire.rpc.health import HEALTH_SERVICE, HealthServicer
from dynamo.wire.rpc.listener import Listener
from dynamo.wire.rpc.options import GrpcOptions
from dynamo.wire.rpc.tls import Wrapper
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.interceptor import Interceptor
from dynamo_shop.runtime.service import RunningService, Service, ServiceHost
from dynamo_shop.runtime.transport.connection_age import read_connection_age_ms
from dynamo_shop.runtime.transport.local_calls import CheckAccess, LocalHandlers
from dynamo_shop.store.tables import Tables

OVERALL = ""
"""The health service's name for the whole server."""
OTHER_CALLS_MAX = 1152
"""Extra slots for health and reflection. Each connection of a peer may watch the health."""
CALLS_PER_CONNECTION_MAX = 256
CONNECTIONS_MAX = 1024
MESSAGE_BYTES_MAX = 4 << 20
"""Above the largest valid request, so that validation reports limits before the transport does."""
FLUSH_GRACE_S = 0.1
"""Time to flush rejections and health updates after the listener closes."""


class ServerSecurity(NamedTuple):
    """What a server of a secured shop needs."""

    tls: Wrapper
    check_access: CheckAccess
    tables: Mapping[str, Tables]
    """Each service's tables, on its own connection."""


class ShopServer:
    """A listening server, created by `start_server`."""

    def __init__(
        self,
        server: Listener,
        calls: Calls,
        health_servicer: HealthServicer,
        names: Iterable[str],
    ) -> None:
        self._server, self._calls, self._health = server, calls, health_servicer
        self._names = (OVERALL, *names)
        self.port = 0
        """The bound port, useful when port 0 was requested."""
        self.running: list[RunningService] = []

    async def set_serving(self, serving: bool) -> None:
        """Set the health status. Calls are served either way."""
        status = health_pb2.HealthCheckResponse
        for name in self._names:
            await self._health.set(name, status.SERVING if serving else status.NOT_SERVING)

    async def stop(self, grace_s: float) -> None:
        """Report NOT_SERVING, reject new calls and wait up to `grace_s` for in-flight ones."""
        await self._health.enter_graceful_shutdown()
        async with grace_period(grace_s):
            await self._calls.drain()
        # gRPC's own grace period would wait for health watchers, which never disconnect.
        await self._server.stop(FLUSH_GRACE_S)


def new_server(
    calls: Calls, services: Sequence[Service] = (), security: ServerSecurity | None = None
) -> Listener:
    """Create an empty server with the shop's limits. Raises CannotServe."""
    options = GrpcOptions(
        message_bytes_max=MESSAGE_BYTES_MAX,
        calls_max=calls.calls_max,
        other_calls_max=OTHER_CALLS_MAX,
        calls_per_connection_max=CALLS_PER_CONNECTION_MAX,
        connections_max=CONNECTIONS_MAX,
        connection_age_ms=read_connection_age_ms(),
    )
    traffic = {name: service.traffic for service in services for name in service.grpc_names}
    check_access = security.check_access if security else None
    intercept = Interceptor(calls.metrics, traffic, check_access).wrap
    return Listener(options, security.tls if security else None, intercept=intercept)


async def start_server(
    services: Sequence[Service],
    service_host: ServiceHost,
    host: str,
    port: int,
    security: ServerSecurity | None = None,
) -> ShopServer:
    """Start listening; health is NOT_SERVING until `set_serving(True)`. Raises CannotServe."""
    server = new_server(service_host.calls, services, security)
    bracketed = f"[{host}]" if ":" in host else host
    try:
        port = server.bind(host, port)
    except OSError as error:
        cause = "it is in use" if error.errno == errno.EADDRINUSE else error.strerror
        raise CannotServe(
            f"{bracketed}:{port} cannot be used for gRPC: {cause}; choose another --port or --host"
        ) from error
    local = LocalHandlers(service_host.calls.metrics, security.check_access if security else None)
    service_host.peers.register_local(
        f"{bracketed}:{port}", (each.name for each in services), local
    )
    running = [
        RunningService(service, service.make(_restrict(service_host, service.name, security)))
        for service in services
    ]
    registry, health_servicer = cast(grpc.aio.Server, server), HealthServicer()
    for service, servicer in running:
        service.register(servicer, registry)
        service.register(servicer, cast(grpc.aio.Server, local))
    names = [name for service in services for name in service.grpc_names]
    health_pb2_grpc.add_HealthServicer_to_server(health_servicer, registry)
    listed = (*names, HEALTH_SERVICE, reflection.SERVICE_NAME)
    reflection_pb2_grpc.add_ServerReflectionServicer_to_server(
        reflection.aio.ReflectionServicer(listed), registry
    )
    shop = ShopServer(server, service_host.calls, health_servicer, names)
    shop.port, shop.running = port, running
    await shop.set_serving(False)
    server.serve()
    return shop


def _restrict(host: ServiceHost, name: str, security: ServerSecurity | None) -> ServiceHost:
    """In a secured shop, give a service its own identity towards its peers and the store."""
    if security is None:
        return host
    return replace(host, tables=security.tables[name], peers=host.peers.as_caller(name))
