"""Serves reads and writes of the local replica. Writes are merged, never overwritten.

    the incoming record supersedes the local one  ->  stored as is, ReplicaStored
    otherwise                                     ->  the merge is stored, ReplicaMerged

`put` receives the writes of coordinators, hints and read repair, and `repair` those of
anti-entropy. Both merge in `joined`. `put` stores the result with an `Ack`, which the kernel passes
to `persisted` when the log group is durable. That method responds, in one message per group and
coordinator. Size and sibling limits apply to clients, so a merge never fails on them.
"""

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet

from dynamo.component import OnDurable
from dynamo.errors import CorruptData
from dynamo.messages.batch import (
    BYTES_AT_ONCE_TARGET,
    REPLICA_PUTS_STORED,
    ReplicaGets,
    ReplicaPuts,
    ReplicaPutsStored,
)
from dynamo.messages.events import Ack, Disconnect, Effect, Send, Source
from dynamo.messages.factories import ack, replica_digest, replica_record, replica_stored, send
from dynamo.messages.kv import (
    DIGEST_ONLY,
    REPLICA_MERGED,
    REPLICA_PAGE,
    REPLICA_PARTIAL_PAGE,
    REPLICA_REFUSED,
    REPLICA_SAME,
    RefillScan,
    RegisterScan,
    ReplicaGet,
    ReplicaMerged,
    ReplicaPage,
    ReplicaPut,
    ReplicaRefused,
    ReplicaSame,
    ReplicaScan,
)
from dynamo.messages.registry import Message
from dynamo.model.causal_history import EMPTY, History
from dynamo.model.keys import (
    is_register_key,
    list_register_ranges,
    partition_bounds,
    partition_of_key,
    register_bounds,
    table_bounds,
    table_of_key,
)
from dynamo.model.system_tables import SHARED_ROWS, find_shared_name
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.ports import (
    BARRIER,
    COPIED,
    CORRUPT,
    DAMAGED_KEYS_MAX,
    DISK_FULL,
    NOT_READY,
    OTHER_BASE,
    UNKNOWN_TABLE,
)
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record, has_valid_digest
from dynamo.records.patch import apply_patch, is_patch
from dynamo.records.record import (
    EMPTY_RECORD,
    FENCED,
    Record,
    adds_values,
    merge,
    restrict_record,
    supersedes,
    was_applied,
)
from dynamo.replica.collaborators import LocalNode, MissedWrites, ReplicaStore, StaleFilter

PAGE_ITEMS_MAX = 256
PAGE_BYTES_MAX = 1 << 20


