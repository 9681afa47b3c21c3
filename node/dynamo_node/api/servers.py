"""Start and stop a node's gRPC server and its HTTP server for metrics and health."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from dynamo.config import NodeConfig
from dynamo.errors import InvalidRequest
from dynamo.rpc.options import DESCRIPTORS_PER_CONNECTION, choose_server
from dynamo_node.api.grpc.server import GrpcOptions, GrpcServer, start_grpc
from dynamo_node.api.http.server import start_metrics_http
from dynamo_node.api.node_api import ServedNode
from dynamo_node.api.status import StatusSource
from dynamo_node.runtime.directory import CannotStart

GRPC_GRACE_S = 5.0
HEALTH_INTERVAL_S = 0.1
"""How often gRPC health is brought in line with /health; ten times as often until it serves."""


@asynccontextmanager
async def run_servers(node: ServedNode, me: NodeConfig) -> AsyncIterator[None]:
    """Run both servers within the context. Raises CannotStart if a port is in use."""
    status, budget = node.status, node.status.budget
    async with AsyncExitStack() as stack:
        http = await start_metrics_http(
            me.listens_at,
            me.metrics_port,
            status.build_registry(),
            status.is_serving,
            has_quorum=status.has_quorum,
            connections_max=budget.metrics,
            tls=node.tls.wrapper("http") if node.tls else None,
            requires_certificate=node.config.security.requires_client_certificates,
            console_of=None if node.config.security.console.access == "disabled" else node,
            guard=node.guard,
        )
        stack.push_async_callback(http.stop)
        options = _choose_grpc_options(budget.grpc)
        tls = node.tls.wrapper("grpc") if node.tls else None
        server = await start_grpc(
            node,
            me.listens_at,
            me.grpc_port,
            tls=tls,
            guard=node.guard,
            options=options,
            trace=node.tracer.trace_rpc if node.tracer else None,
            status=status,
        )
        stack.push_async_callback(server.stop, GRPC_GRACE_S)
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
        await asyncio.sleep(HEALTH_INTERVAL_S if is_serving else HEALTH_INTERVAL_S / 10)
