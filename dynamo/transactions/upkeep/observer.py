"""Shows a node's registers to its jobs: each one that is written, and after a gap all of them.

Invariant: a register of a table with an expiry or a log is shown after its last local vote. A copy
from anti-entropy is not shown; the majority that voted for the value has seen it. Expiry runs
its own scans, which outlast a restart.
"""

import asyncio
from collections.abc import AsyncIterator

from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import decode_envelope
from dynamo.transactions.storage.port import Slot, Store
from dynamo.transactions.upkeep.directory import Directory
from dynamo.transactions.upkeep.due_items import POLL_S, AbandonedChanges
from dynamo.transactions.upkeep.expiries import Expiries
from dynamo.transactions.upkeep.failures import FailureLog
from dynamo.transactions.upkeep.pacing import LOCAL_SCAN, TURN_ITEMS, Pacer, TurnLimit
from dynamo.transactions.upkeep.replicas import Changes, LocalReplicas


class ReplicaObserver:
    def __init__(
        self,
        store: Store,
        replicas: LocalReplicas,
        directory: Directory,
        expiries: Expiries,
        changes: AbandonedChanges,
        failures: FailureLog,
    ) -> None:
        self._store, self._replicas, self._directory = store, replicas, directory
        self._expiries, self._changes, self._failures = expiries, changes, failures
        self._turns = TurnLimit(store)
        self._pacer = Pacer(store, LOCAL_SCAN, replicas.governor)
        self._placement = replicas.placement
        self._logged: set[int] = set()
        self._observed: set[int] = set()
        self._scans: dict[int, AsyncIterator[None]] = {}
        self.written: set[int] = set()
        """The tables that were written here since the caller last cleared this."""

    def measure_lag_s(self) -> float:
        """Return for how long writes have been waiting to be shown, if any table needs that."""
        return self._turns.busy_ms // 1000 if self._observed else 0

    def follow_directory(self) -> None:
        """Scan the tables that are new here, or have got an expiry or their first log."""
        tables, before = self._directory.tables.items(), self._logged
        self._logged = {id for id, each in tables if self._changes.applies_to(each.definition)}
        self._observed = self._logged | {id for id, each in tables if each.definition.expiry}
        self._scan_for_changes(self._logged - before)
        self._expiries.follow_directory()

    async def follow_writes(self) -> None:
        while True:
            catalog, placement = self._replicas.find_table(layout.CATALOG), self._replicas.placement
            changes = self._replicas.read_changes({catalog or 0, *self._observed})
            if changes is None or placement != self._placement:
                self._placement = placement
                self._scan_for_changes(self._logged)
            if changes is None and catalog:
                self._scan_for_changes({catalog})
            slots, tables, has_more = changes or Changes([], set(), False)
            self.written |= tables
            for slot in slots:
                if slot.table == catalog:
                    self._directory.record_write(slot)
                elif slot.table in self._observed:
                    await self._show(slot, await self._replicas.read(slot), is_write=True)
                    await self._turns.count()
            self._expiries.index.record_position(has_gap=changes is None)
            await (self._turns.count(TURN_ITEMS) if has_more else self._turns.idle(POLL_S))

    async def run_scans(self) -> None:
        """Advance all scans in turn, so that a large table delays no other."""
        while True:
            for id, scan in [*self._scans.items()]:
                started_ms = self._store.now_ms()
                try:
                    for _ in range(self._pacer.width):
                        await anext(scan)
                except StopAsyncIteration:
                    if self._scans[id] is scan:
                        del self._scans[id]
                await self._pacer.rest(started_ms)
            if self._scans:
                continue
            await asyncio.sleep(POLL_S)
            if self._changes.reopen():
                self._scan_for_changes(self._logged)

    def _scan_for_changes(self, tables: set[int]) -> None:
        self._scans |= {id: self._scan(id) for id in sorted(tables)}

    async def _scan(self, id: int) -> AsyncIterator[None]:
        """Yield after each local read."""
        is_catalog = id == self._replicas.find_table(layout.CATALOG)
        for partition in range(self._replicas.partitions):
            if not is_catalog and id not in self._directory.tables:
                return
            if self._replicas.find_rank(id, partition) is not None:
                slot = None
                while rows := await self._replicas.read_rows(id, partition, slot):
                    for slot, payload in rows:
                        if is_catalog:
                            with self._failures.catch("the catalog"):
                                self._directory.check_entry(slot, payload)
                        else:
                            await self._show(slot, payload, is_write=False)
                        yield
                yield

    async def _show(self, slot: Slot, payload: bytes | None, *, is_write: bool) -> None:
        table = self._directory.tables.get(slot.table)
        if table is not None and payload is not None:
            with self._failures.catch(table.name):
                envelope = decode_envelope(payload)
                self._changes.schedule(table, slot, envelope)
                if is_write:
                    await self._expiries.schedule(table, slot, envelope)
