"""Slows a table's writers down while the background work that they cause is behind.

An engine sees its own queues. Expiry runs in the nodes, which ask for a pause before each write in
a register of `tx-heads`. A write waits for a part of its time at most, and is never refused.
"""

import asyncio
from typing import NamedTuple

from dynamo.transactions.engine.background import TIMEOUT_MS, BackgroundTasks
from dynamo.transactions.engine.catalog import Catalog, OpenTable
from dynamo.transactions.engine.change_log import ChangePublisher
from dynamo.transactions.engine.indexes import IndexWriter
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.port import Slot, Store

WAIT_SHARE, WAIT_MS_MAX = 1 / 3, 10_000.0
"""The part of its time for which a request may wait. Raising it slows more concurrent writers
enough, and leaves less time for the write."""
DEADLINE_STEP_MS = 100
POLL_MS = 20.0
CHECK_WRITES, CHECK_MS = 100, 1000.0
"""A writer reads the nodes' request after this many writes, and at most this often."""
REQUEST_MS = 4000
"""How long a request counts unless it is renewed, so that a dead node slows nobody."""
PAUSE_KEY = "pause"


class _PauseRequest(NamedTuple):
    pause_ms: float = 0.0
    time_ms: int = 0


class Backpressure:
    def __init__(
        self,
        store: Store,
        catalog: Catalog,
        indexes: IndexWriter,
        publisher: ChangePublisher,
        background: BackgroundTasks,
    ) -> None:
        self._store, self._catalog, self._background = store, catalog, background
        self._indexes, self._publisher = indexes, publisher
        self._wait_ends_ms: dict[float, float] = {}

    def is_behind(self, table: OpenTable) -> bool:
        """Return whether this engine has too many unpublished changes or dead rows of a table."""
        if table.log and self._publisher.is_behind(table.name):
            return True
        return self._indexes.is_behind(table.rows)

    async def admit(self, table: OpenTable, deadline_ms: float, writes: int = 1) -> None:
        """Wait before a caller's writes, if necessary."""
        now_ms = self._store.now_ms
        pause_ms = self._find_pause_ms(table, writes) if table.expiry else 0.0
        if pause_ms or self.is_behind(table):
            until_ms = self._find_wait_end_ms(deadline_ms)
            await asyncio.sleep(min(pause_ms, until_ms - now_ms()) / 1000)
            await self.wait_for_queues(table, until_ms)

    async def wait_for_queues(self, table: OpenTable, until_ms: float) -> None:
        while self.is_behind(table) and self._store.now_ms() < until_ms:
            await asyncio.sleep(self._store.random.uniform(0.5, 1.5) * POLL_MS / 1000)

    async def request_pause(self, table: str, pause_ms: float) -> None:
        """Ask all writers of a table to pause, unless a longer pause has just been asked for."""
        store = self._store
        slot, version, current = await self._read_request(table)
        if pause_ms > current.pause_ms or abs(store.wall_ms() - current.time_ms) > CHECK_MS:
            payload = pack(_PauseRequest(pause_ms, store.wall_ms()))
            await store.swap(slot, payload, version, store.now_ms() + TIMEOUT_MS)

    def _find_wait_end_ms(self, deadline_ms: float) -> float:
        """Writes with the same deadline share one allowance, or a batch would use up its time."""
        now_ms, step = self._store.now_ms(), deadline_ms // DEADLINE_STEP_MS
        if step not in self._wait_ends_ms:
            ends_ms, first = self._wait_ends_ms.items(), now_ms // DEADLINE_STEP_MS
            oldest_ms = now_ms - WAIT_MS_MAX / WAIT_SHARE
            self._wait_ends_ms = {at: end for at, end in ends_ms if at >= first and end > oldest_ms}
            wait_ms = min(WAIT_SHARE * (deadline_ms - now_ms), WAIT_MS_MAX)
            self._wait_ends_ms[step] = now_ms + wait_ms
        return self._wait_ends_ms[step]

    def _find_pause_ms(self, table: OpenTable, writes: int) -> float:
        pause, now_ms = table.pause, self._store.now_ms()
        pause.writes += writes
        is_due = pause.writes >= CHECK_WRITES or pause.duration_ms
        if is_due and now_ms >= pause.checked_ms + CHECK_MS:
            pause.writes, pause.checked_ms = 0, now_ms
            self._background.start(self._check_request(table))
        return pause.duration_ms if now_ms < pause.until_ms else 0.0

    async def _check_request(self, table: OpenTable) -> None:
        _, _, request = await self._read_request(table.name)
        left_ms = REQUEST_MS - abs(self._store.wall_ms() - request.time_ms)
        table.pause.duration_ms = request.pause_ms if left_ms > 0 else 0.0
        table.pause.until_ms = self._store.now_ms() + left_ms

    async def _read_request(self, table: str) -> tuple[Slot, int, _PauseRequest]:
        heads = await self._catalog.find_shared(layout.HEADS)
        slot = Slot(heads, layout.build_shared_key(table, PAUSE_KEY))
        payload, version = await self._store.read(slot, self._store.now_ms() + TIMEOUT_MS)
        return slot, version, unpack(payload, _PauseRequest) if payload else _PauseRequest()
