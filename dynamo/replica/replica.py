"""A replica: merges what it is sent into what it holds, never overwrites.

    incoming knows all that mine knows   ->  stored byte for byte, `stored`
    otherwise                            ->  the join is stored,   `merged` with the join

An acknowledgement leaves only when the log group that holds the record is durable; all of one
group go back to a coordinator in one message. Merging never refuses: limits bind clients, not
replicas.
"""

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Final, Protocol

from dynamo.component import OnDurable
from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.messages.anti_entropy import Floor
from dynamo.messages.batch import (
    BYTES_AT_ONCE_TARGET,
    REPLICA_PUTS_STORED,
    ReplicaGets,
    ReplicaPuts,
    ReplicaPutsStored,
)
from dynamo.messages.events import Ack, Disconnect, Effect, Send, Source
from dynamo.messages.factories import ack, replica_digest, replica_record
from dynamo.messages.kv import (
    DIGEST_ONLY,
    REPLICA_MERGED,
    REPLICA_PAGE,
    REPLICA_PARTIAL_PAGE,
    REPLICA_REFUSED,
    REPLICA_SAME,
    REPLICA_STORED,
    ReplicaGet,
    ReplicaMerged,
    ReplicaPage,
    ReplicaPut,
    ReplicaRefused,
    ReplicaSame,
    ReplicaScan,
    ReplicaStored,
)
from dynamo.messages.registry import Message
from dynamo.metrics import Metrics
from dynamo.model.causal_history import EMPTY, History
from dynamo.model.keys import (
    is_register_key,
    partition_bounds,
    partition_of_key,
    register_bounds,
    table_of_key,
)
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.ports import (
    BARRIER,
    COPIED,
    CORRUPT,
    DAMAGED_KEYS_MAX,
    DISK_FULL,
    OTHER_BASE,
    UNKNOWN_TABLE,
    RecordStore,
)
from dynamo.protocol import PROTOCOL_10, PROTOCOL_MIN
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record, verified
from dynamo.records.patch import is_patch, patched
from dynamo.records.record import (
    NOTHING,
    VOID,
    Record,
    RetryWindow,
    merge,
    reduced,
    supersedes,
    was_applied,
)

PAGE_ITEMS_MAX: Final = 256
PAGE_BYTES_MAX: Final = 1 << 20
LACKING_PAGES: Final = 20
"""Scans by protocol 9 peers, which cannot read partial pages, that a partition with a corrupt
record declines. Raising it leaves more time for the repair; lowering it ends their wait sooner."""


class Stale(Protocol):
    """What a node knows to have been removed (dynamo.repair.gc.stable_vectors)."""

    @property
    def known(self) -> AbstractSet[bytes]:
        """The partitions, two bytes each, of which it knows anything; the same set for ever."""

    def without_stale(self, key: ItemKey, record: Record, mine: Record | None) -> Record | None:
        """What of an incoming record is not stale, beside the one held here; None for nothing."""

    def floors(self, names: Iterable[tuple[PartitionId, int]]) -> tuple[Floor, ...]:
        """Up to when nobody can tell what became of writes, by partition and N."""


