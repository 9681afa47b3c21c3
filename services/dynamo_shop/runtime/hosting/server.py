"""The gRPC server: services, health and reflection on one port.

Every resource that a client can consume is bounded. Excess calls and oversized messages get
RESOURCE_EXHAUSTED; excess connections are closed.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple, cast

import grpc
import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.health import HealthServicer
from dynamo_shop.runtime.hosting.interceptor import ParsingInterceptor
from dynamo_shop.runtime.service import RunningService, Service, ServiceHost
from dynamo_shop.runtime.transport.connection_age import build_age_options
from dynamo_shop.runtime.transport.local_calls import CheckAccess, LocalHandlers
from dynamo_shop.store.tables import Tables

OVERALL = ""
"""The health service's name for the whole server."""
OTHER_CALLS_MAX = 128
"""Extra slots for health and reflection. Lowering it allows fewer health watchers."""
CALLS_PER_CONNECTION_MAX = 256
CONNECTIONS_MAX = 1024
MESSAGE_BYTES_MAX = 4 << 20
"""Above the largest valid request, so that validation reports limits before the transport does."""
KEEPALIVE_MS = 20_000
IDLE_MS = 300_000
HANDSHAKE_TIMEOUT_MS = 5000
"""Time allowed for the HTTP/2 handshake."""
FLUSH_GRACE_S = 0.1
"""Time to flush rejections and health updates after the listener closes."""

_SERVER_OPTIONS = [
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_concurrent_streams", CALLS_PER_CONNECTION_MAX),
    ("grpc.max_allowed_incoming_connections", CONNECTIONS_MAX),
    ("grpc.server_handshake_timeout_ms", HANDSHAKE_TIMEOUT_MS),
    ("grpc.max_connection_idle_ms", IDLE_MS),
    ("grpc.keepalive_time_ms", KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", KEEPALIVE_MS),
    # Same keepalive policy as the nodes (docs/reference/grpc.md).
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", 500),
    ("grpc.so_reuseport", 0),
]


class ServerSecurity(NamedTuple):
    """What a server of a secured shop needs."""

    credentials: grpc.ServerCredentials
    check_access: CheckAccess
    tables: Mapping[str, Tables]
    """Each service's tables, on its own connection."""


class ShopServer:
    """A listening server, created by `start_server`."""

    def __init__(
        self,
        server: grpc.aio.Server,
        calls: Calls,
        health_servicer: health.aio.HealthServicer,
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
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                await self._calls.drain()
        # gRPC's own grace period would wait for health watchers, which never disconnect.
        await self._server.stop(FLUSH_GRACE_S)


def new_server(
    calls: Calls, services: Sequence[Service] = (), check_access: CheckAccess | None = None
) -> grpc.aio.Server:
    """Create an empty server with the shop's limits."""
    traffic = {name: service.traffic for service in services for name in service.grpc_names}
    return grpc.aio.server(
        interceptors=[ParsingInterceptor(calls.metrics, traffic, check_access)],
        options=[*_SERVER_OPTIONS, *build_age_options()],
        maximum_concurrent_rpcs=calls.calls_max + OTHER_CALLS_MAX,
    )


async def start_server(
    services: Sequence[Service],
    service_host: ServiceHost,
    host: str,
    port: int,
    security: ServerSecurity | None = None,
) -> ShopServer:
    """Start listening; health is NOT_SERVING until `set_serving(True)`. Raises CannotServe."""
    check_access = security.check_access if security else None
    server = new_server(service_host.calls, services, check_access)
    health_servicer = HealthServicer()
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    try:
        if security is None:
            port = server.add_insecure_port(address)
        else:
            port = server.add_secure_port(address, security.credentials)
    except RuntimeError as error:
        cause = "it is in use or not permitted; choose another --port or --host"
        if security is not None:
            cause += ", or renew invalid certificates with `dynamo-shop credentials`"
        raise CannotServe(f"{address} cannot be used for gRPC: {cause}") from error
    local = LocalHandlers(service_host.calls.metrics, check_access)
    service_host.peers.register_local(
        f"{address.rpartition(':')[0]}:{port}", (each.name for each in services), local
    )
    running = [
        RunningService(service, service.make(_restrict(service_host, service.name, security)))
        for service in services
    ]
    for service, servicer in running:
        service.register(servicer, server)
        service.register(servicer, cast(grpc.aio.Server, local))
    names = [name for service in services for name in service.grpc_names]
    health_pb2_grpc.add_HealthServicer_to_server(health_servicer, server)
    reflection.enable_server_reflection(
        (*names, health.SERVICE_NAME, reflection.SERVICE_NAME), server
    )
    shop = ShopServer(server, service_host.calls, health_servicer, names)
    shop.port, shop.running = port, running
    await server.start()
    await shop.set_serving(False)
    return shop


def _restrict(host: ServiceHost, name: str, security: ServerSecurity | None) -> ServiceHost:
    """In a secured shop, give a service its own identity towards its peers and the store."""
    if security is None:
        return host
    return replace(host, tables=security.tables[name], peers=host.peers.as_caller(name))
