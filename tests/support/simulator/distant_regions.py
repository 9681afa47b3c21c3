"""Simulated regions with the production timeouts, at a chosen distance."""

import asyncio
from collections.abc import Awaitable
from dataclasses import replace

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.limits import PRESETS
from dynamo.messages.strong import STRONG_PUT, StrongPut, StrongResponse
from dynamo.model.hlc import HybridClock
from dynamo.model.types import NodeId, TableId
from dynamo.records.record import operation_id
from dynamo.strong.register import ANY_VERSION
from dynamo.testing.workloads.calls import Calls
from simulator.simulated_regions import ALARM, CART, STOCK, THREE_REGIONS, RegionSimulation

ORDERS = TableConfig(
    "orders", TableId(7), conflict_rule="strong", regions=(("us", 2), ("ap", 1), ("eu", 2))
)
"""Its home is not the oldest region."""


class DistantRegions(RegionSimulation):
    def __init__(self, round_trip_ms: float = 80.0, preset: str = "lan", **timing: int) -> None:
        shape = THREE_REGIONS._replace(
            tables=(CART, STOCK, ALARM, ORDERS), timing=replace(PRESETS[preset], **timing)
        )
        super().__init__(0, shape)
        self.cluster.network.wan_ms = round_trip_ms / 2
        self._callers = {region: Calls(self.cluster, f"c-{region}") for region in shape.regions}
        self._clock = HybridClock(shape.timing.skew_ms_max)

    async def put_through(self, node: str, key: bytes, value: bytes) -> bool:
        """Return whether `send_put` succeeds."""
        return isinstance(await self.send_put(node, key, value), StrongResponse)

    async def send_put(self, node: str, key: bytes, value: bytes) -> object:
        """Write to `stock` once through a given node, as gRPC does, and return the response."""
        calls = self._callers[self.cluster.network.regions[node]]
        stamp = self._clock.next(self.cluster.machines[NodeId(node)].clock.wall_ms())
        id = calls.next_id()
        item, operation = (STOCK.id, key, b""), operation_id(stamp, ord(node[0]), id)
        put = StrongPut(STRONG_PUT, id, 1000, 0, *item, ANY_VERSION, value, operation)
        response = asyncio.get_running_loop().create_future()
        calls.call(NodeId(node), put, response.set_result, 1100)
        return await response

    def get_state(self, node: str) -> CoordinatorState:
        return self.cluster.machines[NodeId(node)].process.kernel.state

    def count(self, metric: str, region: str = "") -> int:
        """Return the sum of a counter over the nodes of a region, or over all."""
        nodes = [name for name in self.cluster.machines if name.startswith(region)]
        return sum(getattr(self.get_state(node).metrics, metric) for node in nodes)

    async def measure_ms(self, operation: Awaitable) -> float:
        began_ms = self.world.now
        await operation
        return self.world.now - began_ms
