"""The gRPC server, with the standard health and reflection services.

`GrpcOptions` bounds everything that a client can make the process hold. Excess calls and oversized
messages fail with RESOURCE_EXHAUSTED; excess connections are closed.
"""

import asyncio
import secrets
import time
from contextlib import suppress
from typing import NamedTuple

import grpc
import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from dynamo_node.api.grpc.kv import KvServicer
from dynamo_node.api.grpc.strong import StrongServicer
from dynamo_node.api.grpc.tables import TablesServicer
from dynamo_node.api.node_api import NodeApi
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService
from dynamo_node.runtime.directory import CannotStart
from dynamo_protos import (
    kv_pb2,
    kv_pb2_grpc,
    strong_pb2,
    strong_pb2_grpc,
    tables_pb2,
    tables_pb2_grpc,
)

MIB = 1024 * 1024
SERVICE: str = kv_pb2.DESCRIPTOR.services_by_name["KV"].full_name
STRONG_SERVICE: str = strong_pb2.DESCRIPTOR.services_by_name["StrongKV"].full_name
TABLES_SERVICE: str = tables_pb2.DESCRIPTOR.services_by_name["Tables"].full_name
OVERALL = ""
"""The health service's name for the whole server."""
FINAL_FLUSH_S = 0.1
"""Time to flush the last rejections and health updates after the listener has closed."""


class GrpcOptions(NamedTuple):
    """The server's limits."""

    message_bytes_max: int = 24 * MIB
    """Exceeds the largest legal record, so that the store rejects oversized values with a detailed
    error. Raising it: each call may hold more memory."""
    calls_max: int = 512
    """Concurrent API calls of all clients; more fail as overloaded. Raising it: more memory, up to
    `message_bytes_max` each; lowering it: bursts are shed sooner."""
    other_calls_max: int = 128
    """Additional slots for health and reflection; beyond both limits gRPC rejects calls without
    details. Raising it: a few KiB each; lowering it: fewer health watchers."""
    calls_per_connection_max: int = 256
    """Concurrent calls per connection; more wait at the client. Keep it below `calls_max`."""
    connections_max: int = 1024
    """Open connections; further ones are closed. Raising it: a few KiB each."""
    handshake_timeout_ms: int = 5000
    """Time to complete the HTTP/2 handshake. Raising it: stalled connections linger."""
    idle_timeout_ms: int = 300_000
    """A connection with no call for this long is closed. Raising it: unused ones stay longer."""
    keepalive_ms: int = 20_000
    """A silent connection is pinged after this time, and closed if it does not respond within the
    same time. Raising it: half-open connections hold their calls longer."""
    skew_ms_max: int = 500
    """The clock skew tolerated in generated operation ids; see `Timing`."""

    def arguments(self) -> list[tuple[str, int]]:
        """Return the limits as gRPC channel arguments."""
        return [
            ("grpc.max_receive_message_length", self.message_bytes_max),
            ("grpc.max_send_message_length", self.message_bytes_max),
            ("grpc.max_concurrent_streams", self.calls_per_connection_max),
            ("grpc.max_allowed_incoming_connections", self.connections_max),
            ("grpc.server_handshake_timeout_ms", self.handshake_timeout_ms),
            ("grpc.max_connection_idle_ms", self.idle_timeout_ms),
            ("grpc.keepalive_time_ms", self.keepalive_ms),
            ("grpc.keepalive_timeout_ms", self.keepalive_ms),
            # Clients may send a keepalive every second, even when idle; the rest allows for jitter.
            ("grpc.keepalive_permit_without_calls", 1),
            ("grpc.http2.min_ping_interval_without_data_ms", 500),
            # SO_REUSEPORT would let two nodes share a port silently.
            ("grpc.so_reuseport", 0),
        ]


_DEFAULTS = GrpcOptions()


class GrpcServer:
    """A listening server, created by `start_grpc`."""

    def __init__(
        self, server: grpc.aio.Server, api: ApiService, health: health.aio.HealthServicer, port: int
    ) -> None:
        self._server = server
        self._api = api
        self._health = health
        self._stopping = asyncio.Lock()
        self.port = port

    async def set_serving(self, serving: bool) -> None:
        """Set the health status. Calls are served either way."""
        statuses = health_pb2.HealthCheckResponse
        status = statuses.SERVING if serving else statuses.NOT_SERVING
        for name in (OVERALL, SERVICE, STRONG_SERVICE, TABLES_SERVICE):
            await self._health.set(name, status)

    async def stop(self, grace_s: float) -> None:
        """Report NOT_SERVING, reject new calls, and wait up to `grace_s` for open ones."""
        await self._health.enter_graceful_shutdown()
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                await self._api.drain()
        # gRPC's own grace period would wait for health watchers, which never finish. The lock is
        # needed because concurrent calls of `stop` crash the process.
        async with self._stopping:
            await self._server.stop(FINAL_FLUSH_S)


async def start_grpc(
    node: NodeApi,
    host: str,
    port: int,
    *,
    credentials: grpc.ServerCredentials | None = None,
    options: GrpcOptions = _DEFAULTS,
) -> GrpcServer:
    """Serve the node's API. Health is NOT_SERVING until `set_serving(True)`.

    Without `credentials` the server uses plain text. Raises CannotStart if the port is unavailable.
    """
    ids = OperationIds(secrets.randbits(64), options.skew_ms_max, _wall_ms)
    api = ApiService(node, ids, options.calls_max)
    server = grpc.aio.server(
        options=options.arguments(),
        maximum_concurrent_rpcs=options.calls_max + options.other_calls_max,
    )
    health_servicer = health.aio.HealthServicer()
    kv_pb2_grpc.add_KVServicer_to_server(KvServicer(api), server)
    strong_pb2_grpc.add_StrongKVServicer_to_server(StrongServicer(api), server)
    tables_pb2_grpc.add_TablesServicer_to_server(TablesServicer(api), server)
    health_pb2_grpc.add_HealthServicer_to_server(health_servicer, server)
    names = (SERVICE, STRONG_SERVICE, TABLES_SERVICE, health.SERVICE_NAME, reflection.SERVICE_NAME)
    reflection.enable_server_reflection(names, server)
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    try:
        if credentials is None:
            port = server.add_insecure_port(address)
        else:
            port = server.add_secure_port(address, credentials)
    except RuntimeError as error:
        raise CannotStart(
            f"{address} cannot be used for gRPC: {error}; free the port or configure another"
        ) from error
    await server.start()
    running = GrpcServer(server, api, health_servicer, port)
    await running.set_serving(False)
    return running


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
