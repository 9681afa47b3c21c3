"""Moves a change log from the shared tables to its own, while it is in use.

    copy the rows and the head ─▶ swap the shared head for `FORWARDED` ─▶ delete the shared rows

Invariant: the swap succeeds only if nothing was published since the copy, so the log keeps its id,
its records and their sequence numbers. Every step can be repeated, by several callers at once.

See design/regions.md#no-user-data-in-shared-tables.
"""

from dynamo.model.transactional_regions import Regions
from dynamo.transactions.engine.background import TIMEOUT_MS, run_all
from dynamo.transactions.engine.change_log import (
    BATCH_RECORDS,
    FORWARDED,
    Change,
    build_rows,
    build_shard_key,
    decode_head,
    encode_sequence,
)
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import RETENTION_MS, LogDefinition
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.port import Slot, SortRange
from dynamo.transactions.upkeep.sweep import PAGE_ITEMS

TTL_MS_MIN = 3_600_000
"""A row's day begins when it is published, which can be later than the change that it records."""


async def migrate_log(engine: Engine, name: str, log: LogDefinition, regions: Regions) -> None:
    """`regions` applies if the log's table has been dropped. Raises DynamoError."""
    own = layout.name_own_log(name)
    await engine.store.create_table(own.rows, strong=False, regions=regions)
    await engine.store.create_table(own.heads, strong=True, regions=regions)
    ids = [await engine.catalog.find_shared(each) for each in (layout.HEADS, layout.LOG, *own)]
    for shard in range(log.shards):
        key = build_shard_key(name, log.id, shard)
        await _ShardMigration(engine, key, *ids).run()
        await delete_rows(engine, ids[1], key)


async def delete_rows(engine: Engine, table: int, key: bytes) -> None:
    """Delete a shard's rows."""
    store, cursor = engine.store, None
    while True:
        deadline_ms = store.now_ms() + TIMEOUT_MS
        page = await store.read_page(table, SortRange(key), cursor, PAGE_ITEMS, deadline_ms)
        await engine.indexes.delete(row for row, _ in page.entries)
        if (cursor := page.cursor) is None:
            return


class _ShardMigration:
    def __init__(
        self, engine: Engine, key: bytes, heads: int, rows: int, own_heads: int, own_rows: int
    ) -> None:
        self._store, self._key, self._rows, self._own_rows = engine.store, key, rows, own_rows
        self._head, self._own_head = Slot(heads, key), Slot(own_heads, key)

    async def run(self) -> None:
        """The own head is always read before the shared one, so a stale copy fails its swap."""
        store, copied = self._store, await self._find_copied()
        own = await store.read(self._own_head, self._deadline_ms())
        stored = await store.read(self._head, self._deadline_ms())
        while stored.payload != FORWARDED:
            head = decode_head(stored)
            if copied < head.first:
                await self._copy_rows(copied, head.first)
            # With these rows written, the next attempt is shorter than a publisher's round.
            rows, copied = build_rows(self._own_rows, self._key, head), head.end
            swap = store.swap(self._own_head, pack(head), own.version, self._deadline_ms())
            _, result = await run_all(
                [store.put_rows(rows, self._deadline_ms(), RETENTION_MS), swap]
            )
            assert result is not None, "a swap returns the register"
            is_copied, own = result
            if is_copied:
                _, stored = await store.swap(
                    self._head, FORWARDED, stored.version, self._deadline_ms()
                )
            else:
                stored = await store.read(self._head, self._deadline_ms())

    async def _find_copied(self) -> int:
        """Return where an interrupted copy resumes: before any write that it left incomplete."""
        newest = SortRange(self._key, reverse=True)
        page = await self._store.read_page(self._own_rows, newest, None, 1, self._deadline_ms())
        last = int.from_bytes(page.entries[0][0].sort_key) if page.entries else 0
        return max(last - max(PAGE_ITEMS, BATCH_RECORDS), 1)

    async def _copy_rows(self, first: int, end: int) -> None:
        store, cursor = self._store, None
        selection = SortRange(self._key, encode_sequence(first), encode_sequence(end))
        while True:
            entries, cursor, _ = await store.read_page(
                self._rows, selection, cursor, PAGE_ITEMS, self._deadline_ms()
            )
            rows = [(at._replace(table=self._own_rows), row.payload or b"") for at, row in entries]
            if rows:
                age_ms = store.wall_ms() - max(unpack(row, Change).entry.time_ms for _, row in rows)
                await store.put_rows(
                    rows, self._deadline_ms(), max(RETENTION_MS - age_ms, TTL_MS_MIN)
                )
            if cursor is None:
                return

    def _deadline_ms(self) -> float:
        return self._store.now_ms() + TIMEOUT_MS
