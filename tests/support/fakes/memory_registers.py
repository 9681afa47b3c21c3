"""A `Store` for transactional tables without nodes, for tests in virtual time.

Each request takes effect at a random moment of its duration. A client's `faults` is the chance that
a request stalls, fails, loses its response, or is applied long after it was reported as unknown.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from functools import wraps
from math import inf
from random import Random
from typing import Any
from zlib import crc32

from timing.virtual_loop import passing, run_virtually

from dynamo.errors import Code, Failure, UnknownTable, ValueTooLarge
from dynamo.transactions.storage.port import (
    ABSENT,
    Page,
    Segment,
    Slot,
    SortRange,
    Store,
    Stored,
)
from dynamo_client import LogInfo, LogRecord, OutcomeUnknown, Transactions

EPOCH_MS = 1_800_000_000_000
STALL_S = 4.0
_FAILED = Failure(Code.QUORUM_NOT_REACHED, "injected")


class MemoryCluster:
    """The data that all clients share."""

    def __init__(self, seed: int = 0) -> None:
        self.random = Random(seed)
        self.ids: dict[str, int] = {}
        self.tables: dict[int, dict[Slot, Stored]] = {}
        self.expiries_ms: dict[Slot, int] = {}
        self.last_id = 0
        self.swapped: list[Slot] = []
        self.stores: dict[Transactions, MemoryStore] = {}

    def connect(self, faults: float = 0.0) -> Transactions:
        store = MemoryStore(self, faults)
        client = Transactions(store)
        self.stores[client] = store
        return client

    async def crash(self, client: Transactions) -> None:
        """Stop a client's background work. Its later requests have no effect."""
        self.stores[client].refuses = lambda *_: True
        await client._engines.renew_local().engine.background.cancel()

    def list_live(self, name: str) -> dict[Slot, Stored]:
        """Return the content of one of the store's tables."""
        table = self.tables[self.ids[name]]
        return {slot: stored for slot, stored in table.items() if stored.payload is not None}


