"""Version vectors that prove when a tombstone may be removed (design/repair.md#tombstone-gc).

    seen vector     per node and tree: every dot up to it has been in the node's records
    stable vector   the pointwise minimum of all owners' durable seen vectors

A tombstone whose history the stable vector covers has reached every owner and can be removed. A
late value whose dot is seen but not stored was overwritten or deleted, and is dropped as stale.
The local disk may also have lost it, so dropping it must not delete it elsewhere. That is left to
`missing_values`.

Three rules keep a seen vector correct:

  1. A node adds its own dots only after matching all co-owners since its boot, because a crash
     may have lost dots that they have.
  2. It adopts a co-owner's vector only when their trees are equal, or after a pass or a full copy.
  3. A corrupt record resets the partition's vector.

A vector that was reset, or that a new owner lacks, is established again even if no tombstone waits
for it. Otherwise no owner might recognize the values of a rolled-back disk.

Removing a tombstone raises the *floor*, a low watermark up to which write outcomes are unknown. The
floor is never reset and spreads with partition copies and anti-entropy. Otherwise a later owner
could report an applied write as not applied (design/repair.md#gc-watermarks).
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple, TypeAlias

import msgpack

from dynamo.component import OnDurable
from dynamo.errors import CorruptData
from dynamo.messages.events import Effect
from dynamo.messages.floors import Floor
from dynamo.model.causal_history import Dot, History
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import Actor, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.records.record import (
    EMPTY_RECORD,
    OVERWRITTEN,
    Record,
    Value,
    is_stripped,
    operation_state,
    restrict_record,
)
from dynamo.repair.anti_entropy.trees import TreeName

SeenVector: TypeAlias = Mapping[Actor, int]
"""The highest counter covered, by writer."""

EMPTY_VECTOR: dict[Actor, int] = {}
ALL_DOTS = 1 << 62
"""A counter that covers all dots of a retired writer."""
RENEWAL_ROUNDS = 30
"""GC rounds per epoch and start that try to establish a lost vector. Raising it costs messages if
a writer cannot be covered; lowering it may leave the vector to the next tombstone."""


class _TreeState:
    """The local seen vector and floor of one (partition, N), and the co-owners' vectors."""

    __slots__ = ("durable", "floor", "renewals", "reports", "seen", "wanted")

    def __init__(self) -> None:
        self.seen: SeenVector = EMPTY_VECTOR
        self.durable: SeenVector = EMPTY_VECTOR
        self.floor = 0
        self.reports: dict[NodeId, SeenVector] = {}
        self.wanted: SeenVector = EMPTY_VECTOR
        """A zero vector over the writers that a lost vector covered."""
        self.renewals = 0

    def want(self, writers: Iterable[Actor]) -> None:
        self.wanted, self.renewals = {**self.wanted, **dict.fromkeys(writers, 0)}, 0


class _Stored(NamedTuple):
    """A tree's latest metadata entry."""

    actor: Actor
    seen: SeenVector
    wanted: SeenVector
    floor: int


