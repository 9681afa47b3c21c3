"""The drill's data: a large table of incompressible values, and a steady flow of shop visits."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from hashlib import shake_128
from itertools import batched, cycle
from pathlib import Path
from random import Random

from dynamo.ring import partition_of, token_of
from dynamo_bench.chaos.lifecycle.waiting import Violation
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.retail.dataset import Invoice
from dynamo_bench.harness.stores import read_payloads
from dynamo_bench.performance.retail.expiry.visits import SESSIONS, Visit, VisitClient
from dynamo_bench.performance.suites.large.cluster import BATCH_KEYS, TIMEOUT_MS, Dataset
from dynamo_client import RAW, Database

TABLE = "documents"
BATCH_BYTES, BATCHES_IN_FLIGHT = 1 << 20, 4
CHANGED_SHARE = 0.01
VISITS_PER_S, VISITS_IN_FLIGHT = 10, 16
SHORT_TTL_S, LONG_TTL_S = 20, 30 * 86_400
LASTING_EVERY = 3
"""A short TTL would hide a loss. This is coprime with the number of session tables."""
PATIENCE_S = 180.0


class Documents:
    """Each value follows from its key, so a comparison needs no copy. Errors are DynamoError."""

    def __init__(self, dataset: Dataset) -> None:
        self._dataset, self._numbers = dataset, range(dataset.keys)
        self._changed: set[bytes] = set()

    async def load(self, db: Database) -> None:
        await self._write(db, self._numbers)

    async def change_some(self, db: Database) -> None:
        numbers = Random(0).sample(self._numbers, round(len(self._numbers) * CHANGED_SHARE))
        self._changed.update(map(self._dataset.key, numbers))
        await self._write(db, numbers)

    async def count_lost(self, db: Database) -> int:
        """Scan the table, and count the values that are missing, wrong or extra."""
        missing, extra = {*map(self._dataset.key, self._numbers)}, set()
        async for entry in db.table(TABLE, codec=RAW).scan(timeout_ms=TIMEOUT_MS):
            if entry.key in missing and entry.value == self._build_value(entry.key):
                missing.remove(entry.key)
            else:
                extra.add(entry.key)
        return len(missing | extra)

    def check_store(self, db: Database, node: str, directory: Path) -> tuple[int, int]:
        """Count the values that a stopped node owns, and those of them that it lacks. Blocks."""
        view = db.view()
        table, missing = view.table(TABLE), set()
        for key in map(self._dataset.key, self._numbers):
            partition = partition_of(token_of(table.id, key), view.ring.partitions)
            if node in view.rings.owners(partition, table.placement):
                missing.add(key)
        owned = len(missing)
        for key, payload in read_payloads(directory, table.id):
            if payload == self._build_value(key):
                missing.discard(key)
        return owned, len(missing)

    async def _write(self, db: Database, numbers: Sequence[int]) -> None:
        table = db.table(TABLE, codec=RAW)
        size = max(1, min(BATCH_KEYS, BATCH_BYTES // self._dataset.value_bytes))

        async def write(batch: Sequence[int]) -> None:
            keys = map(self._dataset.key, batch)
            items = [(key, self._build_value(key)) for key in keys]
            raise_first_error(await table.batch_put(items, timeout_ms=TIMEOUT_MS))

        await for_each(batched(numbers, size, strict=False), write, in_flight=BATCHES_IN_FLIGHT)

    def _build_value(self, key: bytes) -> bytes:
        return shake_128(key + bytes([key in self._changed])).digest(self._dataset.value_bytes)


class Visitors:
    """Writes each invoice as a cart and a session, and reads both back. It repeats the file."""

    def __init__(self, db: Database, log: Log) -> None:
        self.client, self._log = VisitClient(db, PATIENCE_S, log), log
        self.lasting: list[Visit] = []
        """The acknowledged visits that outlive the drill."""
        self.visits = self.lost = 0
        self.slowest_s = 0.0
        self._is_stopping = False
        self._due_s = 0.0

    async def run(self, invoices: Sequence[Invoice]) -> None:
        """Return after `stop`. Raises Violation if a write keeps failing."""
        await for_each(self._plan(invoices), self._visit, in_flight=VISITS_IN_FLIGHT)

    def stop(self) -> None:
        self._is_stopping = True

    async def verify(self, visits: Sequence[Visit]) -> None:
        """Add those to `lost` whose cart or session is wrong or unreadable."""
        await for_each(visits, self._verify, in_flight=VISITS_IN_FLIGHT)

    def _plan(self, invoices: Sequence[Invoice]) -> Iterator[Visit]:
        for at, invoice in enumerate(cycle(invoices)):
            if self._is_stopping:
                return
            ttl_s = SHORT_TTL_S if at % LASTING_EVERY else LONG_TTL_S
            unique = invoice._replace(number=f"{invoice.number}/{at}")
            yield Visit(unique, SESSIONS[at % len(SESSIONS)], ttl_s)

    async def _visit(self, visit: Visit) -> None:
        self._due_s = max(self._due_s + 1 / VISITS_PER_S, time.monotonic())
        await asyncio.sleep(self._due_s - time.monotonic())
        began_s = time.monotonic()
        await self.client.write(visit)
        if visit.ttl_s == LONG_TTL_S:
            self.lasting.append(visit)
        await self._verify(visit)
        self.visits += 1
        self.slowest_s = max(self.slowest_s, time.monotonic() - began_s)

    async def _verify(self, visit: Visit) -> None:
        try:
            await self.client.verify(visit)
        except Violation as violation:
            self.lost += 1
            self._log(str(violation))
