"""Turns expired values into tombstones (design/records.md#deleting-expired-values).

An owner confirms each expiry with all co-owners (`expiry_check`), deletes the value and replicates
the delete. That has its own dot, and is collected like any other tombstone. A value that an owner
has never seen is stripped, and waits until that owner has it (`dynamo.records.reaping`).

A partition's first owner is in charge. The others follow later, for values that only they have.

A hint or a former owner may have the only copy of a later expiry. If one can exist, the owner first
reads every member that may have it (`document_check`).

While one of them is down or an owner is rebuilding, and during a ring change, every node strips its
own copy instead (`stripper`). The value then waits in another queue, which costs no work until that
is over. A document is never stripped, and waits whole.
"""

from collections.abc import Callable, Collection, Iterable
from functools import partial

from dynamo.due.queue import NEVER_MS
from dynamo.due_job import DueJob, Place, Progress, Rows
from dynamo.errors import CorruptData
from dynamo.exchanges import Steps
from dynamo.messages.batch import BYTES_AT_ONCE_TARGET, REPLICA_PUTS, ReplicaPuts
from dynamo.messages.events import Broadcast, Effect
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import ItemKey, NodeId, OperationId, PartitionId
from dynamo.ports import COPIED, MEMORY_FULL
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record
from dynamo.records.expiry import align_expiries, delete_expired
from dynamo.records.markers import is_marker
from dynamo.records.reaping import find_expired, select_seen
from dynamo.records.record import EMPTY_RECORD, NO_SESSION, OPERATIONS_MIN, Record, operation_id
from dynamo.records.restamping import newest_stamp
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.gc.document_check import DocumentCheck, Extended
from dynamo.repair.gc.due_times import find_expiry_due, find_stripped_due
from dynamo.repair.gc.expiry_check import Copies, ExpiryCheck
from dynamo.repair.gc.expiry_view import ExpiryView
from dynamo.repair.gc.stripper import Stripper

NO_REQUEST_ID = 0
"""Acknowledgements are ignored; anti-entropy repairs a lost delete."""


