"""The node API over a single in-memory node, without a daemon or threads."""

import asyncio
import time
from typing import Any

from dynamo.config import ClusterConfig, TableConfig
from dynamo.model.types import Instant, NodeId
from dynamo.testing.cluster.in_memory import InMemoryCluster
from dynamo_node.api.node_api import Request, Response


class InMemoryApi(InMemoryCluster):
    """A one-node cluster on the real clock, whose writes are durable immediately."""

    def __init__(self, config: ClusterConfig) -> None:
        super().__init__(config)
        self._pending: dict[int, asyncio.Future[Response]] = {}
        self.start_all()

    async def call(self, message: Request, deadline_ms: int) -> Response:
        (node,) = self.cores
        id = self.next_id()
        response = self._pending[id] = asyncio.get_running_loop().create_future()
        try:
            self.ask(node, message._replace(id=id))
            return await response
        finally:
            del self._pending[id]

    def table_by_name(self, name: str) -> TableConfig | None:
        return self.config.table(name)

    def now(self, name: NodeId) -> Instant:
        return Instant(time.monotonic() * 1000, time.time_ns() // 1_000_000)

    def respond(self, source: NodeId, client: int, message: Any) -> None:
        self._pending[message.id].set_result(message)
