"""Nodes that run their upkeep on a `MemoryCluster`, in virtual time."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from zlib import crc32

from fakes.memory_registers import MemoryCluster, MemoryStore

from dynamo.due.index import DueIndex
from dynamo.pacing import Governor
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage.port import ABSENT, Slot
from dynamo.transactions.upkeep.node_upkeep import NodeUpkeep
from dynamo.transactions.upkeep.replicas import Changes, LocalReplicas


class MemoryNode(LocalReplicas):
    """One of the three owners of some partitions. Its replicas are always current."""

    placement, due_index = 0, None

    def __init__(self, nodes: MemoryNodes, number: int) -> None:
        self._nodes, self._cluster, self._number = nodes, nodes.cluster, number
        self.pages: dict[str, bytes] = {}
        self.put_meta, self.get_meta = self.pages.__setitem__, self.pages.get
        self.store, self.due_index = MemoryStore(nodes.cluster, 0.0), DueIndex(self)
        self.start()

    def start(self) -> None:
        """Start with nothing but what a checkpoint saves."""
        saved, self.due_index = self.due_index.snapshot(1)(), DueIndex(self)
        self.due_index.restore(saved, 1)
        self.position = -1
        self.engine = Engine(self.store)
        self.upkeep = NodeUpkeep(self.engine, self)
        self.rows_scanned, self.is_up = 0, True
        self.task = asyncio.create_task(self.upkeep.run())

    partitions = property(lambda self: self._nodes.partitions)
    members = property(lambda self: len(self._nodes.all))
    schema = property(lambda self: (self._cluster.last_id, frozenset(self._nodes.restoring)))

    async def stop(self) -> None:
        """Stop the upkeep. The other nodes still consider this one reachable."""
        self.task.cancel()
        await asyncio.wait([self.task])
        await self.engine.background.cancel()
        assert self.task.cancelled(), self.task.exception()

    def is_restoring(self, name):
        return name in self._nodes.restoring

    def find_table(self, name):
        return None if self.is_restoring(name.partition(".")[2]) else self._cluster.ids.get(name)

    def find_partition(self, slot):
        return crc32(slot.key) % self.partitions

    def find_rank(self, table, partition):
        nodes = self._nodes.all
        place = (self._number - partition) % len(nodes)
        before = (nodes[(partition + at) % len(nodes)].is_up for at in range(place))
        return sum(before) if place < 3 else None

    def read_changes(self, tables):
        position, self.position = self.position, len(self._cluster.swapped)
        if position < 0:
            return None
        slots = dict.fromkeys(self._cluster.swapped[position:])
        own = [s for s in slots if self.find_rank(0, self.find_partition(s)) is not None]
        return Changes([s for s in own if s.table in tables], {s.table for s in own}, False)

    async def read(self, slot):
        return self._cluster.tables.get(slot.table, {}).get(slot, ABSENT).payload

    async def read_rows(self, table, partition, after):
        slots = sorted(s for s in self._list(table, partition) if after is None or s > after)[:64]
        self.rows_scanned += len(slots)
        return [(slot, await self.read(slot)) for slot in slots]

    async def is_empty(self, table, partition):
        return not self._list(table, partition)

    @property
    def governor(self):
        return self._nodes.governor

    def _list(self, table: int, partition: int) -> list[Slot]:
        slots = self._cluster.tables.get(table, ())
        return [slot for slot in slots if self.find_partition(slot) == partition]


class MemoryNodes:
    def __init__(self, cluster: MemoryCluster, count: int, partitions: int) -> None:
        self.cluster, self.partitions = cluster, partitions
        self.restoring: set[str] = set()
        self.governor = Governor()
        self.all = [MemoryNode(self, number) for number in range(count)]

    def set_share(self, share: float | None) -> None:
        """None stands for no clients."""
        self.governor.has_clients, self.governor.share = share is not None, share or 1.0

    def take_requests(self) -> Counter[str]:
        """Return the nodes' requests since the last call."""
        total = sum((node.store.requests for node in self.all), Counter())
        for node in self.all:
            node.store.requests.clear()
        return total


@asynccontextmanager
async def run_nodes(
    cluster: MemoryCluster, count: int = 3, partitions: int = 12
) -> AsyncIterator[MemoryNodes]:
    nodes = MemoryNodes(cluster, count, partitions)
    try:
        yield nodes
    finally:
        for node in nodes.all:
            await node.stop()