class StableVectors:
    """The persisted seen vectors and floors of one node."""

    def __init__(
        self,
        store: RecordStore,
        actor: Actor,
        copies: Mapping[TableId, int],
        mine: Collection[TreeName],
        names: Iterable[TreeName],
        void: frozenset[PartitionId] = frozenset(),
        former: StableVectors | None = None,
        image: Collection[PartitionId] = (),
    ) -> None:
        """Load the state of all `names`.

        Vectors are reset for `void` partitions, lost with a disk, and for trees that are not
        `mine`, which may return without their records. `former` is the previous epoch's instance in
        this process; it knows which stored vectors are durable. The vectors of a reverted disk's
        `image` partitions are kept, because they were logged after the records that it has.
        """
        self._store, self._actor, self._copies = store, actor, copies
        self._partitions = {name: _TreeState() for name in names}
        self._factors = sorted({n for _, n in self._partitions})
        self._stored: dict[TreeName, _Stored | None] = former._stored if former else {}
        """The metadata entries, cached so that later epochs need not read them again."""
        self.losses = 0
        """The number of resets due to corruption."""
        self._losses_by_partition: dict[PartitionId, int] = {}
        self.behind: set[TreeName] = set()
        """Trees in which a tombstone was removed because a co-owner had collected it. Their vectors
        are exchanged at once, before the tombstone returns from a third owner."""
        self.changing: Collection[TableId] = ()
        """Tables whose owners are changing, so that a new owner may lack any of their values."""
        self.known: set[bytes] = set()
        """Two-byte prefixes of the partitions that have a durable vector."""
        for name in filter(self._read_meta, self._partitions):
            is_image = name[0] in image
            is_trusted = name in mine and (is_image or name[0] not in void)
            self._load(name, former, trusted=is_trusted, is_image=is_image)
        self.unmatched: dict[TreeName, set[NodeId]] = {
            name: set()
            for name, state in self._partitions.items()
            if state.seen and (former is None or name in former.unmatched)
        }
        """Trees with a vector that have equalled no co-owner's since they were loaded or scanned,
        each with the co-owners that store a value which is missing here."""

    def taken(self, name: TreeName) -> SeenVector:
        """Return the local seen vector, which may not be durable yet."""
        return self._partitions[name].seen

    def durable(self, name: TreeName) -> SeenVector:
        """Return the durable local seen vector."""
        return self._partitions[name].durable

    def floor(self, key: ItemKey) -> int:
        """Return the stamp up to which write outcomes are unknown if this item is absent."""
        return self.floor_of(self._name(key))

    def floor_of(self, name: TreeName) -> int:
        state = self._partitions.get(name)
        return 0 if state is None else state.floor

    def floors(self, names: Iterable[TreeName]) -> tuple[Floor, ...]:
        """Return the nonzero floors of these trees."""
        floors = [
            (*name, self._partitions[name].floor) for name in names if name in self._partitions
        ]
        return tuple(floor for floor in floors if floor[2])

    def learn(self, floors: Iterable[Floor]) -> None:
        """Raise floors. They are logged ahead of all later writes."""
        for partition, n, floor in floors:
            state = self._partitions.get((partition, n))
            if state is not None and floor > state.floor:
                state.floor = floor
                self._persist((partition, n), state)

    def begins_at(self, stamp: int) -> None:
        """Raise all floors to the stamp at which a restore began, and reset the vectors.

        They may cover the restored records' dots, if the cluster has held such records before.
        """
        self.known.clear()
        for name, state in self._partitions.items():
            state.seen = state.durable = state.wanted = EMPTY_VECTOR
            state.reports.clear()
            state.floor = max(state.floor, stamp)
            self._persist(name, state)

    def take(self, name: TreeName, more: SeenVector) -> None:
        """Add dots to the local seen vector."""
        state = self._partitions[name]
        seen = merge_vectors(state.seen, more)
        if seen != state.seen:
            state.seen = seen
            self._persist(name, state)

    def adopt(self, partition: PartitionId, copied: Mapping[TableId, SeenVector]) -> None:
        """Take a source's vector for each tree whose tables were all copied under that vector."""
        for n in sorted(set(self._copies.values())):
            found = [copied.get(table) for table, placed in self._copies.items() if placed == n]
            if (seen := found[0]) and all(each == seen for each in found):
                self.take((partition, n), seen)

    def want(self, partition: PartitionId, table: TableId, writers: Collection[Actor]) -> None:
        """Record the writers that the vector of a copied table's source covers."""
        name = partition, self._copies.get(table, 0)
        if (state := self._partitions.get(name)) and not state.wanted.keys() >= set(writers):
            state.want(writers)
            self._persist(name, state)

    def take_renewals(
        self, can_prove: Callable[[TreeName], bool]
    ) -> dict[TreeName, dict[Actor, int]]:
        """Return the trees whose lost vectors a GC round should establish, with their writers."""
        found: dict[TreeName, dict[Actor, int]] = {}
        for name, state in self._partitions.items():
            is_lost = state.floor and not state.seen.keys() >= state.wanted.keys()
            if is_lost and state.renewals < RENEWAL_ROUNDS and can_prove(name):
                state.renewals += 1
                found[name] = dict(state.wanted)
        return found

    def report(self, name: TreeName, owner: NodeId, durable: SeenVector) -> None:
        """Record a co-owner's durable seen vector."""
        self._partitions[name].reports[owner] = durable

    def stable_vector(self, name: TreeName, co_owners: Iterable[NodeId]) -> SeenVector:
        """Return the stable vector."""
        state = self._partitions[name]
        stable = dict(state.durable)
        for owner in co_owners:
            reported = state.reports.get(owner, EMPTY_VECTOR)
            for actor in list(stable):
                stable[actor] = min(stable[actor], reported.get(actor, 0))
        return stable

    def losses_in(self, partition: PartitionId) -> int:
        """Return a number that rises whenever a record of the partition is lost."""
        return self._losses_by_partition.get(partition, 0)

    def record_match(self, name: TreeName) -> None:
        """Record that a tree's hashes have equalled a co-owner's."""
        self.unmatched.pop(name, None)

    def record_rescan(self, partition: PartitionId) -> None:
        """Record that a partition's trees were discarded, with the hash of any lost record."""
        for name, state in self._list_states(partition):
            if state.seen:
                self.unmatched[name] = set()

    def forget(self, partition: PartitionId) -> None:
        """Reset a partition's vectors after a local record was lost."""
        self.losses += 1
        self._losses_by_partition[partition] = self.losses
        self.reset(partition)

    def reset(self, partition: PartitionId) -> None:
        """Discard a partition's vectors, which are then established again."""
        for name, state in self._list_states(partition):
            if state.seen:
                self.unmatched.pop(name, None)
                state.want(state.seen)
                state.seen = state.durable = EMPTY_VECTOR
                self._persist(name, state)
        self.known.discard(partition.to_bytes(2, "big"))

    def regroup(self, copies: Mapping[TableId, int], partitions: int) -> None:
        """Apply each table's new N.

        A tree that gains a table has not seen that table's dots, so its vector is reset. It takes
        the higher of the two floors.
        """
        moves = {(self._copies.get(table, n), n) for table, n in copies.items()}
        for old, new in sorted(moves):
            if old != new:
                for partition in map(PartitionId, range(partitions)):
                    self._merge_floor((partition, old), (partition, new))

    def _merge_floor(self, old: TreeName, new: TreeName) -> None:
        state = self._partitions.get(new, _TreeState())
        previous = self._partitions.get(old, state)
        state.floor = max(state.floor, previous.floor)
        state.want([*state.seen, *previous.seen, *previous.wanted])
        state.seen = state.durable = EMPTY_VECTOR
        if state.floor or self._read_meta(new):
            self._persist(new, state)

    def without_stale(self, key: ItemKey, record: Record, mine: Record | None) -> Record | None:
        """Return the incoming record without stale values, or None if nothing remains."""
        state = self._partitions.get(self._name(key))
        if state is None or not state.durable:
            return record
        held = () if mine is None else {value[:2] for value in mine.values}
        values = tuple(
            value
            for value in record.values
            if value[:2] in held or value.counter > state.durable.get(value.actor, 0)
        )
        if mine is None and not values and covers(state.durable, record.history):
            return None
        if len(values) == len(record.values):
            return record
        record = omit_values(record, list_missing(record, mine, state.durable))
        overwritten = {
            value.operation: OVERWRITTEN for value in record.values if value not in values
        }
        kept = {value.operation for value in values}
        operations = {
            **record.operations,
            **{op: overwritten[op] for op in overwritten if op not in kept},
        }
        return restrict_record(record, values, operations)

    def group_collected(
        self, partition: PartitionId, tables: Iterable[TableId]
    ) -> dict[TreeName, list[TableId]]:
        """Return, by tree, those of the tables whose collected values a vector can identify."""
        groups: dict[TreeName, list[TableId]] = {}
        for table in tables:
            name = partition, self._copies.get(table, 0)
            if name in self._partitions and self.durable(name) and table not in self.changing:
                groups.setdefault(name, []).append(table)
        return groups

    def _list_states(self, partition: PartitionId) -> list[tuple[TreeName, _TreeState]]:
        names = [(partition, n) for n in self._factors]
        return [(name, self._partitions[name]) for name in names if name in self._partitions]

    def _name(self, key: ItemKey) -> TreeName:
        return partition_of_key(key), self._copies.get(table_of_key(key), 0)

    def _persist(self, name: TreeName, state: _TreeState) -> None:
        """Log the vector after the records that it covers. A new one must survive a power loss."""
        seen = state.seen

        def durable(_: float) -> list[Effect]:
            if state.seen is seen:
                state.durable = seen
                if seen:
                    self.known.add(name[0].to_bytes(2, "big"))
            return []

        value = msgpack.packb((self._actor, {**state.wanted, **seen}, state.floor))
        self._stored[name] = _Stored(self._actor, seen, _omit(state.wanted, seen), state.floor)
        token = OnDurable(durable, needs_sync=seen is not state.durable)
        self._store.put_meta(_meta_name(name), value, token)

    def _read_meta(self, name: TreeName) -> _Stored | None:
        """Return the stored state; None if it is missing or corrupt."""
        if name not in self._stored:
            self._stored[name] = None
            with suppress(CorruptData):
                if value := self._store.get_meta(_meta_name(name)):
                    actor, counters, floor = msgpack.unpackb(value)
                    seen = {writer: counter for writer, counter in counters.items() if counter}
                    self._stored[name] = _Stored(actor, seen, _omit(counters, seen), floor)
        return self._stored[name]

    def _load(
        self, name: TreeName, former: StableVectors | None, *, trusted: bool, is_image: bool
    ) -> None:
        """Load one tree's state. If it is not durable yet, log it again to get the callback."""
        stored = self._stored[name]
        assert stored is not None, "the tree has no stored state"
        state = self._partitions[name]
        actor, seen, state.wanted, state.floor = stored
        if not trusted or (actor != self._actor and not is_image):
            if seen:
                state.want(seen)
                self._persist(name, state)
            return
        state.seen = state.durable = seen
        if seen and actor != self._actor:
            self._persist(name, state)
        if former is not None:
            previous = former._partitions.get(name)
            state.durable = EMPTY_VECTOR if previous is None else previous.durable
            if state.durable != seen:
                self._persist(name, state)
        if state.durable:
            self.known.add(name[0].to_bytes(2, "big"))