class Replica:
    """Puts, gets and scans that peers (and reading clients) ask of this node's copies."""

    def __init__(
        self,
        store: RecordStore,
        tables: dict[TableId, TableConfig],
        window: RetryWindow,
        ready: AbstractSet[PartitionId],
        metrics: Metrics,
        forgetting: Callable[[PartitionId, History], History],
        stale: Stale,
        vouches: Callable[[Source, PartitionId], bool] = lambda source, partition: True,
    ) -> None:
        """`ready`: the partitions that count for reads, at any moment. `forgetting`: a history in
        which this node admits what dots of its own it may have forgotten. `stale` knows what of
        an incoming record was removed here; `vouches` whether a copy of this one may count."""
        self._store, self._tables, self._window = store, tables, window
        self._ready, self._metrics, self._forgetting = ready, metrics, forgetting
        self._stale, self._removed_from, self._vouches = stale, stale.known, vouches
        self._numbers = sorted({table.n for table in tables.values()})
        self._lacked: dict[PartitionId, int] = {}
        """How often a copy was told that something damaged is missing."""
        self.damaged: list[ItemKey] = []
        """Items whose record was found damaged here, for the kernel to take and have repaired."""

    def put(
        self,
        source: Source,
        message: ReplicaPut,
        now_ms: float = 0.0,
        *,
        complete: bool = False,
        late: bool = False,
    ) -> list[Effect]:
        """Merge a coordinator's record; it is acknowledged by `persisted`. A full store refuses,
        so that memory has a bound here too; but not a delete while the disk's reserve lasts.
        `complete`: the record may take the place of one that is damaged here (`joined`); `late`: it
        comes from a former owner; what this one has promised never to apply is left out."""
        _, id, key, record, base = message
        if not verified(record):
            return [Disconnect(source, "a record's digest does not fit its bytes")]
        if table_of_key(key) not in self._tables:
            return self._refused(source, id, UNKNOWN_TABLE)
        try:
            if is_patch(record):
                before = self.held(key)
                if before is None or before[:DIGEST_BYTES] != base:
                    return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, OTHER_BASE))]
                record = patched(before, record)
            cause = self._store.refusal()
            if cause is not None and (cause != DISK_FULL or not _is_delete(record)):
                return self._refused(source, id, cause)
            if late:
                record = self._without_fenced(key, record)
            data, alike = self.joined(key, record, base, complete=complete)
        except _DamagedHere:
            return self._refused(source, id, CORRUPT)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        whole = partition_of_key(key) in self._ready
        if data is None:
            return [Send(source, ReplicaStored(REPLICA_STORED, (id,), whole))]
        told = ack(source, id, None if alike else data, whole, now_ms)
        if late and data == self._store.get(key):
            self._store.put_meta(BARRIER, b"", told)  # nobody need hear of it as of a change
        else:
            self._store.put(key, data, told)
        return []

    def put_many(self, source: Source, message: ReplicaPuts, now_ms: float) -> list[Effect]:
        """The same for a coordinator's whole group; told in one word, when all of it is durable,
        which items were merged, and which refused."""
        _, id, items = message
        whole, cause = True, self._store.refusal()
        merged: list[int] = []
        refused: list[int] = []
        for place, (key, record, base) in enumerate(items):
            if not verified(record):
                return [Disconnect(source, "a record's digest does not fit its bytes")]
            try:
                if table_of_key(key) not in self._tables or cause is not None:
                    raise _DamagedHere
                data, alike = self.joined(key, record, base)
            except _DamagedHere:
                refused.append(place)
                continue
            except CorruptData as error:
                return [Disconnect(source, str(error))]
            whole &= partition_of_key(key) in self._ready
            if data is not None:
                self._store.put(key, data, None)
                if not alike:
                    merged.append(place)
        stored = ReplicaPutsStored(REPLICA_PUTS_STORED, id, whole, tuple(merged), tuple(refused))
        answer, taken = [Send(source, stored)], len(items) - len(refused)
        self._store.put_meta(
            BARRIER, b"", OnDurable(lambda at: self._told(answer, taken, at - now_ms))
        )
        return []

    def _told(self, answer: list[Send], taken: int, took_ms: float) -> list[Send]:
        self._metrics.replica_put_ok.observe(took_ms, taken)
        return answer

    def _without_fenced(self, key: ItemKey, record: bytes) -> bytes:
        """A record without the writes that this owner has promised never to apply: whoever asked
        what became of them was told so, and a former owner's copy must not prove that wrong.

        Nor does it say any more what was replaced: nobody can tell what of it by those writes."""
        mine = self.held(key)
        held = NOTHING if mine is None else decode_record(mine)
        told = decode_record(record)
        if not was_applied(held.operations, told):
            return record
        fenced = {operation for operation, state in held.operations.items() if state == VOID}
        values = tuple(value for value in told.values if value.operation not in fenced)
        history = EMPTY
        for value in values:
            history = history.with_lone_dot(value.actor, value.counter)
        stay = fenced.union([value.operation for value in held.values])
        kept = {each: state for each, state in told.operations.items() if each not in stay}
        retried = tuple(each for each in told.retried if each not in fenced)
        kept_of = reduced(told, values, kept)
        return encode_record(kept_of._replace(history=history, retried=retried))

    def _refused(self, source: Source, id: int, cause: str) -> list[Effect]:
        self._metrics.replica_put_failed.count_instant()
        return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, cause))]

    def joined(
        self, key: ItemKey, record: bytes, base: bytes = b"", *, complete: bool = False
    ) -> tuple[bytes | None, bool]:
        """What this replica holds after merging `record`, and whether that is `record` itself;
        None for what is known here and removed since.

        A record built on exactly what is held here knows all of it: nothing need be decoded.

        What is damaged here had perhaps been acknowledged, so only a record that is `complete`, the
        join of N-W+1 other owners, takes its place: another one would count in reads and know less
        than it should. While the partition is rebuilt it counts in none, and any record will do.

        Raises CorruptData if the incoming bytes are no record.
        """
        try:
            mine = self._store.get(key)
        except CorruptData:
            self._metrics.corrupt_records += 1
            return self._instead_of_damaged(key, record, complete), False
        may_be_stale = key[:2] in self._removed_from
        if mine is None and not may_be_stale:
            return record, True
        if mine is not None and (mine[:DIGEST_BYTES] == base or mine == record):
            return record, True
        incoming = decode_record(record)
        try:
            old = None if mine is None else decode_record(mine)
        except CorruptData:
            return self._instead_of_damaged(key, record, complete), False
        if may_be_stale:
            fresh = self._stale.without_stale(key, incoming, old)
            if fresh is None:
                return None, True
            if fresh is not incoming:
                return self._join(key, mine, old, encode_record(fresh), fresh)[0], False
        return self._join(key, mine, old, record, incoming)

    def _join(
        self,
        key: ItemKey,
        mine: bytes | None,
        old: Record | None,
        record: bytes,
        incoming: Record,
    ) -> tuple[bytes, bool]:
        """The join, as bytes and decoded, and whether that is the incoming one itself."""
        if mine is None or old is None or supersedes(incoming, old):
            return record, True
        table = self._tables.get(table_of_key(key))
        rule = "siblings" if table is None else table.conflict_rule
        joined = merge(old, incoming, rule, self._window)
        return (mine if joined is old else encode_record(joined)), False

    def _instead_of_damaged(self, key: ItemKey, record: bytes, complete: bool) -> bytes:
        """The incoming record where this node's own is damaged: it says that dots of this node
        which it does not cover were forgotten here, for other owners may hold them."""
        if not complete and partition_of_key(key) in self._ready:
            self.damaged.append(key)
            raise _DamagedHere
        known = decode_record(record)
        history = self._forgetting(partition_of_key(key), known.history)
        return encode_record(known._replace(history=history))

    def held(self, key: ItemKey) -> bytes | None:
        """This replica's record; one that is damaged counts as missing, to be repaired."""
        try:
            return self._store.get(key)
        except CorruptData:
            self._metrics.corrupt_records += 1
            return None

    def absorb(self, key: ItemKey, record: bytes, *, copied: bool = False) -> bool:
        """Merge a record that rebuilding or an exchange brought; whether it said anything new.
        `copied`: only here. Raises CorruptData."""
        if not verified(record):
            raise CorruptData("a record's digest does not fit its bytes")
        try:
            data, _ = self.joined(key, record)
        except _DamagedHere:
            return False
        if data is None or data == self.held(key):
            return False
        self._store.put(key, data, COPIED if copied else None)
        return True

    def make_whole(self, key: ItemKey, record: bytes) -> None:
        """Close the gaps of a record that all owners hold alike, if it is still the newest."""
        if self.held(key) == record:
            old = decode_record(record)
            whole: History = old.history.whole()
            self._store.put(key, encode_record(old._replace(history=whole)), None)

    def get(self, message: ReplicaGet) -> Message:
        """This replica's record, or word that it is the one already known."""
        _, id, key, known = message
        if partition_of_key(key) not in self._ready:
            self._metrics.replica_get_failed.count_instant()
            return ReplicaRefused(REPLICA_REFUSED, id, "rebuilding or not an owner")
        try:
            if known is not None:
                digest = self._store.head(key, DIGEST_BYTES)
                if known in (DIGEST_ONLY, digest):
                    self._metrics.replica_get_ok.count_instant()
                    if known == DIGEST_ONLY:
                        return replica_digest(id, digest)
                    return ReplicaSame(REPLICA_SAME, id)
            record = self._store.get(key)
        except CorruptData:
            self._metrics.corrupt_records += 1
            self._metrics.replica_get_failed.count_instant()
            self.damaged.append(key)
            return ReplicaRefused(REPLICA_REFUSED, id, CORRUPT)
        self._metrics.replica_get_ok.count_instant()
        return replica_record(id, record)

    def get_many(self, message: ReplicaGets) -> list[bytes | None] | None:
        """Digests and records, as far as a message goes; None if `get` would refuse any."""
        _, _, brief, keys = message
        found: list[bytes | None] = []
        store, size = self._store, 0
        for place, key in enumerate(keys):
            if partition_of_key(key) not in self._ready:
                return None
            try:
                data = store.head(key, DIGEST_BYTES) if place < brief else store.get(key)
            except CorruptData:
                return None
            found.append(data)
            size += 0 if data is None else len(data)
            if size > BYTES_AT_ONCE_TARGET:
                break
        self._metrics.replica_get_ok.observe(0.0, len(found))
        return found

    def once_durable(self, key: ItemKey, answer: Send) -> list[Effect]:
        """What `get` has answered about an item, at once or as soon as no crash takes it back."""
        if self._store.is_durable(key):
            return [answer]
        self._store.put_meta(BARRIER, b"", OnDurable(lambda _: [answer]))
        return []

    def scan(self, source: Source, message: ReplicaScan, protocol: int = PROTOCOL_MIN) -> Effect:
        """One page of a partition, for a node that rebuilds it over a link of that `protocol`."""
        found = self._rows(message.partition, message.after)
        size = 0
        items: list[tuple[ItemKey, bytes]] = []
        for key, record in found:
            size += len(key) + len(record)
            if items and size > PAGE_BYTES_MAX:
                break
            items.append((key, record))
        last = len(items) == len(found) < PAGE_ITEMS_MAX
        kind, whole = REPLICA_PAGE, message.partition in self._ready
        if whole and self._lacks(message.partition):
            if protocol >= PROTOCOL_10:
                kind = REPLICA_PARTIAL_PAGE
            else:
                self._lacked[message.partition] = self._lacked.get(message.partition, 0) + 1
                whole = self._lacked[message.partition] > LACKING_PAGES
        whole = whole and self._vouches(source, message.partition)
        floors = self._stale.floors([(message.partition, n) for n in self._numbers])
        page = ReplicaPage(kind, message.id, tuple(items), last, whole, floors)
        return Send(source, page)

    def _lacks(self, partition: PartitionId) -> bool:
        """Return whether scans of a partition omit corrupt records, and queue their repair."""
        found = self._store.damaged_keys
        if not found:
            return False
        spans = (partition_bounds(partition), register_bounds(partition))
        hit = [ItemKey(key) for key in found if any(low < key < high for low, high in spans)]
        if not hit and len(found) < DAMAGED_KEYS_MAX:
            self._lacked.pop(partition, None)
            return False
        self.damaged += hit
        return True

    def _rows(self, partition: PartitionId, after: ItemKey) -> list[tuple[ItemKey, bytes]]:
        """The next records of a partition, and behind them the registers of its strong items."""
        (first, until), found = partition_bounds(partition), []
        if not is_register_key(after):
            found = self._store.scan(after or first, until, PAGE_ITEMS_MAX)
        if len(found) < PAGE_ITEMS_MAX:
            first, until = register_bounds(partition)
            left = PAGE_ITEMS_MAX - len(found)
            found += self._store.scan(max(after, first), until, left)
        return found

    def persisted(self, acks: list[Ack], now_ms: float = 0.0) -> list[Effect]:
        """Acknowledge a durable group: one message per coordinator for all that is alike."""
        observe = self._metrics.replica_put_ok.observe
        effects: list[Effect] = []
        alike: dict[tuple[Source, bool], list[int]] = {}
        for source, id, merged, whole, asked_ms in acks:
            observe(now_ms - asked_ms)
            if merged is None:
                alike.setdefault((source, whole), []).append(id)
            else:
                effects.append(Send(source, ReplicaMerged(REPLICA_MERGED, id, merged)))
        for (source, whole), ids in alike.items():
            effects.append(Send(source, ReplicaStored(REPLICA_STORED, tuple(ids), whole)))
        return effects


class _DamagedHere(Exception):
    """This replica's own record is damaged, and what came may not take its place; or it takes
    nothing now."""


def _is_delete(record: bytes) -> bool:
    """Whether no live value is in it. Raises CorruptData."""
    return all(value.payload is None for value in decode_record(record).values)
