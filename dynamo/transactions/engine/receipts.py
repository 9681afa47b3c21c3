"""Remembers committed tokens after their marks are gone.

Invariant: a committed token is in a mark of its primary or has a receipt, because the receipt is
written first. A lookup therefore reads the primary and then the receipt.
"""

import asyncio
from typing import NamedTuple

from dynamo.errors import Failure, Unavailable
from dynamo.operations.overload import is_disk_full
from dynamo.transactions.engine.background import TIMEOUT_MS, BackgroundTasks
from dynamo.transactions.engine.catalog import Catalog
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import Envelope, Mark, pack, unpack
from dynamo.transactions.storage.port import Slot, Store
from dynamo.util.durations import TTL_MS_MIN

TOKEN_MS = 600_000
"""How long after its commit a token prevents a repetition."""
BATCH_DELAY_MS = 10.0
"""How long receipts are collected. Until one is written, another client detects the token's reuse
only for a transaction with the same primary, which every true repetition has."""
BATCH_MAX = 1000
"""Receipts per batch; further ones start the next batch."""


class Receipt(NamedTuple):
    """When a token was committed, and with which fingerprint."""

    time_ms: int
    fingerprint: bytes


class Receipts:
    def __init__(self, store: Store, catalog: Catalog, background: BackgroundTasks) -> None:
        self._store, self._catalog, self._background = store, catalog, background
        self._batch: list[tuple[Mark, asyncio.Future[bool]]] = []
        self._unwritten: dict[bytes, Receipt] = {}
        self.no_room: Failure | None = None
        """Set while the last batch was refused by a full disk."""

    def find_in_marks(self, envelope: Envelope, token: bytes) -> Receipt | None:
        """Return how the token was committed, or None."""
        for mark in envelope.marks:
            if mark.token == token and self._left_ms(mark.time_ms) > 0:
                return Receipt(mark.time_ms, mark.fingerprint)
        return None

    async def find(self, token: bytes, deadline_ms: float) -> Receipt | None:
        """Return the token's receipt, or None."""
        if token in self._unwritten:
            return self._unwritten[token]
        slot = Slot(await self._catalog.find_shared(layout.TOKENS), token)
        payload = await self._store.get_row(slot, deadline_ms)
        if payload is None:
            return None
        time_ms, fingerprint = unpack(payload, tuple[int, bytes])
        return Receipt(time_ms, fingerprint) if self._left_ms(time_ms) > 0 else None

    def add(self, mark: Mark) -> asyncio.Future[bool]:
        """Write a mark's receipt with the next batch. The result is whether that succeeded."""
        written: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        if not mark.token or self._left_ms(mark.time_ms) <= 0:
            written.set_result(True)
            return written
        if not 0 < len(self._batch) < BATCH_MAX:
            self._batch = []
            self._background.start(self._write_batch(self._batch))
        self._batch.append((mark, written))
        self._unwritten[mark.token] = Receipt(mark.time_ms, mark.fingerprint)
        return written

    async def _write_batch(self, batch: list[tuple[Mark, asyncio.Future[bool]]]) -> None:
        is_written = False
        try:
            await self._background.delay(BATCH_DELAY_MS)
            if self._batch is batch:
                self._batch = []
            table = await self._catalog.find_shared(layout.TOKENS)
            rows = {
                Slot(table, mark.token): pack((mark.time_ms, mark.fingerprint)) for mark, _ in batch
            }
            deadline_ms = self._store.now_ms() + TIMEOUT_MS
            await self._store.put_rows([*rows.items()], deadline_ms, TOKEN_MS + TTL_MS_MIN)
            is_written, self.no_room = True, None
        except Unavailable as error:
            self.no_room = error.failure if is_disk_full(error) else None
            raise
        finally:
            if self._batch is batch:
                self._batch = []
            for mark, written in batch:
                self._unwritten.pop(mark.token, None)
                if not written.done():
                    written.set_result(is_written)

    def _left_ms(self, time_ms: int) -> int:
        return time_ms + TOKEN_MS - self._store.wall_ms()
