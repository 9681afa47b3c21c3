"""Stores hints: records that a fallback node keeps for an unreachable owner (paper, section 4.6).

A hint is an ordinary record under the key FF×6 · name length · owner · item key. It shares the
store's log and is durable before it is acknowledged.

Invariants: there is one hint per (owner, item), into which later writes are merged. A hint is
deleted only if the owner has acknowledged exactly its current bytes.

At the size limit, or while leaving the cluster, a node refuses new hints and the coordinator tries
the next fallback. A leaving node accepts those without which a write would fail. Stored hints are
never evicted, but their expired values are stripped (`dynamo.repair.gc.hint_expiry`).
"""

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.due.index import PREFIX_BYTES
from dynamo.errors import CorruptData
from dynamo.messages.events import Ack, Disconnect, Effect, Send, Source
from dynamo.messages.kv import (
    DIGEST_ONLY,
    HINT_HANDOVER,
    REPLICA_DIGEST,
    REPLICA_RECORD,
    REPLICA_REFUSED,
    REPLICA_SAME,
    HintPut,
    ReplicaDigest,
    ReplicaGet,
    ReplicaRecord,
    ReplicaRefused,
    ReplicaSame,
)
from dynamo.metrics import Metrics
from dynamo.model.effective_tables import find_nearest_owners
from dynamo.model.keys import HINT_PREFIX, partition_bounds, partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.model.workers import count_nodes, node_of
from dynamo.ports import CORRUPT, DISK_FULL, NO_HINT, RecordStore
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record, has_valid_digest
from dynamo.records.record import RetryWindow, merge
from dynamo.records.touch_hints import add_touch_flag, holds_write, remove_touch_flag
from dynamo.repair.gc.due_times import find_hint_due
from dynamo.repair.recovery.boot import FORGOT
from dynamo.ring.joint import Rings, leaving
from dynamo.ring.quorums import count_needed

HINTS_FULL = "hints full"
"""Refusal cause: the hints have reached their size limit."""
LEAVING = "leaves the cluster"
"""Refusal cause: this node must deliver its hints before it can leave."""
READDRESSING = "looks through its hints"
"""Refusal cause: hints are still being readdressed after a ring change."""
PREFIX = HINT_PREFIX
"""Takes the place of an item key's partition and table. No table has this id."""
PAGE_ITEMS = 32
"""Hints per store scan."""
RECOUNTED_HINTS = 256
"""The most hints that are read in one step to correct an owner's usage."""
_ALL_HINTS = ItemKey(PREFIX), ItemKey(PREFIX + b"\xff")


class Hint(NamedTuple):
    owner: NodeId
    key: ItemKey
    record: bytes

    @property
    def owner_record(self) -> bytes:
        """The record as an owner is to store it."""
        return remove_touch_flag(self.record)


class LocalCopies(NamedTuple):
    """The merge of a node's record and hints for one item."""

    record: bytes | None
    refusal: str = ""
    """Why the result is unknown, in which case `record` is None."""


class HintUsage(NamedTuple):
    """The number and size of one owner's hints."""

    hints: int
    bytes_held: int


NO_USAGE = HintUsage(0, 0)