def covers(seen: SeenVector, history: History) -> bool:
    """Return whether the vector covers every dot of a history."""
    return all(seen.get(actor, 0) >= counter for actor, counter in history.vector.items())


def is_removed(seen: SeenVector, record: Record) -> bool:
    """Return whether an owner that has this vector and lacks the record has collected it."""
    live = record.expiries or any(value.payload is not None for value in record.values)
    return not live and bool(seen) and covers(seen, record.history)


def list_missing(record: Record, held: Record | None, seen: SeenVector) -> list[Value]:
    """Return the live values that an owner has seen, but of which its record, `held`, has no trace.

    That owner has either collected or lost them.
    """
    known = held or EMPTY_RECORD
    return [
        value
        for value in record.values
        if (value.payload is not None or is_stripped(record, value))
        and value.counter <= seen.get(value.actor, 0)
        and not known.history.covers(value.actor, value.counter)
        and operation_state(known, value.operation) is None
    ]


def omit_values(record: Record, omitted: Collection[Value]) -> Record:
    """Return the record without these values and their dots, so that no merge deletes them."""
    values = tuple(value for value in record.values if value not in omitted)
    history = record.history.without([Dot(value.actor, value.counter) for value in omitted])
    return restrict_record(record, values, record.operations)._replace(history=history)


def merge_vectors(one: SeenVector, other: SeenVector) -> SeenVector:
    """Return the pointwise maximum; `one` itself if it is unchanged."""
    more = {actor: at for actor, at in other.items() if at > one.get(actor, 0)}
    return {**one, **more} if more else one


def _omit(writers: SeenVector, seen: SeenVector) -> SeenVector:
    """Return a zero vector over the writers that `seen` lacks."""
    return {writer: 0 for writer in writers if writer not in seen} or EMPTY_VECTOR


def _meta_name(name: TreeName) -> str:
    return f"settled {name[0]} {name[1]}"
