"""The gRPC server, with the standard health and reflection services.

`GrpcOptions` bounds everything that a client can make the process hold. Excess calls and oversized
messages fail with RESOURCE_EXHAUSTED; excess connections are closed.
"""

import secrets
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from dynamo.security.guard import Guard
from dynamo.toolkit.process.grace import grace_period
from dynamo.transactions.service.server import TransactionService
from dynamo.wire.endpoints import Wrapper
from dynamo.wire.rpc.health import HEALTH_SERVICE, HealthServicer
from dynamo.wire.rpc.listener import Listener, TraceCall
from dynamo.wire.rpc.options import GrpcOptions as GrpcOptions
from dynamo_node.api.grpc.calls import authenticate_early
from dynamo_node.api.grpc.kv import KvServicer
from dynamo_node.api.grpc.pipeline.servicer import PipelineServicer
from dynamo_node.api.grpc.strong import StrongServicer
from dynamo_node.api.grpc.tables import TablesServicer
from dynamo_node.api.grpc.transactions.servicer import TransactionsServicer
from dynamo_node.api.node_api import NodeApi, TransactionalNode
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService
from dynamo_node.api.status import StatusSource
from dynamo_node.runtime.directory import CannotStart
from dynamo_protos import (
    kv_pb2,
    kv_pb2_grpc,
    pipeline_pb2,
    pipeline_pb2_grpc,
    strong_pb2,
    strong_pb2_grpc,
    tables_pb2,
    tables_pb2_grpc,
    transactions_pb2,
    transactions_pb2_grpc,
)

SERVICE: str = kv_pb2.DESCRIPTOR.services_by_name["KV"].full_name
STRONG_SERVICE: str = strong_pb2.DESCRIPTOR.services_by_name["StrongKV"].full_name
TABLES_SERVICE: str = tables_pb2.DESCRIPTOR.services_by_name["Tables"].full_name
PIPELINE_SERVICE: str = pipeline_pb2.DESCRIPTOR.services_by_name["Pipeline"].full_name
TRANSACTIONS_SERVICE: str = transactions_pb2.DESCRIPTOR.services_by_name["Transactions"].full_name
SERVICES = (SERVICE, STRONG_SERVICE, TABLES_SERVICE, PIPELINE_SERVICE, TRANSACTIONS_SERVICE)
OVERALL = ""
"""The health service's name for the whole server."""
REGION = "region"
"""The health service's name that also requires a majority of the node's own region."""
FINAL_FLUSH_S = 0.1
"""Time to flush the last rejections and health updates after the listener has closed."""


_DEFAULTS = GrpcOptions()


class GrpcServer:
    """A listening server, created by `start_grpc`."""

    def __init__(
        self, server: Listener, api: ApiService, health: HealthServicer, port: int
    ) -> None:
        self._server = server
        self._api = api
        self._health = health
        self.port = port

    async def set_serving(self, serving: bool, *, has_local_quorum: bool = True) -> None:
        """Set the health status. Calls are served either way."""
        statuses = health_pb2.HealthCheckResponse
        status = statuses.SERVING if serving else statuses.NOT_SERVING
        for name in (OVERALL, *SERVICES):
            await self._health.set(name, status)
        await self._health.set(REGION, status if has_local_quorum else statuses.NOT_SERVING)

    async def stop(self, grace_s: float) -> None:
        """Report NOT_SERVING, reject new calls, and wait up to `grace_s` for open ones."""
        await self._health.enter_graceful_shutdown()
        async with grace_period(grace_s):
            await self._api.drain()
        # A longer grace period would wait for health watchers, which never finish.
        await self._server.stop(FINAL_FLUSH_S)


async def start_grpc(
    node: NodeApi,
    host: str,
    port: int,
    *,
    tls: Wrapper | None = None,
    guard: Guard | None = None,
    options: GrpcOptions = _DEFAULTS,
    trace: TraceCall | None = None,
    status: StatusSource | None = None,
    is_shared: bool = False,
    wall_ms: Callable[[], int] | None = None,
) -> GrpcServer:
    """Serve the node's API. Health is NOT_SERVING until `set_serving(True)`.

    `tls` wraps each new connection; without it the server uses plaintext.
    With `is_shared`, the node's other workers may listen on the same port.
    `wall_ms` returns the cluster time; by default the system clock is used.
    Raises CannotStart if the port is unavailable.
    """
    ids = OperationIds(secrets.randbits(64), options.skew_ms_max, wall_ms or _wall_ms)
    api = ApiService(node, ids, options.calls_max, guard, status)
    server = Listener(options, tls, trace, authenticate=partial(authenticate_early, api))
    transactions = node.transaction_service if isinstance(node, TransactionalNode) else None
    health_servicer = add_services(server, api, transactions)
    try:
        port = server.bind(host, port, is_shared=is_shared)
    except OSError as error:
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        raise CannotStart(
            f"{address} cannot be used for gRPC: {error}; free the port or configure another"
        ) from error
    running = GrpcServer(server, api, health_servicer, port)
    await running.set_serving(False)
    server.serve()
    return running


def add_services(
    server: Any, api: ApiService, transactions: TransactionService | None = None
) -> HealthServicer:
    """Register all services with a `Listener` or a grpc.aio server; return the health service."""
    kv, strong, health_servicer = KvServicer(api), StrongServicer(api), HealthServicer()
    kv_pb2_grpc.add_KVServicer_to_server(kv, server)
    strong_pb2_grpc.add_StrongKVServicer_to_server(strong, server)
    transactional = TransactionsServicer(api, transactions)
    tables_pb2_grpc.add_TablesServicer_to_server(TablesServicer(api, transactional), server)
    pipeline_pb2_grpc.add_PipelineServicer_to_server(PipelineServicer(kv, strong), server)
    transactions_pb2_grpc.add_TransactionsServicer_to_server(transactional, server)
    health_pb2_grpc.add_HealthServicer_to_server(health_servicer, server)
    names = (*SERVICES, HEALTH_SERVICE, reflection.SERVICE_NAME)
    reflection_pb2_grpc.add_ServerReflectionServicer_to_server(
        reflection.aio.ReflectionServicer(names), server
    )
    return health_servicer


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
