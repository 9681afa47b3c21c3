"""Checks that watermarks are true bounds (design/regions.md#watermarks-and-lag).

Whenever a node has the watermark T from a region, every write acknowledged there before T, to a
local table that the node's region serves, must be on W disks of the node's region. A disk that was
lost after storing the write counts, as it does for an acknowledgement.

A write's time is the highest that any clock of its region had shown when it was acknowledged. It
is excused if no disk has it any more: it was lost, or its tombstone collected before a table move.
A write with a smaller W than its table's is checked against the bound, whose age is the lag.
"""

from collections import Counter
from typing import NamedTuple

from dynamo.coordination.state import CoordinatorState
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, OperationId
from dynamo.ring.ring import Region
from dynamo.testing.checkers.guarantees import covers_operation
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Disk, Violation

POLL_MS = 10.0


class _Write(NamedTuple):
    key: ItemKey
    operation: OperationId
    acknowledged_ms: int
    w: int
    coordinator: str


class WatermarkChecker:
    """Polls every node's watermarks from `begin` on. It raises Violation from the world's loop."""

    def __init__(self, cluster: Cluster, counts: Counter[str]) -> None:
        """`counts` gets the number of checked writes, as "watermark checks"."""
        self._cluster, self._counts = cluster, counts
        self._clocks_ms: dict[str, int] = {}
        """By region: the highest time that one of its clocks has shown."""
        self._unchecked: dict[tuple[str, str, bool], list[_Write]] = {}
        """By source, destination, and whether only the bound covers them."""
        self._claims_ms: dict[tuple[str, str, bool], int] = {}

    def begin(self) -> None:
        """Start polling."""
        self.check()
        self._cluster.world.at(POLL_MS, self.begin)

    def note_acknowledged(self, state: CoordinatorState, request: Put | OutcomeRequest) -> None:
        """Record a write that a node reports as applied."""
        table, region = state.tables[request.table], state.region
        _, key = state.place(request.table, request.key, request.sort_key)
        if region is None or table.is_global or state.crosses_regions(table.id):
            return  # it may have been forwarded: its coordinator has reported it too
        self._read_clocks()
        w = min(table.w, table.w_least)
        write = _Write(key, request.operation, self._clocks_ms[region.name], w, state.me)
        is_weak = isinstance(request, Put) and 0 < request.w < w
        for other in self._clocks_ms.keys() - {region.name}:
            self._unchecked.setdefault((region.name, other, is_weak), []).append(write)

    def check(self) -> None:
        """Check the writes that a watermark has passed since the last call."""
        self._read_clocks()
        for name, machine in self._cluster.machines.items():
            kernel = None if machine.process is None else machine.process.kernel
            if kernel is None or (region := kernel.state.region) is None:
                continue
            shipping = kernel.components.shipping
            claims = [(*each, False) for each in kernel.state.watermarks.by_region.items()]
            claims += (
                [(*each, True) for each in shipping.bounds.by_region.items()] if shipping else []
            )
            for source, watermark_ms, is_bound in claims:
                pair = source, region.name, is_bound
                if watermark_ms > self._claims_ms.get(pair, 0):
                    self._claims_ms[pair] = watermark_ms
                    self._unchecked[pair] = [
                        write
                        for write in self._unchecked.get(pair, ())
                        if write.acknowledged_ms >= watermark_ms
                        or not self._check_write(write, source, region, name)
                    ]

    def _check_write(self, write: _Write, source: str, region: Region, claimant: str) -> bool:
        """Check a write and return True, or return False if the region does not serve it yet."""
        tables = self._cluster.topology.schema.effective_tables()
        table = next((each for each in tables if each.id == table_of_key(write.key)), None)
        if not isinstance(table, RegionalTable):
            return True
        if region.slot not in table.serving_slots:
            return False
        self._counts["watermark checks"] += 1
        holders = sum(
            _covers(disk.records_since(write.key, 0.0), write)
            for disk in self._list_disks(region.name)
        )
        needed = min(write.w, table.w)
        if holders < needed and not self._is_gone(write):
            raise Violation(
                f"{claimant}'s watermark from {source} has passed a write of {write.key!r} by "
                f"{write.coordinator}, which {holders} disks of {region.name} hold, not {needed}"
            )
        return True

    def _is_gone(self, write: _Write) -> bool:
        machines = self._cluster.machines
        kept = (machine.disk.kept(write.key, tuple(machines)) for machine in machines.values())
        return not any(_covers(records, write) for records in kept)

    def _list_disks(self, region: str) -> list[Disk]:
        located, machines = self._cluster.network.regions, self._cluster.machines
        return [machine.disk for name, machine in machines.items() if located.get(name) == region]

    def _read_clocks(self) -> None:
        for name, machine in self._cluster.machines.items():
            if region := self._cluster.network.regions.get(name):
                wall_ms = machine.clock.wall_ms()
                self._clocks_ms[region] = max(self._clocks_ms.get(region, 0), wall_ms)


def _covers(records: list[bytes], write: _Write) -> bool:
    return any(covers_operation(record, write.operation) for record in records)
