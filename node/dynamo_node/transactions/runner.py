"""Starts a node's transaction engine, and the task that maintains the tables with it."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from dynamo.config import ClusterConfig
from dynamo.model.system_tables import CATALOG
from dynamo.toolkit.process import offload
from dynamo.transactions.upkeep.node_upkeep import NodeUpkeep
from dynamo_node.api.node_api import Request, Response
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService
from dynamo_node.runtime.node import Node
from dynamo_node.transactions.kernel_replicas import KernelReplicas
from dynamo_node.transactions.store import NodeEngine

FIRST_POLL_S, IDLE_POLL_S = 0.002, 0.5
"""How often a node without upkeep to do checks whether it has some."""


class TrustedNode:
    """The node's interface for its own requests, which no grant or rate limit applies to."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.table_by_name, self.tables = node.table_by_name, node.tables

    @property
    def config(self) -> ClusterConfig:
        return self._node.core.config

    def has_native_requests(self) -> bool:
        return self._node.has_native_requests()

    async def call(self, message: Request, deadline_ms: int) -> Response:
        return await self._node.call(message, deadline_ms, is_trusted=True)


@asynccontextmanager
async def run_engine(node: Node) -> AsyncIterator[NodeEngine]:
    """Maintain the transactional tables within the context."""
    skew_ms_max = node.config.timing.skew_ms_max
    ids = OperationIds(secrets.randbits(64), skew_ms_max, node.wall_ms)
    api = ApiService(TrustedNode(node), ids, calls_max=1, is_internal=True)
    engine = NodeEngine(
        api,
        lambda: node.kernel.state.ring,
        node.is_time_checked,
        node.core.clock.limit_deletion_ms,
        lambda: node.kernel.state.rewinds,
    )
    task = asyncio.create_task(_maintain(node, engine), name="transactional upkeep")
    task.add_done_callback(node.fail_on_error)
    try:
        yield engine
    finally:
        task.cancel()
        await asyncio.wait([task])
        await engine.get().background.cancel()


async def _maintain(node: Node, engine: NodeEngine) -> None:
    offload.enable()
    pause_s = FIRST_POLL_S
    while True:
        if node.core.clock.is_checked() and node.table_by_name(CATALOG) and node.is_serving():
            replicas = KernelReplicas(lambda: node.kernel)
            engine.upkeep = NodeUpkeep(engine.get(), replicas)
            await engine.upkeep.run()
            engine.upkeep = None
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, IDLE_POLL_S)