class HintStore:
    def __init__(
        self,
        me: NodeId,
        rings: Rings,
        store: RecordStore,
        tables: Mapping[TableId, TableConfig],
        window: RetryWindow,
        bytes_max: int,
        metrics: Metrics,
        dropped: Callable[[PartitionId], None],
        list_up: Callable[[], Collection[NodeId]] | None = None,
        previous: HintStore | None = None,
    ) -> None:
        """Hints are in no Merkle tree, so `store` is the plain store. `dropped` is called with the
        partition of each deleted hint. `list_up` returns the responsive peers; by default all.
        The counts carry over from the `previous` epoch; without one, every hint is read."""
        self.me, self._rings, self._store, self._tables = me, rings, store, tables
        self._members = frozenset(rings.members) - {me}
        self._leaving = leaving(rings.ring, rings.target)
        self._is_leaving = me in self._leaving
        self._window, self._bytes_max, self._metrics = window, bytes_max, metrics
        self._dropped, self._list_up = dropped, list_up or (lambda: self._members)
        self._usage: dict[NodeId, HintUsage] = (
            previous._usage if previous else _measure_usage(store)
        )
        self._overcounted: set[NodeId] = previous._overcounted if previous else set()
        """The owners whose usage may include corrupt hints that were deleted."""
        self._to_readdress = [] if rings.never_changed else sorted(self._usage)
        """Owners whose hints may be for items that they no longer own."""
        self._readdress_after = ItemKey(b"")
        self._handovers: dict[NodeId, bool] = {}
        """The owners without a new hint since their handover began, and whether it has ended."""

    def kept(self) -> dict[NodeId, HintUsage]:
        """Return the usage of each owner that has hints."""
        return self._usage

    def bytes_held(self) -> int:
        """Return the total size of the hints' keys and records."""
        return sum(usage.bytes_held for usage in self._usage.values())

    def count(self) -> int:
        return sum(usage.hints for usage in self._usage.values())

    def owed(self) -> int:
        """Return the number of hints to deliver or hand over before this node may leave."""
        if self._to_readdress:
            return self.count()
        return sum(self._usage[owner].hints for owner in self.list_owed())

    def list_owed(self) -> list[NodeId]:
        """Return the owners of those hints. A leaving node's are copied for the new owners."""
        owners = sorted(self._usage.keys() - {*self._leaving})
        return [owner for owner in owners if not self._handovers.get(owner)]

    def begin_handover(self, owner: NodeId) -> None:
        """Call before copying an owner's hints to members that stay (`leaver`)."""
        self._handovers[owner] = False

    def finish_handover(self, owner: NodeId) -> None:
        """Stop owing an owner's hints, unless one has been stored since `begin_handover`."""
        if owner in self._handovers:
            self._handovers[owner] = True

    def keep(self, source: Source, message: HintPut, now_ms: float) -> list[Effect]:
        """Store a coordinator's hint. `Replica.persisted` acknowledges it when it is durable."""
        kind, id, key, record, base, owner = message
        if not has_valid_digest(record):
            return [Disconnect(source, "record digest mismatch")]
        if table_of_key(key) not in self._tables or owner not in self._members:
            return self._refuse(source, id, "unknown table or owner")
        if self._is_leaving and not self._is_last_resort(key):
            return self._refuse(source, id, LEAVING)
        try:
            cause = self._store.refusal()
            if cause is not None and (cause != DISK_FULL or not _is_delete(record)):
                return self._refuse(source, id, cause)
            hint = Hint(owner, key, record)
            ack = Ack(source, id, None, True, now_ms)
            is_stored = self.take(hint, base, ack, bounded=kind != HINT_HANDOVER)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        return [] if is_stored else self._refuse(source, id, HINTS_FULL)

    def take(self, hint: Hint, base: bytes, token: Hashable, *, bounded: bool = True) -> bool:
        """Merge a hint into the store; return False at the size limit. Raises CorruptData."""
        store_key = hint_key(hint.owner, hint.key)
        stored = self._read_or_drop(store_key)
        merged = hint.record if stored is None else self._merge_hints(stored, hint, base)
        growth = len(merged) - len(stored) if stored is not None else len(store_key) + len(merged)
        if bounded and growth > 0 and self.bytes_held() + growth > self._bytes_max:
            return False
        self._store.put(store_key, merged, token)
        self._handovers.pop(hint.owner, None)
        self._adjust_usage(hint.owner, 0 if stored is not None else 1, growth)
        self._metrics.hints_kept += 1
        if (due := find_hint_due(merged)) is not None:
            due_key = build_due_key(hint.owner, hint.key)
            self._store.due_index.record_write(due_key, find_hint_due(stored), due)
        return True

    def rewrite(self, owner: NodeId, key: ItemKey, change: Callable[[bytes], bytes]) -> None:
        """Apply a function to a hint's record, unless the hint has been delivered."""
        store_key = hint_key(owner, key)
        stored = self._read_or_drop(store_key)
        if stored is not None and (after := change(stored)) is not stored:
            self._store.put(store_key, after, None)
            self._adjust_usage(owner, 0, len(after) - len(stored))

    def refuses(self, owner: NodeId, key: ItemKey, size: int) -> str:
        """Return why `keep_own` may not store `size` bytes, or an empty string."""
        if self._is_leaving and not self._is_last_resort(key):
            return LEAVING
        if self._to_readdress:
            return READDRESSING
        store_key = hint_key(owner, key)
        stored = self._read_or_drop(store_key)
        growth = size - len(stored) if stored is not None else len(store_key) + size
        return HINTS_FULL if growth > 0 and self.bytes_held() + growth > self._bytes_max else ""

    def keep_own(
        self, owner: NodeId, key: ItemKey, record: bytes, base: bytes, token: Hashable
    ) -> None:
        """Store a write that this node coordinates as a non-owner.

        FORGOT is logged first, because a later boot will not find these dots in its records.
        """
        self._store.put_meta(FORGOT, b"1")
        self.take(Hint(owner, key, record), base, token, bounded=False)

    def get(self, source: Source, message: ReplicaGet) -> Send | None:
        """Serve a sloppy read from hints, or return None if this node is an owner.

        Without a hinted write the read is refused: that does not show that the item is absent.
        """
        owners = self._owners(message.key)
        if owners is None or self.me in owners:
            return None
        try:
            return _build_response(source, message, self.find_writes(message.key, owners))
        except CorruptData:
            return Send(source, ReplicaRefused(REPLICA_REFUSED, message.id, CORRUPT))

    def get_all(self, source: Source, message: ReplicaGet, answer: Send) -> Send:
        """Respond with the merge of an item's local copies, for gap compaction or outcome lookup.

        Unlike `get`, this includes a former owner's record and an owner's hints. `answer` is the
        response to an ordinary replica read; an owner that is not ready or has no copy returns it.
        """
        owners = self._owners(message.key)
        if owners is None:
            return answer
        everything = self.everything(message.key)
        if everything.refusal:
            return Send(source, ReplicaRefused(REPLICA_REFUSED, message.id, everything.refusal))
        refused = type(answer.message) is ReplicaRefused
        if self.me in owners and (refused or everything.record is None):
            return answer
        return _build_response(source, message, everything.record)

    def everything(self, key: ItemKey) -> LocalCopies:
        """Merge the item's hints and local record, even one from an earlier ring."""
        owners = self._owners(key)
        assert owners is not None, "unknown table or partition"
        if self._to_readdress:
            return LocalCopies(None, READDRESSING)
        try:
            return LocalCopies(self.held(key, owners, with_own=True))
        except CorruptData:
            return LocalCopies(None, CORRUPT)

    def held(
        self, key: ItemKey, owners: tuple[NodeId, ...], *, with_own: bool = False
    ) -> bytes | None:
        """Merge the item's hints and, `with_own`, the local record. Raises CorruptData."""
        records = self._read_hints(key, owners)
        if with_own and (own := self._store.get(key)) is not None:
            records.append(own)
        return self._merge_all(key, records)

    def find_writes(self, key: ItemKey, owners: tuple[NodeId, ...]) -> bytes | None:
        """Like `held`, but None unless the hints may stand for an owner (`records.touch_hints`)."""
        records = self._read_hints(key, owners)
        return self._merge_all(key, records) if any(map(holds_write, records)) else None

    def _read_hints(self, key: ItemKey, owners: tuple[NodeId, ...]) -> list[bytes]:
        found = [self._store.get(hint_key(owner, key)) for owner in owners if owner in self._usage]
        return [record for record in found if record is not None]

    def _merge_all(self, key: ItemKey, records: list[bytes]) -> bytes | None:
        merged = None
        for record in map(remove_touch_flag, records):
            merged = record if merged is None else self._merge(key, merged, record, b"")
        return merged

    def page(self, owner: NodeId, after: ItemKey) -> list[Hint]:
        """Return an owner's next hints after an item key; an empty key starts at the first."""
        first = hint_key(owner, after)
        until = hint_key(owner, ItemKey(PREFIX))
        found = self._store.scan(first, until, PAGE_ITEMS)
        return [
            Hint(owner, ItemKey(store_key[len(first) - len(after) :]), r) for store_key, r in found
        ]

    def has_hints_for(self, partition: PartitionId) -> bool:
        first, until = partition_bounds(partition)
        return any(
            self._store.scan(hint_key(owner, first), hint_key(owner, until), 1)
            for owner in self._usage
        )

    def delivered(self, hint: Hint) -> bool:
        """Delete an acknowledged hint unless it has changed; return whether it was deleted."""
        if self._read_or_drop(hint_key(hint.owner, hint.key)) != hint.record:
            return False
        self._remove(hint)
        self._metrics.hints_delivered += 1
        return True

    def list_co_owners(self, hint: Hint) -> tuple[list[NodeId], int]:
        """Return the other owners in the ring and region of a hint's owner, and W-1."""
        table, rings = self._tables.get(table_of_key(hint.key)), self._rings
        if table is None:
            return [], 0
        for ring in rings.ring, rings.target or rings.ring:
            for group in table.quorum_groups:
                owners = ring.preference_list(partition_of_key(hint.key), group)
                if hint.owner in owners:
                    return [node for node in owners if node != hint.owner], table.w - 1
        return [], 0

    def list_successors(self, hint: Hint) -> tuple[list[NodeId], int]:
        """Return the members that may take over a hint, fallbacks first, and how many must.

        They stay, and are in its owner's region. W nodes are needed, or all if there are fewer.
        """
        table = self._tables.get(table_of_key(hint.key))
        if table is None:
            return [], 0
        rings = self._rings
        partition = partition_of_key(hint.key)
        region = rings.region_of(hint.owner)
        members = (
            *rings.non_owners(partition, table.placement),
            *rings.owners(partition, table.placement),
        )
        neighbours = rings.members_in(() if region is None else (region.slot,))
        staying = {*neighbours}.difference(self._leaving)
        others = [at for at in members if at in staying and node_of(at) != node_of(hint.owner)]
        return others, min(count_needed(table, table.w), max(count_nodes(others), 1))

    def drop(self, hint: Hint) -> None:
        """Delete a hint of a dropped table."""
        self._remove(hint)

    def drop_corrupt(self, owner: NodeId) -> None:
        """Delete an owner's corrupt hints. As after a disk loss, the other copies remain."""
        first, damaged = hint_key(owner, ItemKey(b"")), self._store.damaged_keys
        self._delete_corrupt(owner, [ItemKey(key) for key in damaged if key.startswith(first)])

    def needs_readdressing(self) -> bool:
        return bool(self._to_readdress)

    def readdress(self, absorb: Callable[[ItemKey, bytes], object]) -> None:
        """Copy the next page of hints to the items' new owners.

        Copies are logged before deletes, so a crash loses nothing.
        """
        owner = self._to_readdress[-1]
        page = self.page(owner, self._readdress_after)
        for hint in page:
            self._readdress_hint(hint, absorb)
        self._readdress_after = page[-1].key if page else ItemKey(b"")
        if not page:
            self._to_readdress.pop()
            if owner in self._usage and owner not in self._members:  # it gets no delivery
                self.drop_corrupt(owner)

    def _readdress_hint(self, hint: Hint, absorb: Callable[[ItemKey, bytes], object]) -> None:
        """Readdress one hint. The original stays during a change, which may be cancelled."""
        table = self._tables.get(table_of_key(hint.key))
        if table is None:  # it was dropped: `dynamo.repair.gc.dropped_tables` removes it
            return
        rings, partition = self._rings, partition_of_key(hint.key)
        ring, nearest = rings.target or rings.ring, find_nearest_owners(table)
        if hint.owner in ring.preference_list(partition, table.placement):
            return
        current, final = rings.owners(partition, nearest), ring.preference_list(partition, nearest)
        for owner in final if hint.owner in current else current:
            if owner == self.me:
                absorb(hint.key, hint.owner_record)
            else:
                self.take(hint._replace(owner=owner), b"", None, bounded=False)
        if hint.owner not in current:
            self._remove(hint)

    def _is_last_resort(self, key: ItemKey) -> bool:
        """Return whether a write may depend on this node's hint.

        An owner is sent a hint only if no fallback is left
        (design/membership.md#availability-during-a-change).
        """
        owners, table = self._owners(key), self._tables[table_of_key(key)]
        if owners is None or self.me in owners:
            return owners is not None
        rings, place = self._rings, (partition_of_key(key), table.serving)
        others = {*rings.owners(*place), *rings.non_owners(*place)}.difference(self._leaving)
        return count_nodes(others.intersection(self._list_up())) < count_needed(table, table.w)

    def _owners(self, key: ItemKey) -> tuple[NodeId, ...] | None:
        """Return an item's owners, or None for an unknown table or partition."""
        table, partition = self._tables.get(table_of_key(key)), partition_of_key(key)
        if table is None or partition >= self._rings.ring.partitions:
            return None
        return self._rings.owners(partition, table.placement)

    def validate(self) -> None:
        """Assert that the usage matches the store. Reads every hint."""
        measured = _measure_usage(self._store)
        for owner in self._usage.keys() | measured.keys():
            counted, actual = self._usage.get(owner, NO_USAGE), measured.get(owner, NO_USAGE)
            is_above = owner in self._overcounted and counted >= actual
            assert counted == actual or is_above, "hints were miscounted"

    def _read_or_drop(self, store_key: ItemKey) -> bytes | None:
        """Return a stored hint. A corrupt one is deleted and counts as missing."""
        try:
            return self._store.get(store_key)
        except CorruptData:
            self._metrics.corrupt_records += 1
            self._delete_corrupt(parse_hint_key(store_key)[0], [store_key])
            return None

    def _delete_corrupt(self, owner: NodeId, store_keys: list[ItemKey]) -> None:
        """Delete corrupt hints, which the usage may or may not include.

        If the owner has too many hints to recount now, its usage stays too high until the end of
        their delivery, which calls `drop_corrupt`.
        """
        for store_key in store_keys:
            self._store.delete(store_key, None)
            self._dropped(partition_of_key(parse_hint_key(store_key)[1]))
        first, until = hint_key(owner, ItemKey(b"")), hint_key(owner, ItemKey(PREFIX))
        if len(self._store.scan_keys(first, until, RECOUNTED_HINTS + 1)) > RECOUNTED_HINTS:
            self._overcounted.add(owner)
            return
        self._overcounted.discard(owner)
        before = self._usage.pop(owner, NO_USAGE)
        self._usage.update(_measure_usage(self._store, first, until))
        self._metrics.hints_lost += before.hints - self._usage.get(owner, NO_USAGE).hints

    def _merge_hints(self, stored: bytes, hint: Hint, base: bytes) -> bytes:
        """Merge two hints. The result holds a write if either does."""
        merged = self._merge(hint.key, remove_touch_flag(stored), hint.owner_record, base)
        return merged if holds_write(stored) or holds_write(hint.record) else add_touch_flag(merged)

    def _merge(self, key: ItemKey, stored: bytes, record: bytes, base: bytes) -> bytes:
        """Merge two records. If `base` is the stored digest, `record` supersedes it."""
        if stored[:DIGEST_BYTES] == base or stored == record:
            return record
        old, incoming = decode_record(stored), decode_record(record)
        rule = self._tables[table_of_key(key)].conflict_rule
        merged = merge(old, incoming, rule, self._window)
        if merged is incoming:
            return record
        return stored if merged is old else encode_record(merged)

    def _adjust_usage(self, owner: NodeId, hints: int, size: int) -> None:
        usage = self._usage.pop(owner, NO_USAGE)
        if usage.hints + hints:
            self._usage[owner] = HintUsage(usage.hints + hints, usage.bytes_held + size)

    def _remove(self, hint: Hint) -> None:
        store_key = hint_key(hint.owner, hint.key)
        self._store.delete(store_key, None)
        self._dropped(partition_of_key(hint.key))
        self._adjust_usage(hint.owner, -1, -len(store_key) - len(hint.record))

    def _refuse(self, source: Source, id: int, cause: str) -> list[Effect]:
        self._metrics.hints_refused += 1
        return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, cause))]


