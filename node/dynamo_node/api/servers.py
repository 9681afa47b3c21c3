"""Start and stop a node's gRPC server and its HTTP server for metrics and health."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

from dynamo.config import NodeConfig
from dynamo.errors import InvalidRequest
from dynamo.model.workers import index_of
from dynamo.wire.rpc.options import DESCRIPTORS_PER_CONNECTION, choose_server
from dynamo_node.api.grpc.server import GrpcOptions, GrpcServer, start_grpc
from dynamo_node.api.http.server import MergeMetrics, start_metrics_http
from dynamo_node.api.node_api import ServedNode
from dynamo_node.api.status import StatusSource
from dynamo_node.runtime.directory import CannotStart

GRPC_GRACE_S = 5.0
HEALTH_INTERVAL_S, NOT_SERVING_INTERVAL_S = 0.25, 0.01
"""How often gRPC health is brought in line with /health, while the node serves and otherwise."""


@asynccontextmanager
async def run_servers(
    node: ServedNode,
    me: NodeConfig,
    are_workers_serving: Callable[[], bool] = lambda: True,
    merge_metrics: MergeMetrics | None = None,
) -> AsyncIterator[None]:
    """Run both servers within the context. Raises CannotStart if a port is in use.

    A node's workers share its gRPC port, and the first serves HTTP for them all.
    """
    status, is_first = node.status, not index_of(me.name)
    async with AsyncExitStack() as stack:
        if is_first:
            http = await start_metrics_http(
                me.listens_at,
                me.metrics_port,
                status.build_registry,
                lambda: status.is_serving() and are_workers_serving(),
                has_quorum=status.has_quorum,
                connections_max=status.budget.metrics,
                tls=node.tls.wrapper("http") if node.tls else None,
                requires_certificate=node.config.security.requires_client_certificates,
                console_of=None if node.config.security.console.access == "disabled" else node,
                guard=node.guard,
                merge_metrics=merge_metrics,
            )
            stack.push_async_callback(http.stop)
        if is_first or me.workers != 1:  # otherwise this worker is about to be removed
            server = await start_grpc(
                node,
                me.listens_at,
                me.grpc_port,
                tls=node.tls.wrapper("grpc") if node.tls else None,
                guard=node.guard,
                options=_choose_grpc_options(status.budget.grpc),
                trace=node.tracer.trace_rpc if node.tracer else None,
                status=status,
                is_shared=me.workers != 1,
                wall_ms=node.wall_ms,
            )
            stack.push_async_callback(server.stop, GRPC_GRACE_S)
            if choose_server() != "ngh2":
                node.inactive_fast_paths.add("ngh2")
            stack.callback(asyncio.create_task(_report_health(server, status)).cancel)
        yield


def _choose_grpc_options(descriptors: int) -> GrpcOptions:
    try:
        server = choose_server()
    except InvalidRequest as error:
        raise CannotStart(str(error)) from None
    return GrpcOptions(connections_max=descriptors // DESCRIPTORS_PER_CONNECTION[server])


async def _report_health(server: GrpcServer, status: StatusSource) -> None:
    reported = False, True
    while True:
        is_serving, is_local = (
            status.is_serving() and status.has_quorum(),
            status.has_local_quorum(),
        )
        if (is_serving, is_local) != reported:
            reported = is_serving, is_local
            await server.set_serving(is_serving, has_local_quorum=is_local)
        await asyncio.sleep(HEALTH_INTERVAL_S if is_serving else NOT_SERVING_INTERVAL_S)
