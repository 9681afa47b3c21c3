"""Serves range reads: one page of local records in key order, or ReplicaSame if digests match.

Invariant: a page omits no item up to its last key. A replica that is rebuilding or finds a corrupt
record refuses, because missing items would look deleted. For a strong table it must be a voter, and
it returns votes.

Pages of index rows and change logs leave tombstones out (design/transactions.md#index-reads).
Another replica's outdated row is harmless there: index rows only nominate items, and a log's rows
are removed only by expiry.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Any

from dynamo.component import Component, Handler
from dynamo.errors import CorruptData
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import REPLICA_REFUSED, REPLICA_SAME, ReplicaRefused, ReplicaSame
from dynamo.messages.query import (
    EMPTY_COUNT,
    NO_VOTE,
    REPLICA_RANGE,
    EmptyCheck,
    EmptyCount,
    RegisterQuery,
    ReplicaQuery,
    ReplicaRange,
    VoteCodec,
    digest_of,
)
from dynamo.model.keys import (
    TABLE_ID_MAX,
    is_register_key,
    item_of_register,
    partition_of_key,
    register_key,
    table_bounds,
    table_of_key,
)
from dynamo.model.ranges import KeyRange
from dynamo.model.tombstone_runs import TombstoneRuns
from dynamo.model.types import Instant, ItemKey, PartitionId, TableId
from dynamo.ports import BEHIND, CORRUPT, DAMAGED_KEYS_MAX, NOT_READY, RecordStore
from dynamo.records.codec import decode_record, ends_with_payload, has_expired

RANGE_ITEMS_MAX = 128
"""Records per page. Raising it saves requests; lowering it shortens event loop pauses."""
RANGE_BYTES_MAX = 1 << 20
"""Bytes per page. The first record is sent whatever its size."""
ROWS_AT_ONCE = 16
"""Records per store scan; small because records may be large."""
SMALL_RECORD_BYTES = 4096
"""A table is scanned twice as many records at a time while they average less than this."""
SCANS_MAX = 64
"""Store scans for a page without tombstones. Lowering it shortens event loop pauses."""

Items = list[tuple[ItemKey, bytes]]


class RangeReader(Component):
    def __init__(
        self,
        store: RecordStore,
        ready: AbstractSet[PartitionId],
        owns: Callable[[ItemKey], bool],
        damaged: list[ItemKey],
        strong: AbstractSet[TableId] = frozenset(),
        abstains: Callable[[PartitionId], str] = lambda partition: "",
        votes: VoteCodec | None = None,
        epoch: int = 0,
        find_runs: Callable[[TableId], TombstoneRuns | None] = lambda table: None,
    ) -> None:
        """Serve range reads from `store`.

        Args:
            ready: The readable partitions; the caller keeps this set current.
            damaged: Receives the keys of corrupt records, for repair.
            abstains: Returns why this node cannot vote in a partition, or an empty string.
            epoch: The ring epoch in which this node's Paxos votes are valid.
            find_runs: Returns the known runs, if the table's pages may leave tombstones out.
        """
        self._store, self._ready, self._owns, self._damaged = store, ready, owns, damaged
        self._strong, self._abstains = strong, abstains
        self._votes, self._epoch, self._find_runs = votes, epoch, find_runs
        self._rows_at_once: dict[TableId, int] = {}

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            ReplicaQuery: self.answer,
            RegisterQuery: self.answer,
            EmptyCheck: self._count_empty,
        }

    def is_empty(self, partition: PartitionId, table: TableId) -> bool:
        """Return whether this replica counts for a partition and has no row of a table in it."""
        if partition not in self._ready:
            return False
        after, until = table_bounds(partition, table)
        if not self._owns(after):
            return False
        if table in self._strong:
            if self._abstains(partition):
                return False
            after, until = register_key(after), register_key(until)
        if self._store.scan(after, until, 1):
            return False
        return not (self._store.damaged_keys and self._is_damaged(KeyRange(after, until), until))

    def _count_empty(self, source: Source, message: EmptyCheck, now: Instant) -> list[Effect]:
        count = 0
        if message.epoch == self._epoch and 0 <= message.table <= TABLE_ID_MAX:
            for partition in message.partitions:
                if not self.is_empty(partition, message.table):
                    break
                count += 1
        return [Send(source, EmptyCount(EMPTY_COUNT, message.id, count))]

    def answer(
        self, source: Source, message: ReplicaQuery | RegisterQuery, now: Instant
    ) -> list[Effect]:
        id, after, until, known = message.id, message.after, message.until, message.known
        table, partition = table_of_key(after), partition_of_key(after)
        is_strong = table in self._strong
        cause = self._abstains(partition) if is_strong else ""
        if not cause and (partition not in self._ready or not self._owns(after)):
            cause = NOT_READY
        if isinstance(message, RegisterQuery) and message.epoch != self._epoch:
            cause = BEHIND
        if cause:
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, cause))]
        key_range = KeyRange(after, until, message.reverse)
        if is_strong:
            key_range = KeyRange(register_key(after), register_key(until), message.reverse)
        votes = self._votes if is_strong and isinstance(message, RegisterQuery) else None
        if (runs := self._find_runs(table)) is None:
            items, more = self._read(table, key_range, message.limit, votes, now.wall_ms)
        else:
            items, more = self._read_live(key_range, message.limit, runs, now.wall_ms)
        if self._is_damaged(key_range, items[-1][0] if more else key_range.end):
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, CORRUPT))]
        if is_strong:
            items = [(item_of_register(key), vote if votes else NO_VOTE) for key, vote in items]
        if known and known == digest_of(items, more):
            return [Send(source, ReplicaSame(REPLICA_SAME, id))]
        return [Send(source, ReplicaRange(REPLICA_RANGE, id, tuple(items), more))]

    def _read(
        self, table: TableId, key_range: KeyRange, limit: int, votes: VoteCodec | None, wall_ms: int
    ) -> tuple[Items, bool]:
        """Return records until `limit` of them are live, and whether more may follow.

        Tombstones and expired records are returned but do not count, or a small limit would cost a
        request for each. The time thus decides only where the page ends.
        """
        items: Items = []
        size = live = 0
        while len(items) < RANGE_ITEMS_MAX:
            most = self._rows_at_once.get(table, ROWS_AT_ONCE)
            batch_size = min(max(limit - live, len(items)), most, RANGE_ITEMS_MAX - len(items))
            rows = self._store.scan(
                key_range.after, key_range.until, batch_size, reverse=key_range.reverse
            )
            scanned = sum([len(key) + len(record) for key, record in rows])
            self._rows_at_once[table] = _size_next_scan(len(rows), scanned)
            if votes is None and limit >= RANGE_ITEMS_MAX and size + scanned <= RANGE_BYTES_MAX:
                items += rows  # no row can end the page early
                size += scanned
            else:
                for key, record in rows:
                    size += len(key) + len(record)
                    if items and size > RANGE_BYTES_MAX:
                        return items, True
                    entry = votes.encode(key, record) if votes else record
                    items.append((key, entry))
                    live += limit >= RANGE_ITEMS_MAX or _counts_toward_limit(
                        key, entry, votes, wall_ms
                    )
                    if live == limit:
                        return items, True
            if len(rows) < batch_size:
                return items, False
            key_range = key_range.behind(rows[-1][0])
        return items, True

    def _read_live(
        self, key_range: KeyRange, limit: int, runs: TombstoneRuns, wall_ms: int
    ) -> tuple[Items, bool]:
        """Like `_read`, but return no tombstone except one at which the page had to end."""
        items: Items = []
        size, live, reverse = 0, 0, key_range.reverse
        first: ItemKey | None = None  # of the current run
        for _ in range(SCANS_MAX):
            rows = self._store.scan(key_range.after, key_range.until, ROWS_AT_ONCE, reverse=reverse)
            found = len(items)
            for key, record in rows:
                if not _has_value(record):
                    first = first or key
                    continue
                first, size = None, size + len(key) + len(record)
                if items and size > RANGE_BYTES_MAX:
                    return items, True
                items.append((key, record))
                live += limit >= RANGE_ITEMS_MAX or not has_expired(record, wall_ms)
                if live == limit or len(items) == RANGE_ITEMS_MAX:
                    return items, True
            if len(rows) < ROWS_AT_ONCE:
                return items, False
            last = rows[-1][0]
            if first is not None and len(items) == found:
                last = runs.find_end(last, reverse)
                runs.add(min(first, last), max(first, last))
            key_range = key_range.behind(last)
            if key_range.after >= key_range.until:
                return items, False
        return (items if first is None else [*items, rows[-1]]), True

    def _is_damaged(self, key_range: KeyRange, last: ItemKey) -> bool:
        """Return whether the scan skipped a corrupt record up to `last`, and queue its repair."""
        damaged = self._store.damaged_keys
        if not damaged:
            return False
        low, high = (last, key_range.until) if key_range.reverse else (key_range.after, last)
        hit = [ItemKey(key) for key in damaged if low <= key <= high]
        self._damaged += hit
        return bool(hit) or len(damaged) >= DAMAGED_KEYS_MAX


def _size_next_scan(rows: int, size_bytes: int) -> int:
    """Return how many records to read after such a scan. Those beyond a page are read in vain."""
    if size_bytes > RANGE_BYTES_MAX:
        return min(rows * RANGE_BYTES_MAX // size_bytes + 1, ROWS_AT_ONCE)
    return 2 * ROWS_AT_ONCE if size_bytes < rows * SMALL_RECORD_BYTES else ROWS_AT_ONCE


def _counts_toward_limit(key: ItemKey, entry: bytes, votes: VoteCodec | None, wall_ms: int) -> bool:
    if votes is None:
        return is_register_key(key) or (not has_expired(entry, wall_ms) and _has_value(entry))
    _, payload, _ = votes.decode(entry) or (0, None, 0)
    return payload is not None


def _has_value(record: bytes) -> bool:
    """Return whether a record is live. An undecodable one counts: the coordinator handles it."""
    if ends_with_payload(record):
        return True
    try:
        return any(value.payload is not None for value in decode_record(record).values)
    except CorruptData:
        return True