class TtlReaper(DueJob):
    """The job of the expiring records, or that of the stripped ones."""

    def __init__(
        self,
        state: ExpiryView,
        trees: MerkleStore,
        check: ExpiryCheck,
        stripper: Stripper,
        documents: DocumentCheck,
        *,
        interval_ms: int,
        may_delete: Callable[[Place], bool],
        are_stripped: bool,
    ) -> None:
        """`may_delete` is false while a touch could arrive that the check would miss."""
        self._state, self._tables, self._window = state, state.tables, state.window
        self._trees, self._check, self._stripper = trees, check, stripper
        self._documents = documents
        self._interval_ms, self._over_ms = interval_ms, stripper.over_ms
        self._may_delete, self._are_stripped = may_delete, are_stripped
        self._refused_ms: dict[Place, float] = {}
        """When a holder last refused a whole batch, as it does while it rebuilds."""

    def find_cutoff_ms(self) -> int:
        return self._over_ms()

    def find_delay_ms(self, place: Place, up: set[NodeId], now_ms: float) -> int | None:
        if not self._can_confirm(place, now_ms):
            return 0 if not self._are_stripped and self._stripper.can_strip(place) else None
        delay_ms = self._list_owners(place).index(self._state.me) * self._interval_ms
        # After an outage, the first owner also gets a head start on the backlog.
        may_ask = self._check.may_ask(self._list_holders(place), now_ms - delay_ms)
        return delay_ms if may_ask else None

    def adjust_time_ms(self, place: Place, data: bytes, time_ms: int) -> int:
        if not self._has_documents(place):
            return time_ms
        try:
            return min([NEVER_MS, *align_expiries(decode_record(data)).expiries.values()])
        except CorruptData:
            return NEVER_MS

    def count_in_flight(self, now_ms: float) -> int:
        return self._check.items_in_flight

    def process(self, place: Place, rows: Rows, up: set[NodeId], now_ms: float) -> Progress:
        keys, over_ms = tuple([key for key, _ in rows]), self._over_ms()
        if not self._can_confirm(place, now_ms):
            self._strip_all(keys)
            return Progress([], started=keys)
        expire = partial(self._expire, place, over_ms, now_ms)
        return Progress(self._check.start(self._check.run(rows, expire), now_ms), started=keys)

    def _expire(
        self, place: Place, over_ms: int, began_ms: float, rows: Rows
    ) -> Steps[Collection[ItemKey]]:
        """Delete or strip the items that one response has room for, and return their keys."""
        documents, read = self._documents, None
        if place.table not in self._tables:
            return ()
        if self._has_documents(place):
            return (yield from self._expire_documents(place, over_ms, rows))
        co_owners = self._list_co_owners(place)
        if documents.list_members(place):  # a hint or a former owner's record can exist
            found, read = yield from documents.read_holders(place, rows)
            if not read or place.table not in self._tables:
                return ()
            current = documents.select_current(place, found, over_ms)
            if not found:
                self._refused_ms[place] = began_ms
            self._strip_all(key for key in read if key not in current)
            rows = [*current.items()]
        items = yield from self._check.read(rows, co_owners)
        if items and place.table in self._tables:
            reported = {key: each for key, each in items.items() if len(each) == len(co_owners)}
            if not reported:
                self._refused_ms[place] = began_ms
            self._strip_all(key for key in items if key not in reported)
            yield from self._reap(place, over_ms, reported)
        return read or items

    def _expire_documents(
        self, place: Place, over_ms: int, rows: Rows
    ) -> Steps[Collection[ItemKey]]:
        documents = self._documents
        co_owners, has_members = documents.list_co_owners(place), documents.list_members(place)
        found, read = yield from documents.read_holders(place, rows)
        items = read
        if found and has_members:  # an owner may have a hint too
            found, items = yield from documents.read(co_owners, found)
        if extended := documents.find_extended(found, over_ms):
            yield from self._reap(place, over_ms, {key: items[key] for key in extended}, extended)
        return read

    def _can_confirm(self, place: Place, now_ms: float) -> bool:
        """Return whether this node is an owner, and all others are likely to report their items."""
        if place in self._refused_ms and now_ms < self._refused_ms[place] + self._interval_ms:
            return False
        if self._state.me not in self._list_owners(place) or not self._may_delete(place):
            return False
        return all(self._check.is_responsive(node, now_ms) for node in self._list_holders(place))

    def _has_documents(self, place: Place) -> bool:
        return self._tables[place.table].conflict_rule == "crdt"

    def _list_holders(self, place: Place) -> tuple[NodeId, ...]:
        """Return the peers that may have the only copy of an extension."""
        if self._has_documents(place) or self._documents.list_members(place):
            return self._documents.list_holders(place)
        return self._list_co_owners(place)

    def _list_owners(self, place: Place) -> tuple[NodeId, ...]:
        ring = self._state.rings.ring
        return ring.preference_list(place.partition, self._tables[place.table].placement)

    def _list_co_owners(self, place: Place) -> tuple[NodeId, ...]:
        return tuple([node for node in self._list_owners(place) if node != self._state.me])

    def _strip_all(self, keys: Iterable[ItemKey]) -> None:
        for key in keys:
            self._strip(key)

    def _strip(self, key: ItemKey) -> bytes | None:
        """Return the stored record. Change streams report an expiry once, when it is deleted."""
        data = self._trees.held(key)
        if data is None or (after := self._stripper.strip(key, data)) is data:
            return data
        self._trees.put(key, after, COPIED)
        if (due := find_stripped_due(after)) is not None and due != find_expiry_due(after):
            self._trees.due_index.add(*due, key)  # its other values may be extended for ever
        return after

    def _reap(
        self,
        place: Place,
        over_ms: int,
        items: dict[ItemKey, Copies],
        extended: Extended | None = None,
    ) -> list[Effect]:
        """Delete what had expired at `over_ms`, given the co-owners' records.

        `extended` comes from a `DocumentCheck`, whose copies may be stale and are not stored.
        """
        if not self._may_delete(place):
            return []
        if self._trees.refusal() == MEMORY_FULL:
            return []  # deletes need memtable space too
        puts: list[tuple[ItemKey, bytes, bytes]] = []
        size, rule = 0, self._tables[place.table].conflict_rule
        delete = partial(self._delete, place.partition, rule, self._over_ms() << LOGICAL_BITS)
        for key, copies in items.items():
            try:
                if (data := self._trees.get(key)) is None:
                    continue
                differing = [each for each in dict.fromkeys(copies.values()) if each != data]
                owners = [decode_record(each) if each else EMPTY_RECORD for each in differing]
                others = owners if extended is None else ()
                record, expired = find_expired(
                    decode_record(data), others, rule, self._window, over_ms
                )
            except CorruptData:
                continue
            if not (expired := expired.difference(extended[key] if extended else ())):
                continue
            if seen := select_seen(record, expired, owners, rule):
                puts.append((key, delete(key, record, seen), data[:DIGEST_BYTES]))
                if (size := size + len(puts[-1][1])) >= BYTES_AT_ONCE_TARGET:
                    break
            elif (bare := self._strip(key)) and not _has_payload(bare):
                puts.append((key, bare, b""))  # which even a full owner takes
        if not puts or not (co_owners := self._documents.list_co_owners(place)):
            return []
        return [Broadcast(co_owners, ReplicaPuts(REPLICA_PUTS, NO_REQUEST_ID, tuple(puts)))]

    def _delete(
        self,
        partition: PartitionId,
        rule: ConflictRule,
        stamp: int,
        key: ItemKey,
        record: Record,
        expired: frozenset[OperationId],
    ) -> bytes:
        """Store and return the record without the expired values."""
        issuer = self._state.identity
        if self._are_stripped:  # the wait for the owners counts towards the tombstone's age
            stamp = max([record.expiries[each] for each in expired]) << LOGICAL_BITS
        dot = issuer.next_dot(partition, record.history.vector.get(issuer.actor, 0))
        operation = operation_id(stamp, NO_SESSION, dot.counter & 0xFFFFFFFF)
        forgotten = issuer.forgotten_up_to(partition)
        window = self._window
        age = stamp - newest_stamp(record) if rule == "crdt" else 0
        if age > window.retry_window_ms << LOGICAL_BITS:  # the ids would be most of the tombstone
            window = window._replace(operations_max=min(window.operations_max, OPERATIONS_MIN))
        after = encode_record(
            delete_expired(record, expired, dot, operation, rule, window, forgotten)
        )
        self._trees.put(key, after, None)
        markers = [value.operation for value in record.values if is_marker(value)]
        self._state.metrics.values_expired += len(expired.difference(markers))
        return after


def _has_payload(data: bytes) -> bool:
    return any(value.payload is not None for value in decode_record(data).values)