class Replica:
    """Handles puts, gets and scans from peers, and gets from clients."""

    def __init__(
        self,
        node: LocalNode,
        store: ReplicaStore,
        stale: StaleFilter,
        missed: MissedWrites,
        ready: AbstractSet[PartitionId],
        *,
        is_valid_source: Callable[[Source, PartitionId], bool] = lambda source, partition: True,
    ) -> None:
        """`ready` is the live set of readable partitions. `is_valid_source` returns whether a peer
        that rebuilds a partition may count this replica among its sources."""
        self._tables = node.tables
        self._window = node.window
        self._metrics = node.metrics
        self._identity = node.identity
        self._store = store
        self._stale = stale
        self._collected_partitions = stale.known
        self._missed = missed
        self._awaited = missed.awaited
        self._ready = ready
        self._is_valid_source = is_valid_source
        self._replication_factors = sorted({table.placement for table in node.tables.values()})
        self.damaged: list[ItemKey] = []
        """Corrupt keys. The kernel drains this list and repairs them."""

    def put(
        self,
        source: Source,
        message: ReplicaPut,
        now_ms: float = 0.0,
        *,
        complete: bool = False,
        late: bool = False,
    ) -> list[Effect]:
        """Merge a record; `persisted` acknowledges it.

        A full store refuses the write, except what `_admits` allows on a full disk. A `complete`
        record may replace a corrupt one. A `late` record comes from a former owner, and fenced
        writes are removed from it.
        """
        _, id, key, record, base = message
        if not has_valid_digest(record):
            return [Disconnect(source, "record digest mismatch")]
        if table_of_key(key) not in self._tables:
            return self._refuse(source, id, key, UNKNOWN_TABLE)
        try:
            if is_patch(record):
                before = self.held(key)
                if before is None or before[:DIGEST_BYTES] != base:
                    self._missed.await_replacement(key)
                    return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, OTHER_BASE))]
                record = apply_patch(before, record)
            elif self._awaited:
                self._awaited.pop(key, None)
            cause = self._store.refusal()
            if cause is not None and not self._admits(cause, key, record):
                return self._refuse(source, id, key, cause)
            if late:
                record = self._without_fenced(key, record)
            data, identical = self.joined(key, record, base, complete=complete)
        except _CannotStore:
            return self._refuse(source, id, key, CORRUPT)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        whole = partition_of_key(key) in self._ready
        if data is None:  # All of it was deleted and garbage-collected, so nothing is stored.
            return [send(source, replica_stored((id,), whole))]
        token = ack(source, id, None if identical else data, whole, now_ms)
        if late and data == self._store.get(key):
            self._store.put_meta(BARRIER, b"", token)  # keeps it out of change streams
        else:
            self._store.put(key, data, token)
        return []

    def put_many(self, source: Source, message: ReplicaPuts, now_ms: float) -> list[Effect]:
        """Merge a batch. Once it is durable, one response lists the merged and refused items."""
        _, id, items = message
        try:
            if not id:  # sent by background work, which ignores the response
                items = tuple([each for each in items if self._may_copy(each[0], each[1])])
            whole, merged, refused = self.store_many(items)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        stored = ReplicaPutsStored(REPLICA_PUTS_STORED, id, whole, tuple(merged), tuple(refused))
        answer, stored_count = [Send(source, stored)], len(items) - len(refused)
        self._store.put_meta(
            BARRIER,
            b"",
            OnDurable(lambda at: self._acknowledge_batch(answer, stored_count, at - now_ms)),
        )
        return []

    def store_many(
        self, items: Sequence[tuple[ItemKey, bytes, bytes]]
    ) -> tuple[bool, list[int], list[int]]:
        """Merge (key, record, base) items, and return the fields of `ReplicaPutsStored`.

        Raises CorruptData if a record is malformed.
        """
        whole, cause = True, self._store.refusal()
        merged: list[int] = []
        refused: list[int] = []
        for index, (key, record, base) in enumerate(items):
            if not has_valid_digest(record):
                raise CorruptData("record digest mismatch")
            try:
                if table_of_key(key) not in self._tables:
                    raise _CannotStore
                if cause is not None and not self._admits(cause, key, record):
                    raise _CannotStore
                data, identical = self.joined(key, record, base)
            except _CannotStore:
                self._metrics.replica_put_failed.count_instant()
                self._missed.record_refusal(key)
                refused.append(index)
                continue
            whole &= partition_of_key(key) in self._ready
            if data is not None:
                self._store.put(key, data, None)
                if not identical:
                    merged.append(index)
        return whole, merged, refused

    def _may_copy(self, key: ItemKey, record: bytes) -> bool:
        return not self._store.is_copy_paused(key) or self._admits(DISK_FULL, key, record)

    def _admits(self, cause: str, key: ItemKey, record: bytes) -> bool:
        """Return whether a record may use the reserve of a store that refuses writes.

        It may if it adds no value, logs a transactional change or unblocks GC. Raises CorruptData.
        """
        if cause != DISK_FULL:
            return False
        may_unblock_gc = self._store.may_unblock_gc(partition_of_key(key))
        if may_unblock_gc and not self._store.is_copy_paused(key):
            return True
        table = self._tables.get(table_of_key(key))
        if (
            table is not None
            and find_shared_name(table.name) in SHARED_ROWS
            and self._store.has_reserve()
        ):
            return True
        incoming, data = decode_record(record), self.held(key)
        try:
            local = EMPTY_RECORD if data is None else decode_record(data)
        except CorruptData:
            local = EMPTY_RECORD
        return not adds_values(local, incoming)

    def _acknowledge_batch(
        self, answer: list[Send], stored_count: int, took_ms: float
    ) -> list[Send]:
        self._metrics.replica_put_ok.observe(took_ms, stored_count)
        return answer

    def _without_fenced(self, key: ItemKey, record: bytes) -> bytes:
        """Remove fenced writes, which were reported to a client as not applied.

        The history shrinks to the remaining values' dots, because it does not show which overwrites
        were due to the fenced writes.
        """
        local = self.held(key)
        current = EMPTY_RECORD if local is None else decode_record(local)
        incoming = decode_record(record)
        if not was_applied(current.operations, incoming):
            return record
        fenced = {operation for operation, state in current.operations.items() if state == FENCED}
        values = tuple(value for value in incoming.values if value.operation not in fenced)
        history = EMPTY
        for value in values:
            history = history.with_lone_dot(value.actor, value.counter)
        excluded = fenced.union([value.operation for value in current.values])
        kept = {each: state for each, state in incoming.operations.items() if each not in excluded}
        retried = tuple(each for each in incoming.retried if each not in fenced)
        filtered = restrict_record(incoming, values, kept)
        return encode_record(filtered._replace(history=history, retried=retried))

    def _refuse(self, source: Source, id: int, key: ItemKey, cause: str) -> list[Effect]:
        self._missed.record_refusal(key)
        self._metrics.replica_put_failed.count_instant()
        return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, cause))]

    def joined(
        self, key: ItemKey, record: bytes, base: bytes = b"", *, complete: bool = False
    ) -> tuple[bytes | None, bool]:
        """Return the merged record (None if it is all stale) and whether it equals `record`.

        If `base` is the local digest, `record` supersedes the local one without decoding.

        A corrupt local record may have held acknowledged writes. Only a `complete` record, merged
        from N-W+1 other owners, may replace it, unless the partition is rebuilding and so serves no
        reads. Raises CorruptData if `record` is malformed.
        """
        try:
            local = self._store.get(key)
        except CorruptData:
            self._metrics.corrupt_records += 1
            return self._replace_corrupt(key, record, complete), False
        if local is not None and (local[:DIGEST_BYTES] == base or local == record):
            return record, True
        may_be_stale = key[:2] in self._collected_partitions
        if local is None and not may_be_stale:
            return record, True
        incoming = decode_record(record)
        try:
            old = None if local is None else decode_record(local)
        except CorruptData:
            return self._replace_corrupt(key, record, complete), False
        if may_be_stale:
            fresh = self._stale.without_stale(key, incoming, old)
            if fresh is None:
                return None, True
            if fresh is not incoming:
                return self._merge_decoded(key, local, old, encode_record(fresh), fresh)[0], False
        return self._merge_decoded(key, local, old, record, incoming)

    def _merge_decoded(
        self,
        key: ItemKey,
        local: bytes | None,
        old: Record | None,
        record: bytes,
        incoming: Record,
    ) -> tuple[bytes, bool]:
        """Return the encoded merge and whether it equals the incoming record."""
        if local is None or old is None or supersedes(incoming, old):
            return record, True
        table = self._tables.get(table_of_key(key))
        rule = "siblings" if table is None else table.conflict_rule
        joined = merge(old, incoming, rule, self._window)
        return (local if joined is old else encode_record(joined)), False

    def _replace_corrupt(self, key: ItemKey, record: bytes, complete: bool) -> bytes:
        """Return `record` with a gap for this node's dots, which other owners may still have."""
        if not complete and partition_of_key(key) in self._ready:
            self.damaged.append(key)
            raise _CannotStore
        known = decode_record(record)
        history = self._identity.forgetting(partition_of_key(key), known.history)
        return encode_record(known._replace(history=history))

    def held(self, key: ItemKey) -> bytes | None:
        """Return the local record, or None if it is missing or corrupt."""
        try:
            return self._store.get(key)
        except CorruptData:
            self._metrics.corrupt_records += 1
            return None

    def absorb(self, key: ItemKey, record: bytes, *, copied: bool = False) -> bool:
        """Merge a record from a rebuild or anti-entropy, and return whether anything changed.

        `copied` keeps the write out of change streams. Raises CorruptData.
        """
        if not has_valid_digest(record):
            raise CorruptData("record digest mismatch")
        token = COPIED if copied else None
        try:  # Nearly every record of a copy is new or identical, which needs a single read.
            local = self._store.get(key)
            if local == record:
                return False
            if local is None and key[:2] not in self._collected_partitions:
                self._store.put(key, record, token)
                return True
        except CorruptData:
            local = None
        try:
            data, _ = self.joined(key, record)
        except _CannotStore:
            return False
        if data is None or data == local:
            return False
        self._store.put(key, data, token)
        return True

    def repair(self, key: ItemKey, record: bytes) -> bool:
        """Merge a record from anti-entropy as `absorb` does, if the disk has room for it."""
        is_refused = self._store.refusal() == DISK_FULL and not self._admits(DISK_FULL, key, record)
        return not is_refused and self.absorb(key, record)

    def close_gaps(self, key: ItemKey, record: bytes) -> None:
        """Close the history gaps of a record that all owners share, unless it has changed."""
        if self.held(key) == record:
            old = decode_record(record)
            whole: History = old.history.whole()
            self._store.put(key, encode_record(old._replace(history=whole)), None)

    def get(self, message: ReplicaGet) -> Message:
        """Return the record, its digest, or ReplicaSame if the sender already has it."""
        _, id, key, known = message
        if partition_of_key(key) not in self._ready:
            return self._refuse_read(id, NOT_READY)
        response: Message
        try:
            if known == DIGEST_ONLY:
                response = replica_digest(id, self._store.head(key, DIGEST_BYTES))
            elif known is None or known != self._store.head(key, DIGEST_BYTES):
                response = replica_record(id, self._store.get(key))
            else:
                response = ReplicaSame(REPLICA_SAME, id)
        except CorruptData:
            self._metrics.corrupt_records += 1
            self.damaged.append(key)
            return self._refuse_read(id, CORRUPT)
        self._metrics.replica_get_ok.count_instant()
        return response

    def _refuse_read(self, id: int, cause: str) -> Message:
        self._metrics.replica_get_failed.count_instant()
        return ReplicaRefused(REPLICA_REFUSED, id, cause)

    def get_many(self, message: ReplicaGets) -> list[bytes | None] | None:
        """Return as many digests and records as fit a message; None if `get` would refuse one."""
        _, _, digest_count, keys = message
        store = self._store
        if not set(map(partition_of_key, keys)) <= self._ready:
            return None
        try:
            found = [store.head(key, DIGEST_BYTES) for key in keys[:digest_count]]
            size = DIGEST_BYTES * len(found)
            for key in keys[digest_count:]:
                data = store.get(key)
                found.append(data)
                if data is not None and (size := size + len(data)) > BYTES_AT_ONCE_TARGET:
                    break
        except CorruptData:
            return None
        self._metrics.replica_get_ok.observe(0.0, len(found))
        return found

    def once_durable(self, key: ItemKey, answer: Send) -> list[Effect]:
        """Send a read response as soon as the item is durable."""
        if self._store.is_durable(key):
            return [answer]
        self._store.put_meta(BARRIER, b"", OnDurable(lambda _: [answer]))
        return []

    def scan(
        self,
        source: Source,
        message: ReplicaScan | RefillScan | RegisterScan,
        only_tables: AbstractSet[TableId] | None = None,
    ) -> Send:
        """Return one page of a partition for a rebuilding peer.

        `only_tables` restricts it to the tables that the peer may have.
        """
        partition, after = message.partition, message.after
        if isinstance(message, RegisterScan):
            tables = tuple(
                [id for id in message.tables if only_tables is None or id in only_tables]
            )
            found = self._read_ranges(list_register_ranges(partition, tables, after))
        elif only_tables is not None:
            tables = tuple(sorted(only_tables))
            bounds = [table_bounds(partition, table) for table in tables]
            ranges = [(max(after, first), until) for first, until in bounds if after < until]
            found = self._read_ranges(ranges + list_register_ranges(partition, tables, after))
        else:
            found = self._rows(partition, after)
        is_last = len(found) < PAGE_ITEMS_MAX
        return Send(source, self.build_page(source, message.id, partition, found, is_last))

    def build_page(
        self,
        source: Source,
        id: int,
        partition: PartitionId,
        found: list[tuple[ItemKey, bytes]],
        is_last: bool,
    ) -> ReplicaPage:
        """Return as many of a partition's rows as fit a page. `is_last`: no others follow."""
        size = 0
        items: list[tuple[ItemKey, bytes]] = []
        for key, record in found:
            size += len(key) + len(record)
            if items and size > PAGE_BYTES_MAX:
                break
            items.append((key, record))
        last = is_last and len(items) == len(found)
        kind, whole = REPLICA_PAGE, partition in self._ready
        if whole and self._has_corrupt_records(partition):
            kind = REPLICA_PARTIAL_PAGE
        whole = whole and self._is_valid_source(source, partition)
        floors = self._stale.floors([(partition, n) for n in self._replication_factors])
        return ReplicaPage(kind, id, tuple(items), last, whole, floors)

    def _has_corrupt_records(self, partition: PartitionId) -> bool:
        """Return whether scans of a partition omit corrupt records, and queue their repair."""
        found = self._store.damaged_keys
        if not found:
            return False
        spans = (partition_bounds(partition), register_bounds(partition))
        hit = [ItemKey(key) for key in found if any(low < key < high for low, high in spans)]
        if not hit and len(found) < DAMAGED_KEYS_MAX:
            return False
        self.damaged += hit
        return True

    def _rows(self, partition: PartitionId, after: ItemKey) -> list[tuple[ItemKey, bytes]]:
        """Return the next rows of a partition: records first, then strong registers."""
        first, until = partition_bounds(partition)
        ranges = [] if is_register_key(after) else [(after or first, until)]
        first, until = register_bounds(partition)
        return self._read_ranges([*ranges, (max(after, first), until)])

    def _read_ranges(self, ranges: list[tuple[ItemKey, ItemKey]]) -> list[tuple[ItemKey, bytes]]:
        """Return the first page of rows between these exclusive bounds."""
        found: list[tuple[ItemKey, bytes]] = []
        for first, until in ranges:
            if len(found) < PAGE_ITEMS_MAX:
                found += self._store.scan(first, until, PAGE_ITEMS_MAX - len(found))
        return found

    def persisted(self, acks: list[Ack], now_ms: float = 0.0) -> list[Effect]:
        """Acknowledge a durable log group, batching plain acknowledgements per coordinator."""
        effects: list[Effect] = []
        identical: dict[tuple[Source, bool], list[int]] = {}
        for source, id, merged, whole, requested_ms in acks:
            self._metrics.replica_put_ok.observe(now_ms - requested_ms)
            if merged is None:
                identical.setdefault((source, whole), []).append(id)
            else:
                effects.append(Send(source, ReplicaMerged(REPLICA_MERGED, id, merged)))
        for (source, whole), ids in identical.items():
            effects.append(send(source, replica_stored(tuple(ids), whole)))
        return effects


class _CannotStore(Exception):
    """The local record is corrupt and may not be replaced, or the store refuses the write."""
