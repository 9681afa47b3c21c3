"""`LocalReplicas` on a node's kernel, in the daemon and in the simulator."""

import asyncio
from collections.abc import Callable, Collection, Hashable

from dynamo.due.index import DueIndex
from dynamo.errors import CorruptData
from dynamo.kernel.kernel import Kernel
from dynamo.model.keys import (
    REGISTERS,
    item_of_register,
    parse_item_key,
    register_key,
    table_bounds,
)
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.pacing import Governor
from dynamo.ports import PREFETCH_RETRY_MS
from dynamo.replica.change_reader import CHANGES_AT_ONCE, FOREIGN_POSITION
from dynamo.strong.stored import read_register
from dynamo.transactions.storage.layout import name_items
from dynamo.transactions.storage.port import Slot
from dynamo.transactions.upkeep.replicas import Changes, LocalReplicas

ROWS_AT_ONCE = 16
"""Registers per local read. Raising it speeds up scans but lengthens event loop pauses."""
_TABLE_BYTES = slice(len(REGISTERS[0]) + 2, len(REGISTERS[0]) + 6)
"""Where a register's key has its table, after the partition."""


class KernelReplicas(LocalReplicas):
    def __init__(self, get_kernel: Callable[[], Kernel]) -> None:
        self._get_kernel = get_kernel
        self.position = FOREIGN_POSITION

    @property
    def due_index(self) -> DueIndex:
        return self._get_kernel().state.store.due_index

    @property
    def partitions(self) -> int:
        return self._get_kernel().state.ring.partitions

    @property
    def members(self) -> int:
        return len(self._get_kernel().state.ring.members)

    @property
    def placement(self) -> Hashable:
        kernel = self._get_kernel()
        return kernel.state.ring.epoch, bool(kernel.missing_partitions())

    @property
    def schema(self) -> Hashable:
        kernel = self._get_kernel()
        return kernel.state.epoch, kernel.components.fence.is_active()

    def is_restoring(self, name: str) -> bool:
        return self._get_kernel().components.fence.closes_name(name_items(name))

    def find_table(self, name: str) -> int | None:
        kernel = self._get_kernel()
        table = kernel.state.config.table(name)
        return None if table is None or kernel.components.fence.closes_table(table.id) else table.id

    def find_partition(self, slot: Slot) -> int:
        return self._place(slot)[0]

    def find_rank(self, table: int, partition: int) -> int | None:
        state = self._get_kernel().state
        config = state.tables.get(TableId(table))
        owners = () if config is None else state.owners(PartitionId(partition), config)
        if state.me not in owners:
            return None
        if config is not None and len(config.regions) > 1:
            order = {name: at for at, (name, _) in enumerate(config.regions)}  # home first
            regions = state.ring.regions
            ranks = {node: order.get(at.name, len(order)) for at in regions for node in at.members}
            owners = tuple(sorted(owners, key=lambda node: ranks.get(node, len(order))))
        before, peers = owners[: owners.index(state.me)], state.peers
        return sum(node in peers.up and node not in peers.silent for node in before)

    def read_changes(self, tables: Collection[int]) -> Changes | None:
        page = self._get_kernel().state.store.changed(self.position, CHANGES_AT_ONCE)
        self.position, (after, until) = page.upto, REGISTERS
        if not page.reaches:
            return None
        # Most tables need no upkeep, so their keys are not parsed.
        table_of = {key: key[_TABLE_BYTES] for key in page.keys if after < key < until}
        ids = {packed: int.from_bytes(packed, "big") for packed in set(table_of.values())}
        slots = [_parse_slot(key) for key, packed in table_of.items() if ids[packed] in tables]
        return Changes(slots, set(ids.values()), page.left > 0)

    async def read(self, slot: Slot) -> bytes | None:
        store, key = self._get_kernel().state.store, register_key(self._place(slot)[1])
        while not store.prefetcher.load_keys((key,)):
            await asyncio.sleep(PREFETCH_RETRY_MS / 1000)
        try:
            return _extract_payload(store.get(key))
        except CorruptData:
            return None

    async def read_rows(
        self, table: int, partition: int, after: Slot | None
    ) -> list[tuple[Slot, bytes | None]]:
        first, until = table_bounds(PartitionId(partition), TableId(table))
        start = first if after is None else self._place(after)[1]
        rows = await self._read_rows(register_key(start), register_key(until), ROWS_AT_ONCE)
        return [(_parse_slot(key), _extract_payload(record)) for key, record in rows]

    async def is_empty(self, table: int, partition: int) -> bool:
        after, until = table_bounds(PartitionId(partition), TableId(table))
        config = self._get_kernel().state.tables.get(TableId(table))
        if config is not None and config.is_strong:
            after, until = register_key(after), register_key(until)
        return not await self._read_rows(after, until, 1)

    @property
    def governor(self) -> Governor:
        return self._get_kernel().components.governor

    def _place(self, slot: Slot) -> tuple[PartitionId, ItemKey]:
        return self._get_kernel().state.place(TableId(slot.table), slot.key, slot.sort_key)

    async def _read_rows(
        self, after: ItemKey, until: ItemKey, limit: int
    ) -> list[tuple[ItemKey, bytes]]:
        store = self._get_kernel().state.store
        while not store.prefetcher.load_range(after, until, limit):
            await asyncio.sleep(PREFETCH_RETRY_MS / 1000)
        return store.scan(after, until, limit)


def _parse_slot(key: ItemKey) -> Slot:
    return Slot(*parse_item_key(item_of_register(key))[1:])


def _extract_payload(record: bytes | None) -> bytes | None:
    """A corrupt register counts as absent: its other owners do its upkeep."""
    try:
        return None if record is None else read_register(record).payload
    except CorruptData:
        return None