class MemoryStore(Store):
    register_bytes, deletions_kept_ms = 1 << 20, 10_000
    partitions = 1
    page_rows: int | None = None
    """If set, deleted rows leave tombstones too, and a page passes at most this many entries."""

    def __init__(self, cluster: MemoryCluster, faults: float) -> None:
        self._cluster, self.faults = cluster, faults
        self.random = Random(cluster.random.random())
        self.requests: Counter[str] = Counter()
        self.entries_read = 0
        self.refuses: Callable[[str, int], bool] = lambda kind, table: False
        self.stalls_s: Callable[[str, int], float] = lambda kind, table: 0.0

    def now_ms(self) -> float:
        return asyncio.get_running_loop().time() * 1000

    def wall_ms(self) -> int:
        return EPOCH_MS + int(self.now_ms())

    async def find_table(
        self, name: str, *, refresh: bool = False, deadline_ms: float = inf
    ) -> int | None:
        return self._cluster.ids.get(name)

    def knows_table(self, name: str) -> bool:
        return name in self._cluster.ids

    async def create_table(self, name: str, *, strong: bool, regions: tuple = ()) -> None:
        await self._travel("create", 0)
        cluster = self._cluster
        if name not in cluster.ids:
            cluster.ids[name] = cluster.last_id = cluster.last_id + 1
            cluster.tables[cluster.last_id] = {}

    async def drop_table(self, name: str, id: int) -> None:
        await self._travel("drop", 0)
        if self._cluster.ids.get(name) == id:
            del self._cluster.ids[name], self._cluster.tables[id]

    async def read(self, slot: Slot, deadline_ms: float, *, count_deletes: bool = False) -> Stored:
        await self._travel("read", slot.table)
        stored = self._open(slot.table).get(slot, ABSENT)
        await self._delay()
        return ABSENT if stored.payload is None and not count_deletes else stored

    async def swap(
        self, slot: Slot, payload: bytes | None, version: int, deadline_ms: float
    ) -> tuple[bool, Stored]:
        if len(payload or b"") > self.register_bytes:
            raise ValueTooLarge("the register is too large")
        await self._travel("swap", slot.table)
        table = self._open(slot.table)

        def apply() -> tuple[bool, Stored]:
            current = table.get(slot, ABSENT)
            is_applied = version == (0 if current.payload is None else current.version)
            if is_applied:
                current = table[slot] = Stored(payload, current.version + 1)
                self._cluster.swapped.append(slot)
            return is_applied, ABSENT if current.payload is None else current

        if self._is_faulty():
            delay_s = self.random.choice([0, self.random.uniform(0, STALL_S)])
            asyncio.get_running_loop().call_later(delay_s, apply)
            raise OutcomeUnknown(_FAILED, "")
        result = apply()
        await self._delay()
        return result

    async def get_row(self, slot: Slot, deadline_ms: float) -> bytes | None:
        await self._travel("get_row", slot.table)
        payload = self._open(slot.table).get(slot, ABSENT).payload
        await self._delay()
        return None if self._has_expired(slot) else payload

    async def put_rows(
        self, rows: Sequence[tuple[Slot, bytes]], deadline_ms: float, ttl_ms: int = 0
    ) -> None:
        for at, (slot, payload) in enumerate(rows):
            if at < 3:  # a batch can fail in part
                await self._travel("put_row", slot.table)
            self._open(slot.table)[slot] = Stored(payload, 0)
            if ttl_ms:
                self._cluster.expiries_ms[slot] = self.wall_ms() + ttl_ms

    async def delete_row(self, slot: Slot, deadline_ms: float) -> None:
        await self._travel("delete_row", slot.table)
        if self.page_rows is None:
            self._open(slot.table).pop(slot, None)
        else:
            self._open(slot.table)[slot] = ABSENT

    async def read_page(
        self,
        table: int,
        selection: SortRange | Segment,
        cursor: bytes | None,
        limit: int,
        deadline_ms: float,
    ) -> Page:
        await self._travel("page", table)
        reverse = isinstance(selection, SortRange) and selection.reverse
        found = sorted(
            (
                (slot, stored)
                for slot, stored in self._open(table).items()
                if _is_selected(slot, selection)
                and (
                    cursor is None or (_order(slot) < cursor if reverse else _order(slot) > cursor)
                )
            ),
            key=lambda each: _order(each[0]),
            reverse=reverse,
        )
        live = [
            at
            for at, (slot, stored) in enumerate(found)
            if stored.payload is not None and not self._has_expired(slot)
        ]
        taken = live[: self.random.choice([limit, self.random.randint(1, limit)])]
        end = taken[-1] + 1 if len(taken) < len(live) else len(found)
        if self.page_rows is not None:
            end = min(end, self.page_rows)
        entries = [found[at] for at in taken if at < end]
        self.entries_read += len(entries)
        await self._delay()
        if end == len(found):
            return Page(entries, None)
        last = found[end - 1][0]
        return Page(entries, _order(last), last.sort_key)

    def _open(self, table: int) -> dict[Slot, Stored]:
        if table not in self._cluster.tables:
            raise UnknownTable(f"the table with id {table} was dropped")
        return self._cluster.tables[table]

    def _has_expired(self, slot: Slot) -> bool:
        return self._cluster.expiries_ms.get(slot, 1 << 62) <= self.wall_ms()

    def _is_faulty(self) -> bool:
        return self.random.random() < self.faults

    async def _travel(self, kind: str, table: int) -> None:
        self.requests[kind] += 1
        await self._delay(self.stalls_s(kind, table))
        if self.refuses(kind, table) or self._is_faulty():
            raise _FAILED.error()

    async def _delay(self, extra_s: float = 0.0) -> None:
        is_stalled = self.random.random() < self.faults / 4
        await passing(extra_s + self.random.uniform(0, STALL_S if is_stalled else 0.002))


def _order(slot: Slot) -> bytes:
    return len(slot.key).to_bytes(2) + slot.key + slot.sort_key


def _is_selected(slot: Slot, selection: SortRange | Segment) -> bool:
    if isinstance(selection, SortRange):
        key, start, stop, _ = selection
        return slot.key == key and start <= slot.sort_key and (stop is None or slot.sort_key < stop)
    if not slot.key.startswith(selection.prefix):
        return False
    is_behind = selection.after is None or _order(slot) > _order(Slot(0, *selection.after))
    return is_behind and crc32(slot.key) % selection.total == selection.number


async def read_whole_log(client: Transactions, log: LogInfo) -> list[LogRecord]:
    """Return the records of all shards, one shard after another."""
    records = []
    for shard in range(log.shards):
        page = await client.read_log(log, shard)
        while page.records:
            records += page.records
            page = await client.read_log(log, shard, after=page.position)
    return records


def virtually(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Decorate an async test to run in virtual time."""

    @wraps(test)
    def run(*arguments: Any, **options: Any) -> None:
        run_virtually(test(*arguments, **options))

    return run
