"""The gRPC server: services on one port, with health and reflection beside them.

    started -> NOT_SERVING --set_serving(True)--> SERVING --stop(grace)--> NOT_SERVING, drained

Everything a client can make this process hold has a bound; at it calls and messages are refused
(RESOURCE_EXHAUSTED), connections closed.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress

import grpc
import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.parsing import Parsing
from dynamo_shop.runtime.service import Host, Running, Service

OVERALL = ""
"""The name under which health knows the whole server."""
OTHER_CALLS_MAX = 128
"""Calls of health and reflection on top of the shop's. Lowering it: fewer watchers of health."""
CALLS_PER_CONNECTION_MAX = 256
CONNECTIONS_MAX = 1024
MESSAGE_BYTES_MAX = 4 << 20
"""Above the largest legal message, so that bounds are told by rules and not by the transport."""
KEEPALIVE_MS = 20_000
IDLE_MS = 300_000
HANDSHAKE_TIMEOUT_MS = 5000
"""A connection must speak HTTP/2 within this."""
LAST_WORDS_S = 0.1
"""For refusals and watchers at the very end, while nobody can connect any more."""

_ARGUMENTS = [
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


class ShopServer:
    """A listening server; `start_server` makes it."""

    def __init__(
        self,
        server: grpc.aio.Server,
        calls: Calls,
        watch: health.aio.HealthServicer,
        names: Iterable[str],
    ) -> None:
        self._server, self._calls, self._health = server, calls, watch
        self._names = (OVERALL, *names)
        self.port = 0
        """Where it listens, also where port 0 was asked for."""
        self.running: list[Running] = []

    async def set_serving(self, serving: bool) -> None:
        """Tell whoever asks for health; calls are answered either way."""
        known = health_pb2.HealthCheckResponse
        for name in self._names:
            await self._health.set(name, known.SERVING if serving else known.NOT_SERVING)

    async def stop(self, grace_s: float) -> None:
        """Say NOT_SERVING, refuse new calls, give those underway so many seconds."""
        await self._health.enter_graceful_shutdown()
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                await self._calls.drained()
        # gRPC's own grace would wait for watchers of health, who never leave.
        await self._server.stop(LAST_WORDS_S)


def new_server(calls: Calls) -> grpc.aio.Server:
    """A server with the bounds of the shop, and nothing on it."""
    return grpc.aio.server(
        interceptors=[Parsing(calls.metrics)],
        options=_ARGUMENTS,
        maximum_concurrent_rpcs=calls.calls_max + OTHER_CALLS_MAX,
    )


async def start_server(
    services: Sequence[Service], world: Host, host: str, port: int
) -> ShopServer:
    """Listen and answer; healthy only after `set_serving(True)`. Raises CannotServe."""
    server, watch = new_server(world.calls), health.aio.HealthServicer()
    place = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    try:
        port = server.add_insecure_port(place)
    except RuntimeError as error:
        why = "it is in use, or not ours to listen on; choose another --port or --host"
        raise CannotServe(f"{place} cannot be used for gRPC: {why}") from error
    world.peers.found_at(f"{place.rpartition(':')[0]}:{port}", (each.name for each in services))
    running = [Running(service, service.make(world)) for service in services]
    for service, servicer in running:
        service.register(servicer, server)
    names = [name for service in services for name in service.grpc_names]
    health_pb2_grpc.add_HealthServicer_to_server(watch, server)
    reflection.enable_server_reflection(
        (*names, health.SERVICE_NAME, reflection.SERVICE_NAME), server
    )
    shop = ShopServer(server, world.calls, watch, names)
    shop.port, shop.running = port, running
    await server.start()
    await shop.set_serving(False)
    return shop