def hint_key(owner: NodeId, key: ItemKey) -> ItemKey:
    """Return a hint's store key. The hints of one owner are contiguous."""
    name = owner.encode()
    return ItemKey(PREFIX + bytes([len(name)]) + name + key)


def parse_hint_key(store_key: ItemKey) -> tuple[NodeId, ItemKey]:
    end = len(PREFIX) + 1 + store_key[len(PREFIX)]
    return NodeId(store_key[len(PREFIX) + 1 : end].decode()), ItemKey(store_key[end:])


def build_due_key(owner: NodeId, key: ItemKey) -> ItemKey:
    """Return a hint's key in the due index, which must begin with the partition and table."""
    return ItemKey(key[:PREFIX_BYTES] + owner.encode() + b"\0" + key[PREFIX_BYTES:])


def parse_due_key(due_key: ItemKey) -> tuple[NodeId, ItemKey]:
    owner, _, rest = due_key[PREFIX_BYTES:].partition(b"\0")
    return NodeId(owner.decode()), ItemKey(due_key[:PREFIX_BYTES] + rest)


def is_hint_key(key: bytes) -> bool:
    return key.startswith(PREFIX)


def _measure_usage(
    store: RecordStore, after: ItemKey = _ALL_HINTS[0], until: ItemKey = _ALL_HINTS[1]
) -> dict[NodeId, HintUsage]:
    usage: dict[NodeId, HintUsage] = {}
    for store_key, record in _scan_hints(store, after, until):
        owner, _ = parse_hint_key(store_key)
        count, size = usage.get(owner, NO_USAGE)
        usage[owner] = HintUsage(count + 1, size + len(store_key) + len(record))
    return usage


def _scan_hints(
    store: RecordStore, after: ItemKey, until: ItemKey
) -> Iterator[tuple[ItemKey, bytes]]:
    while True:
        page = store.scan(after, until, PAGE_ITEMS)
        yield from page
        if len(page) < PAGE_ITEMS:
            return
        after = page[-1][0]


def _build_response(source: Source, message: ReplicaGet, record: bytes | None) -> Send:
    """Respond as a replica with this record would, or with NO_HINT."""
    _, id, _, known = message
    if record is None:
        return Send(source, ReplicaRefused(REPLICA_REFUSED, id, NO_HINT))
    if known == DIGEST_ONLY:
        return Send(source, ReplicaDigest(REPLICA_DIGEST, id, record[:DIGEST_BYTES]))
    if known == record[:DIGEST_BYTES]:
        return Send(source, ReplicaSame(REPLICA_SAME, id))
    return Send(source, ReplicaRecord(REPLICA_RECORD, id, record))


def _is_delete(record: bytes) -> bool:
    """Return whether the record has no live value. Raises CorruptData."""
    return all(value.payload is None for value in decode_record(record).values)
