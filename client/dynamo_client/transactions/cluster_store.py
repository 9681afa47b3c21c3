"""The transaction engine's `Store` on a client connection."""

import asyncio
import os
from collections.abc import Awaitable, Sequence
from datetime import timedelta
from math import inf
from random import Random
from typing import Any, Protocol

from dynamo.config import TableConfig
from dynamo.errors import DynamoError
from dynamo.messages.query import QueryResponse
from dynamo.model.ranges import KeyRange
from dynamo.model.rewinds import Rewinds
from dynamo.model.types import TableId
from dynamo.operations.change_timeout import choose_step_ms
from dynamo.operations.strong_pages import resolve_with_expiries
from dynamo.ring.ring import Ring
from dynamo.transactions.storage.port import (
    ABSENT,
    Slot,
    Stored,
    Swap,
    Swapped,
)
from dynamo.transactions.storage.retrying import TABLE_CHANGE_TIMEOUT_MS, RetryingStore
from dynamo.util.tuples import new_tuple
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.statuses import fetch_statuses
from dynamo_client._cluster.table_lookup import MAJORITY_PAUSE_S, TableLookup
from dynamo_client._requests import admin
from dynamo_client._requests.batch.operations import BatchOperations, Write
from dynamo_client._requests.batch.strong_puts import RegisterWrite
from dynamo_client._requests.contention.contender import Contender
from dynamo_client._requests.handles import TableHandle, TimeLimit
from dynamo_client.codecs import RAW
from dynamo_client.strong import Conflict, StrongTable
from dynamo_client.table import Table

MAJORITY_WAIT_MS = 1250.0
"""How long the lookup of an unknown table waits for a majority: a quarter of the default timeout.
Raising it delays the error in an outage; lowering it lets a brief outage fail a call."""


class ClusterAdmin(Protocol):
    """The part of `Database` that `ClusterStore` uses."""

    async def status(self, *, timeout_ms: float | None = None) -> dict[str, Any]: ...

    async def create_table(
        self, /, name: str, *, timeout_ms: float = ..., **fields: Any
    ) -> None: ...

    async def outcome(self, operation_id: str, *, timeout_ms: float | None = None) -> str: ...


