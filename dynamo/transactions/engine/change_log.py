"""Moves changes from outboxes to a table's log, and reads the log.

A shard's *head* is a register with the newest batch of records. A publisher

 1. copies the head's batch to rows and removes its entries from their outboxes;
 2. only then reads outboxes again, and swaps them in as the next batch.

Invariant: each change gets one sequence number, in its item's order. Step 1 can be repeated, and a
publisher that has not done it for the current head fails the swap in step 2.

The last winner of that swap has the least to do, and would keep winning. A publisher that keeps
losing therefore rewrites the head unchanged, which tells the others to wait for its batch.

A head in the shared tables may be `FORWARDED`, which sends publishers and readers to the log's own.
"""

import asyncio
from collections.abc import Collection
from functools import partial
from itertools import islice
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from dynamo.errors import CursorTooOld, Failure, InvalidRequest, Unavailable, UnknownTable
from dynamo.operations.overload import is_disk_full
from dynamo.toolkit.process import offload
from dynamo.transactions.engine.background import TIMEOUT_MS, BackgroundTasks, run_all
from dynamo.transactions.engine.catalog import Catalog, ItemLocation, OpenTable
from dynamo.transactions.engine.registers import ItemBackoff, Registers
from dynamo.transactions.schema import LogInfo
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import RETENTION_MS
from dynamo.transactions.storage.envelope import (
    Entry,
    Envelope,
    count_for_page,
    decode_image,
    pack,
    unpack,
)
from dynamo.transactions.storage.port import Slot, SortRange, Store, Stored
from dynamo.transactions.values import LogPage, LogRecord
from dynamo.util.builtin_types import is_integer

SHARDS = 4
"""Shards of a new log. Raising it spreads the log over more nodes, and consumers poll more."""
BATCH_DELAY_MS = 10.0
"""How long changes are collected. Raising it saves writes; lowering it delivers them sooner."""
BATCH_ITEMS, BATCH_RECORDS, BATCH_BYTES = 64, 512, 128 << 10
"""A batch ends at any of these sizes, but has at least one record."""
BEHIND_ITEMS = 2 * BATCH_ITEMS
"""Writers slow down while more items wait for one shard, or their changes would look abandoned."""
UNPUBLISHED_MAX = 10_000
"""Items that wait for one shard; further ones are left to their next write or to a sweep."""
STARVED_MS = 250.0
"""How long a publisher loses a head before it claims its turn. Lowering it wastes more batches."""
TURN_POLLS, TURN_POLL_MS_MAX = 6, 500.0
"""The others then poll the head this often, each time after half the duration of a batch."""
FORWARDED = pack("upgrade this client")
"""Release 0.2.0 cannot decode it, and so leaves its changes for the nodes to publish."""


class Change(Struct, array_like=True, frozen=True):
    """A record as it is stored."""

    key: bytes
    sort_key: bytes
    entry: Entry


class Head(Struct, array_like=True, frozen=True):
    first: int = 1
    """The sequence number of the batch's first record."""
    batch: tuple[Change, ...] = ()

    @property
    def end(self) -> int:
        return self.first + len(self.batch)


class _Shard(NamedTuple):
    key: bytes
    log: int
    tables: layout.LogTables


def hash_for_shard(slot_key: bytes) -> int:
    """Return the number whose remainder selects an item's shard."""
    return int.from_bytes(layout.compute_digest(slot_key, 4))


def build_shard_key(table: str, log_id: str, shard: int) -> bytes:
    return layout.build_shared_key(table, f"{log_id}/{shard}")


def build_rows(table: int, key: bytes, head: Head) -> list[tuple[Slot, bytes]]:
    """Return the rows that keep a head's batch."""
    return [
        (Slot(table, key, encode_sequence(sequence)), pack(change))
        for sequence, change in enumerate(head.batch, head.first)
    ]


