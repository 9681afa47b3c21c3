"""A regional simulation in which tests choose each write's coordinator and check the watermarks."""

import asyncio
from collections import Counter
from dataclasses import replace
from typing import Any

from dynamo.config import TableConfig
from dynamo.kernel.kernel import Kernel
from dynamo.messages.kv import PUT, PUT_RESPONSE, Put
from dynamo.model.hlc import HybridClock
from dynamo.model.keys import partition_of_key
from dynamo.model.types import NodeId, OperationId, TableId
from dynamo.records.record import operation_id
from dynamo.testing.checkers.watermarks import WatermarkChecker
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.calls import Calls
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

BOTH = (("eu", 3), ("us", 3))
CART = TableConfig("cart", TableId(1), regions=BOTH)
DOCUMENT = TableConfig("document", TableId(3), conflict_rule="crdt", regions=BOTH)
TWO_REGIONS = THREE_REGIONS._replace(
    nodes=6,
    regions=("eu", "us"),
    partitions=32,
    tables=(CART, DOCUMENT),
    timing=replace(THREE_REGIONS.timing, exchange_interval_ms=600_000),
    limit_ms=40_000.0,
)
"""Anti-entropy runs only when a link opens or a catch-up asks for it."""
WITH_FALLBACKS = TWO_REGIONS._replace(nodes=10, partitions=64)


class ShippingSimulation(RegionSimulation):
    def __init__(self, seed: int = 0, shape: ScenarioConfig = TWO_REGIONS) -> None:
        super().__init__(seed, shape)
        self.counts: Counter[str] = Counter()
        self.checker = WatermarkChecker(self.cluster, self.counts)
        self.checker.begin()
        self.clock, self._stamps = WallClock(self.world), HybridClock(500)
        self._calls = {region: Calls(self.cluster, f"raw-{region}") for region in shape.regions}
        self.cluster.network.regions |= {f"raw-{region}": region for region in shape.regions}

    def check_reported_outcome(self, state: Any, request: Any, applied: bool) -> None:
        if applied:
            self.checker.note_acknowledged(state, request)

    def get_kernel(self, node: str) -> Kernel:
        return self.cluster.machines[node].process.kernel

    def get_status(self, node: str, other: str) -> dict[str, Any]:
        return self.get_kernel(node).status()["regions"][other]

    def get_watermark_ms(self, node: str, source: str) -> int:
        return self.get_kernel(node).state.watermarks.by_region[source]

    def get_record(self, node: str, table: TableConfig, key: bytes) -> bytes | None:
        return self.cluster.machines[node].disk.durable.get(self.cluster.item(table.id, key))

    def list_owners_in(self, region: str, table: TableConfig, key: bytes) -> list[NodeId]:
        partition = partition_of_key(self.cluster.item(table.id, key))
        placement = self.cluster.table(table.id).placement
        owners = self.cluster.topology.ring.preference_list(partition, placement)
        return [node for node in owners if node.startswith(region)]

    def count_wan_bytes(self, region: str, other: str) -> int:
        """Return all traffic so far between the nodes of two regions, in both directions."""
        route, machines = self.cluster.network.route, self.regions.list_machines
        pairs = [(one.name, two.name) for one in machines(region) for two in machines(other)]
        return sum(route(one, two).bytes + route(two, one).bytes for one, two in pairs)

    def new_operation(self) -> OperationId:
        return operation_id(self._stamps.next(self.clock.wall_ms()), 1, 1)

    async def send_put(
        self,
        node: str,
        table: TableConfig,
        key: bytes,
        payload: bytes,
        operation: bytes = b"",
        w: int = 0,
    ) -> Any:
        """Send one attempt to a node from its own region, and return the response."""
        calls = self._calls[self.cluster.network.regions[node]]
        calls.announce_epoch(self.cluster.topology.epoch)
        operation = operation or self.new_operation()
        put = Put(PUT, calls.next_id(), 1000, 0, table.id, key, b"", None, payload, operation, w)
        response = asyncio.get_running_loop().create_future()
        calls.call(node, put, response.set_result, 2000.0)
        return await asyncio.shield(response)  # it may arrive while a failed run is cancelled

    async def put(self, node: str, table: TableConfig, key: bytes, *rest: bytes) -> None:
        response = await self.send_put(node, table, key, *rest)
        assert response[0] == PUT_RESPONSE, response

    async def wait_for_watermark(self, source: str = "eu", node: str = "us1") -> None:
        """Wait until a node's watermark has passed the present, and the checker has seen that."""
        now_ms = self.clock.wall_ms()
        await self.until(lambda: self.get_watermark_ms(node, source) > now_ms)
        self.checker.check()

    async def settle(self) -> None:
        """Wait for the anti-entropy passes that follow the opening of links."""
        await self.passing(2500)