class ClusterStore(RetryingStore):
    def __init__(
        self, db: ClusterAdmin, router: Router, operations: BatchOperations, lookup: TableLookup
    ) -> None:
        self._db, self._router, self._operations, self._lookup = db, router, operations, lookup
        self.random = Random(os.urandom(32))
        self.register_bytes = router.view.limits.value_bytes_max
        self.deletions_kept_ms = router.view.limits.retry_window_ms
        self.sort_key_bytes = router.view.limits.sort_key_bytes_max
        self._refreshing = asyncio.Lock()
        self._refreshes_started = self._refreshes_done = 0
        self._had_majority = False
        self._last_opened: tuple[int, StrongTable] | None = None

    @property
    def partitions(self) -> int:
        return self._router.view.ring.partitions

    @property
    def rewinds(self) -> Rewinds:
        return self._router.view.rewinds

    def now_ms(self) -> float:
        return self._router.calls.now_ms()

    def extend_deadline(self, deadline_ms: float) -> float:
        return self._operations.extend_deadline(deadline_ms)

    def wall_ms(self) -> int:
        return self._router.clock.wall_ms(self.now_ms())

    def renew(self) -> ClusterStore:
        return ClusterStore(self._db, self._router, self._operations, self._lookup)

    def list_restoring(self) -> list[str]:
        view = self._router.view
        return [table.name for id, table in view.tables.items() if id in view.restoring]

    async def find_table(
        self, name: str, *, refresh: bool = False, deadline_ms: float = inf
    ) -> int | None:
        if refresh or name not in self._router.view.by_name:
            deadline_ms = min(deadline_ms, self.now_ms() + choose_step_ms(MAJORITY_WAIT_MS))
            while not await self._look_up(name):
                if self.now_ms() >= deadline_ms:
                    problem = f"too few nodes replied to tell whether the table {name} exists"
                    raise self._router.explain_no_node(f"{problem}; retry").error()
                await asyncio.sleep(MAJORITY_PAUSE_S)
        return self._find_current_id(name)

    async def _look_up(self, name: str) -> bool:
        """Refresh the view; return whether it tells for certain if the table exists.

        A minority may be partitioned, or have lost its disks, and know of no such table.
        """
        self._router.calls.require_usable()
        if await self._refresh_view() or name in self._router.view.by_name:
            return True
        return await self._lookup.refresh_through_relays() or name in self._router.view.by_name

    def list_tables(self) -> Sequence[TableConfig]:
        view = self._router.view
        return list(view.tables.values()) if view.ring.regions else ()

    async def is_cluster_restoring(self) -> bool:
        if not self._router.view.restoring:
            return False
        return any(node.state == "restoring" for node in (await fetch_statuses(self._db)).values())

    async def read_direct(
        self, slots: Sequence[Slot], deadline_ms: float, *, allow_stale: bool = False
    ) -> list[Stored | None]:
        self._require_usable()
        if not slots:
            return []
        id, keys = TableId(slots[0].table), [slot[1:] for slot in slots]
        return [
            new_tuple(Stored, (each[0], 0 if each[0] is None else each[1]))
            if type(each) is tuple
            else None
            for each in await self._operations.read_registers(id, keys, deadline_ms, allow_stale)
        ]

    def contend(self, slot: Slot) -> Contender | None:
        if (table := self._router.view.tables.get(TableId(slot.table))) is None:
            return None
        return Contender(self._operations.contention, (table.name, slot.key, slot.sort_key))

    async def get_row(self, slot: Slot, deadline_ms: float) -> bytes | None:
        handle, limit = _open_rows(slot.table), TimeLimit(0.0, deadline_ms)
        found = await self._retry(
            lambda: self._operations.get(handle, slot.key, slot.sort_key, None, limit), deadline_ms
        )
        return found.value if found.found else None

    async def put_rows(
        self, rows: Sequence[tuple[Slot, bytes]], deadline_ms: float, ttl_ms: int = 0
    ) -> None:
        ttl = timedelta(milliseconds=ttl_ms) if ttl_ms else None

        async def put_batch() -> None:
            table = self._open_table(rows[0][0].table, deadline_ms)
            writes = [Write(slot.key, payload, None, slot.sort_key, ttl) for slot, payload in rows]
            for result in await table.batch_put(writes):
                if isinstance(result, DynamoError):
                    raise result

        if len(rows) == 1:
            await self._write_row(*rows[0], deadline_ms, ttl)
        elif rows:
            await self._retry(put_batch, deadline_ms)

    async def delete_row(self, slot: Slot, deadline_ms: float) -> None:
        table = self._open_table(slot.table, deadline_ms)
        await self._retry(lambda: table.delete(slot.key, sort_key=slot.sort_key), deadline_ms)

    def _require_usable(self) -> None:
        self._router.calls.require_usable()

    def _get_ring(self) -> Ring:
        return self._router.view.ring

    def _find_id(self, name: str) -> int | None:
        table = self._router.view.by_name.get(name)
        return None if table is None else table.id

    def _get_table(self, id: int) -> TableConfig:
        return self._router.view.table_by_id(TableId(id))

    async def _create_table(self, name: str, options: dict[str, object]) -> None:
        timeout_ms = choose_step_ms(TABLE_CHANGE_TIMEOUT_MS)
        await self._db.create_table(name, timeout_ms=timeout_ms, **options)

    async def _alter_table(self, name: str, options: dict[str, object]) -> None:
        timeout_ms = choose_step_ms(TABLE_CHANGE_TIMEOUT_MS)
        await admin.change_table(self._router, "alter", name, options, timeout_ms)

    async def _drop_table(self, name: str, id: int) -> None:
        timeout_ms = choose_step_ms(TABLE_CHANGE_TIMEOUT_MS)
        await admin.change_table(self._router, "drop", name, {"id": id}, timeout_ms)

    def _read_once(
        self, slot: Slot, deadline_ms: float, count_deletes: bool
    ) -> Awaitable[tuple[Any, ...]]:
        operations = self._operations
        place = operations.place(TableId(slot.table), slot.key, slot.sort_key)
        return operations.get_register(place, deadline_ms, count_deletes)

    async def _swap_once(
        self, slot: Slot, payload: bytes | None, version: int, deadline_ms: float
    ) -> tuple[bool, Stored]:
        place = self._operations.place(TableId(slot.table), *slot[1:])
        try:
            written = await self._open_registers(slot.table)._write(
                place, deadline_ms, payload, version
            )
        except Conflict as conflict:
            return False, Stored(conflict.item.get(), conflict.item.version)
        return True, ABSENT if payload is None else new_tuple(Stored, (payload, written.version))

    async def _swap_all_once(self, swaps: Sequence[Swap], deadline_ms: float) -> list[Swapped]:
        operations, id, writes = self._operations, TableId(swaps[0].slot.table), []
        for (_, key, sort_key), payload, version in swaps:
            place = operations.place(id, key, sort_key)
            writes.append(new_tuple(RegisterWrite, (place, version, payload, 0)))
        versions = await self._open_registers(id)._put_all(writes, [None] * len(swaps), deadline_ms)
        results: list[Swapped] = []
        for (_, payload, _), written in zip(swaps, versions, strict=True):
            if isinstance(written, int):
                stored = ABSENT if payload is None else new_tuple(Stored, (payload, written))
                results.append((True, stored))
            elif isinstance(written, Conflict):
                results.append((False, Stored(written.item.get(), written.item.version)))
            else:
                results.append(written)
        return results

    async def _look_up_outcome(self, operation_id: str, timeout_ms: float) -> str:
        return await self._db.outcome(operation_id, timeout_ms=timeout_ms)

    async def _read_span(
        self, table: TableConfig, span: KeyRange, limit: int, deadline_ms: float
    ) -> QueryResponse:
        if not table.is_strong:
            time_limit = TimeLimit(0.0, deadline_ms)
            return await self._operations.page(_open_rows(table.id), span, limit, None, time_limit)
        page = await self._operations.keys(table.id, span, limit, deadline_ms)
        read = self._open_registers(table.id)._read_by_item_key
        return await resolve_with_expiries(page, limit, lambda key: read(key, deadline_ms))

    async def _refresh_view(self) -> bool:
        """Share a refresh that starts after this call; return whether a majority replied."""
        started = self._refreshes_started
        async with self._refreshing:
            if self._refreshes_done <= started:
                self._refreshes_started += 1
                self._had_majority = await self._lookup.refresh()
                self._refreshes_done = self._refreshes_started
            return self._had_majority

    async def _write_row(
        self, slot: Slot, payload: bytes, deadline_ms: float, ttl: timedelta | None
    ) -> None:
        handle, limit = _open_rows(slot.table)._replace(ttl=ttl), TimeLimit(0.0, deadline_ms)
        await self._retry(
            lambda: self._operations.put(handle, *slot[1:], payload, None, None, limit), deadline_ms
        )

    def _open_registers(self, id: int) -> StrongTable:
        if self._last_opened is None or self._last_opened[0] != id:
            self._last_opened = id, StrongTable(self._operations, TableId(id), "", RAW, 1.0)
        return self._last_opened[1]

    def _open_table(self, id: int, deadline_ms: float) -> Table:
        timeout_ms = max(deadline_ms - self.now_ms(), 1.0)
        return Table(self._operations, TableId(id), "", RAW, timeout_ms, True)


def _open_rows(id: int) -> TableHandle:
    return TableHandle(TableId(id), RAW, strict=True)