class ChangePublisher:
    def __init__(
        self, store: Store, catalog: Catalog, registers: Registers, background: BackgroundTasks
    ) -> None:
        self._store, self._catalog = store, catalog
        self._registers, self._background = registers, background
        self._unpublished: dict[_Shard, dict[Slot, None]] = {}
        self._no_room: tuple[float, Failure] | None = None
        """When a full disk last refused the log's rows, and how."""
        registers.observers.append(self.notify)

    def notify(self, item: ItemLocation, envelope: Envelope) -> None:
        """Have an envelope's outbox published soon."""
        if not envelope.outbox:
            return
        wanted, name = {entry.log for entry in envelope.outbox}, item.table.name
        for log in item.table.definition.logs:
            if log.created_ms in wanted:
                number = hash_for_shard(item.slot.key) % log.shards
                key = build_shard_key(name, log.id, number)
                shard = _Shard(key, log.created_ms, layout.locate_log(name, log.id))
                if shard not in self._unpublished:
                    self._unpublished[shard] = {}
                    self._background.start(self._publish(item.table, shard))
                if len(self._unpublished[shard]) < UNPUBLISHED_MAX:
                    self._unpublished[shard][item.slot] = None

    def list_queues(self, table: str) -> list[Collection[Slot]]:
        """Return the items that wait here for each shard of a table's logs."""
        prefix = layout.build_shared_key(table)
        return [each for shard, each in self._unpublished.items() if shard.key.startswith(prefix)]

    def is_behind(self, table: str) -> bool:
        return any(len(queue) > BEHIND_ITEMS for queue in self.list_queues(table))

    async def drain(self, item: ItemLocation, envelope: Envelope, deadline_ms: float) -> bool:
        """Wait until the envelope's entries are published; return False at the deadline.

        Raises Unavailable as soon as a full disk refuses the log.
        """
        started_ms = self._store.now_ms()
        item = item._replace(table=await self._catalog.open(item.table.ref, deadline_ms))
        if envelope.generation > item.table.generation:
            item = item._replace(table=await self._catalog.reload(item.table.ref, deadline_ms))
        retained = {log.created_ms for log in item.table.definition.logs}
        if expired := {entry.id for entry in envelope.outbox if entry.log not in retained}:
            await self._registers.clean(item, partial(_remove_entries, expired), deadline_ms)
        awaited, backoff = (
            {entry.id for entry in envelope.outbox},
            ItemBackoff(self._store, deadline_ms),
        )
        current: Envelope | None = envelope
        while current is not None and any(entry.id in awaited for entry in current.outbox):
            if self._no_room is not None and self._no_room[0] >= started_ms:
                raise self._no_room[1].error()
            self.notify(item, current)
            if not await backoff.wait():
                return False
            current = await self._registers.read(item.slot, deadline_ms)
        return True

    async def _publish(self, table: OpenTable, shard: _Shard) -> None:
        """Publish until no item waits. A failure is retried for a while, and then left."""
        backoff = None
        try:
            while self._unpublished[shard]:
                try:
                    await self._publish_batches(table, shard)
                except Unavailable as error:
                    if is_disk_full(error):
                        self._no_room = self._store.now_ms(), error.failure
                        raise
                    backoff = backoff or ItemBackoff(self._store, self._store.now_ms() + TIMEOUT_MS)
                    if not await backoff.wait():
                        raise
        finally:
            del self._unpublished[shard]

    async def _publish_batches(self, table: OpenTable, shard: _Shard) -> None:
        store, waiting, tables = self._store, self._unpublished[shard], shard.tables
        slot = Slot(await self._catalog.find_shared(shard.tables.heads), shard.key)
        stored = await store.read(slot, store.now_ms() + TIMEOUT_MS)
        won_ms = store.now_ms()
        while True:
            started_ms = store.now_ms()
            deadline_ms = started_ms + TIMEOUT_MS
            if stored.payload == FORWARDED:
                tables = layout.name_own_log(table.name)
                slot = Slot(await self._catalog.find_shared(tables.heads), shard.key)
                stored = await store.read(slot, deadline_ms)
            head = decode_head(stored)
            await self._archive(table, shard._replace(tables=tables), head, deadline_ms)
            await self._background.delay(store.random.uniform(0.5, 1.5) * BATCH_DELAY_MS)
            taken = list(islice(waiting, BATCH_ITEMS))
            for each in taken:
                del waiting[each]
            is_applied = False
            try:
                batch, unfinished = await self._collect(shard, taken, deadline_ms)
                if not batch and not head.batch:
                    is_applied = True
                    return
                before, payload = stored.payload, pack(Head(head.end, batch))
                is_applied, stored = await store.swap(slot, payload, stored.version, deadline_ms)
            finally:
                # A batch that lost keeps its place, or the same items could lose every time.
                slots = [*waiting, *unfinished] if is_applied else [*taken, *waiting]
                waiting.clear()
                waiting.update(dict.fromkeys(slots))
            if not waiting and not (is_applied and batch):
                return
            if is_applied:
                won_ms = store.now_ms()
            elif stored.payload == before:
                stored = await self._wait_for_turn(slot, stored, store.now_ms() - started_ms)
            elif started_ms >= won_ms + STARVED_MS and stored.payload not in (None, FORWARDED):
                _, stored = await store.swap(slot, *stored, store.now_ms() + TIMEOUT_MS)

    async def _wait_for_turn(self, slot: Slot, claimed: Stored, batch_ms: float) -> Stored:
        """Return the head once the publisher that claimed it has written it, or seems dead."""
        for _ in range(TURN_POLLS):
            await asyncio.sleep(min(batch_ms / 2, TURN_POLL_MS_MAX) / 1000)
            stored = await self._store.read(slot, self._store.now_ms() + TIMEOUT_MS)
            if stored.payload != claimed.payload:
                break
        return stored

    async def _collect(
        self, shard: _Shard, slots: list[Slot], deadline_ms: float
    ) -> tuple[tuple[Change, ...], list[Slot]]:
        """Return the next batch, and the items whose entries did not all fit."""
        envelopes = await run_all(self._registers.read(slot, deadline_ms) for slot in slots)
        batch: list[Change] = []
        size, room = 0, min(BATCH_BYTES, self._store.register_bytes // 2)
        for at, (slot, envelope) in enumerate(zip(slots, envelopes, strict=True)):
            for entry in envelope.outbox if envelope else ():
                if envelope and entry.log == shard.log:
                    change = Change(envelope.long_key or slot.key, slot.sort_key, entry)
                    size += len(pack(change))
                    if batch and (size > room or len(batch) >= BATCH_RECORDS):
                        return tuple(batch), slots[at:]
                    batch.append(change)
        return tuple(batch), []

    async def _archive(
        self, table: OpenTable, shard: _Shard, head: Head, deadline_ms: float
    ) -> None:
        log = await self._catalog.find_shared(shard.tables.rows)
        await self._store.put_rows(build_rows(log, shard.key, head), deadline_ms, RETENTION_MS)
        edit = partial(_remove_entries, {change.entry.id for change in head.batch})
        keys = dict.fromkeys((change.key, change.sort_key) for change in head.batch)
        await run_all(self._registers.clean(table.locate(*key), edit, deadline_ms) for key in keys)


class LogReader:
    def __init__(self, store: Store, catalog: Catalog) -> None:
        self._store, self._catalog = store, catalog

    async def read_head(self, log: LogInfo, shard: int, deadline_ms: float) -> Head:
        return (await self._find_head(log, shard, deadline_ms))[1]

    async def read(
        self, log: LogInfo, shard: int, after: int | None, limit: int, deadline_ms: float
    ) -> LogPage:
        is_disabled, oldest = await self._look_up(log, deadline_ms)  # first: the head may grow
        tables, head = await self._find_head(log, shard, deadline_ms)
        if after is not None and (not is_integer(after) or not 0 <= after < head.end):
            if is_integer(after) and 0 < after < self._store.rewinds.find_entry_floor(log.table):
                raise _build_too_old(after)  # a position in a history that was lost
            raise InvalidRequest(f"after must be from 0 to {head.end - 1}, not {after!r}")
        key = build_shard_key(log.table, log.id, shard)
        start = encode_sequence(max((after or 0) + 1, oldest))
        selection = SortRange(key, start, encode_sequence(head.first))
        read = partial(self._read_rows, selection, limit, deadline_ms, skips_expired=after is None)
        found = await read(tables.rows)
        if tables.rows == layout.LOG and self._store.has_regions and (after or 0) + 1 < head.first:
            latest, _ = await self._find_head(log, shard, deadline_ms)
            if latest != tables:  # the log has just moved, and its old rows are being deleted
                found = await read(latest.rows)
        if not found or found[-1][0] + 1 == head.first:
            found += [each for each in enumerate(head.batch, head.first) if each[0] > (after or 0)]
        first = found[0][0] if found else head.end
        if after is not None and first != after + 1:
            raise _build_too_old(after)
        images = [each for _, change in found for each in (change.entry.old, change.entry.new)]
        limit = min(limit, count_for_page(images) // 2)
        records = await offload.compute(
            lambda: [
                _build_record(sequence, change)
                for expected, (sequence, change) in enumerate(found[:limit], first)
                if sequence == expected  # rows of one batch expire in any order
            ]
        )
        position = first + len(records) - 1
        return LogPage(records, position, is_disabled and position + 1 == head.end)

    async def _find_head(
        self, log: LogInfo, shard: int, deadline_ms: float
    ) -> tuple[layout.LogTables, Head]:
        if not is_integer(shard) or not 0 <= shard < log.shards:
            raise InvalidRequest(f"shard must be from 0 to {log.shards - 1}, not {shard!r}")
        key = build_shard_key(log.table, log.id, shard)
        for tables in layout.locate_log(log.table, log.id), layout.name_own_log(log.table):
            slot = Slot(await self._catalog.find_shared(tables.heads), key)
            if (stored := await self._store.read(slot, deadline_ms)).payload != FORWARDED:
                break
        return tables, decode_head(stored)

    async def _read_rows(
        self,
        selection: SortRange,
        limit: int,
        deadline_ms: float,
        rows: str,
        *,
        skips_expired: bool,
    ) -> list[tuple[int, Change]]:
        """Return the first rows. Without `skips_expired`, return none if many expired ones lead."""
        table = await self._catalog.find_shared(rows)
        page = await self._store.read_page(table, selection, None, limit, deadline_ms)
        while skips_expired and page.cursor and not page.entries:
            selection = await self._skip_expired(table, selection, page.upto, deadline_ms)
            page = await self._store.read_page(table, selection, None, limit, deadline_ms)
        return [
            (int.from_bytes(slot.sort_key), unpack(stored.payload or b"", Change))
            for slot, stored in page.entries
        ]

    async def _skip_expired(
        self, table: int, selection: SortRange, expired: bytes, deadline_ms: float
    ) -> SortRange:
        """Find the oldest row by bisection: rows are numbered without gaps, and expire in order.

        A log has no position among its expired rows, so a reader could not resume there.
        """
        low, high = int.from_bytes(expired) + 1, int.from_bytes(selection.stop or b"")
        while low < high:
            middle = (low + high) // 2
            row = Slot(table, selection.key, encode_sequence(middle))
            if await self._store.get_row(row, deadline_ms) is None:
                low = middle + 1
            else:
                high = middle
        return selection._replace(start=encode_sequence(low))

    async def _look_up(self, log: LogInfo, deadline_ms: float) -> tuple[bool, int]:
        """Return whether a log is disabled, and the lowest sequence number that counts."""
        definition = await self._catalog.read(log.table, deadline_ms)
        for each in definition.list_retained_logs(self._store.wall_ms()) if definition else ():
            if definition and each.id == log.id:
                return definition.describe_log(log.table, each).state == "disabled", each.first or 1
        raise UnknownTable(f"the log {log.id} of {log.table} has expired; see list_logs")


def _build_too_old(after: int) -> CursorTooOld:
    return CursorTooOld(
        f"the records after {after} have expired, or a restore has renumbered them; "
        "read again without `after`"
    )


def _remove_entries(ids: set[bytes], envelope: Envelope) -> Envelope:
    outbox = tuple([entry for entry in envelope.outbox if entry.id not in ids])
    return envelope if len(outbox) == len(envelope.outbox) else replace(envelope, outbox=outbox)


def decode_head(stored: Stored) -> Head:
    return Head() if stored.payload is None else unpack(stored.payload, Head)


def encode_sequence(sequence: int) -> bytes:
    return sequence.to_bytes(8)


def _build_record(sequence: int, change: Change) -> LogRecord:
    entry = change.entry
    old, new = decode_image(entry.old), decode_image(entry.new)
    return LogRecord(
        sequence, change.key, change.sort_key, old, new, entry.time_ms, entry.is_expiry
    )
