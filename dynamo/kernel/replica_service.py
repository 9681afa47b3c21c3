"""The replica side of reads and writes: serves them from local records, or from hints."""

from collections.abc import Callable, Sequence
from typing import Any

from dynamo.component import Component, Handler
from dynamo.coordination.request_ids import (
    DURABLE_GETS,
    FORMER_OWNER_HANDOFF,
    GAP_COMPACTION,
    HANDOFF,
    OUTCOMES,
    PUTS,
    REPAIRS,
    TAG_MASK,
)
from dynamo.coordination.state import CoordinatorState
from dynamo.due_job import Rows
from dynamo.messages.batch import (
    BYTES_AT_ONCE_TARGET,
    REPLICA_RECORDS,
    ReplicaGets,
    ReplicaPuts,
    ReplicaRecords,
)
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.factories import send
from dynamo.messages.kv import (
    DIGEST_ONLY,
    REPLICA_GET,
    REPLICA_PAGE,
    REPLICA_REFUSED,
    DifferenceScan,
    RefillScan,
    RegisterScan,
    ReplicaDigest,
    ReplicaGet,
    ReplicaPage,
    ReplicaPut,
    ReplicaRecord,
    ReplicaRefused,
    ReplicaScan,
)
from dynamo.messages.registry import Message
from dynamo.model.keys import table_of_key
from dynamo.model.placements import count_in
from dynamo.model.types import Instant, ItemKey, NodeId, TableId
from dynamo.ports import UNKNOWN_TABLE
from dynamo.repair.backup.snapshot import BEGINNING, SnapshotService
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.repair.handoff.differences import Differences
from dynamo.repair.handoff.hints import HintStore
from dynamo.repair.passes.backlog import LocalBacklog
from dynamo.repair.recovery.reverted_disks import RevertedDisks
from dynamo.repair.recovery.stale_records import attach_vectors
from dynamo.replica.replica import Replica
from dynamo.strong.gc.floors import FLOORS_ROW, VERIFIED_FLOORS_ROW, Floors


class ReplicaService(Component):
    """The kernel calls `put` and `get` directly, bypassing the scheduler."""

    def __init__(
        self,
        state: CoordinatorState,
        replica: Replica,
        hints: HintStore,
        snapshots: SnapshotService,
        floors: Floors,
        vectors: StableVectors,
        reverted: RevertedDisks,
        differences: Differences,
        backlog: LocalBacklog,
        strip_page: Callable[[Sequence[tuple[ItemKey, bytes]]], Rows],
    ) -> None:
        self._strip_page = strip_page
        self._backlog = backlog
        self._state, self._replica, self._floors = state, replica, floors
        self._hints, self._snapshots, self._vectors = hints, snapshots, vectors
        self._reverted, self._differences = reverted, differences
        self._narrow: set[int] = set()
        """Tables with a smaller N, which this node may not own in a partition that it holds."""
        self.tables_changed()

    def tables_changed(self) -> None:
        state = self._state
        slot, widest = state.region.slot if state.region else 0, state.ring.widest
        placements = {table.placement for table in state.tables.values()}
        narrow = {each for each in placements if count_in(each, slot) < count_in(widest, slot)}
        self._narrow = {id for id, table in state.tables.items() if table.placement in narrow}

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            ReplicaPuts: self._put_many,
            ReplicaGets: self._get_many,
            ReplicaScan: self._scan,
            RefillScan: self._scan,
            RegisterScan: self._scan,
            DifferenceScan: self._scan_differences,
        }

    def put(self, source: Source, message: ReplicaPut, now: Instant) -> list[Effect]:
        """Merge a record. Handoffs wait while a snapshot starts, so it misses no moving record."""
        tag = message.id & TAG_MASK
        if tag == PUTS:
            return self._replica.put(source, message, now.monotonic_ms)
        if tag in (HANDOFF, FORMER_OWNER_HANDOFF) and self._snapshots.is_beginning:
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, message.id, BEGINNING))]
        if tag == HANDOFF:
            self._backlog.record_hints(1, now.monotonic_ms)
        own_repair = tag == REPAIRS and source == self._state.me
        return self._replica.put(
            source, message, now.monotonic_ms, complete=own_repair, late=tag == FORMER_OWNER_HANDOFF
        )

    def get(self, source: Source, message: ReplicaGet, now: Instant) -> list[Effect]:
        """Read a record. A peer's tag can request a durable read or the inclusion of all hints."""
        tag = message.id & TAG_MASK
        if isinstance(source, int) or tag not in (OUTCOMES, GAP_COMPACTION, DURABLE_GETS):
            return [send(source, self.read(source, message))]
        response = send(source, self._replica.get(message))
        if tag == DURABLE_GETS:
            return self._replica.once_durable(message.key, response)
        if tag == OUTCOMES:
            self._state.fenced.note(message.key, now.wall_ms)
        return [self._hints.get_all(source, message, response)]

    def read(self, source: Source, message: ReplicaGet) -> Message:
        """Return the response for the local record, or for a hint if this node is no owner."""
        table = table_of_key(message.key)
        if table not in self._state.tables and type(source) is int:
            # The epoch check passes a client whose higher epoch is that of a lost cluster.
            return ReplicaRefused(REPLICA_REFUSED, message.id, UNKNOWN_TABLE)
        response = self._replica.get(message)
        if table in self._narrow or isinstance(response, ReplicaRefused):
            return (self._hints.get(source, message) or send(source, response)).message
        return response

    def _scan(
        self, source: NodeId, message: ReplicaScan | RefillScan | RegisterScan, now: Instant
    ) -> list[Effect]:
        tables = self._list_copyable(source, isinstance(message, RefillScan))
        response = self._replica.scan(source, message, tables)
        page, floors = response.message, self._floors.encoded
        assert isinstance(page, ReplicaPage), "a scan is answered with a page"
        page = page._replace(items=tuple(self._strip_page(page.items)))
        if floors:
            page = page._replace(items=((FLOORS_ROW, floors), *page.items))
        is_sound_image = self._reverted.merges_with(source) and not self._state.store.damaged_keys
        proves_absence = page.whole or (
            is_sound_image and message.partition in self._reverted.intact
        )
        if proves_absence and (verified := self._floors.encode_verified()):
            page = page._replace(items=((VERIFIED_FLOORS_ROW, verified), *page.items))
        is_merged = (
            message.partition in self._reverted.merged and not self._state.store.damaged_keys
        )
        omits_nothing = (page.whole or is_sound_image or is_merged) and page.kind == REPLICA_PAGE
        if omits_nothing and not isinstance(message, RegisterScan):
            listed = self._state.tables if tables is None else tables
            page = attach_vectors(page, self._vectors, message.partition, listed)
        return [Send(source, page)]

    def _scan_differences(
        self, source: NodeId, message: DifferenceScan, now: Instant
    ) -> list[Effect]:
        rows, is_last = self._differences.read_page(message, self._list_copyable(source, False))
        page = self._replica.build_page(source, message.id, message.partition, rows, is_last)
        return [Send(source, page._replace(items=tuple(self._strip_page(page.items))))]

    def _list_copyable(self, peer: NodeId, is_refill: bool) -> set[TableId] | None:
        """Return the tables that a peer may copy from this node; None for all.

        Another region gets only tables that it stores, and local ones only for a refill.
        """
        state = self._state
        if not state.ring.regions or state.is_in_own_region(peer):
            return None
        region = state.rings.region_of(peer)
        return {
            id
            for id, table in state.tables.items()
            if (table.is_global or is_refill)
            and region is not None
            and count_in(table.placement, region.slot)
        }

    def _put_many(self, source: Source, message: ReplicaPuts, now: Instant) -> list[Effect]:
        return self._replica.put_many(source, message, now.monotonic_ms)

    def _get_many(self, source: Source, message: ReplicaGets, now: Instant) -> list[Effect]:
        return [Send(source, self.read_many(source, message))]

    def read_many(self, source: Source, message: ReplicaGets) -> ReplicaRecords:
        """Return what `read` would for each key, as far as it fits a message."""
        owns_all = True
        for prefix, first in {key[2:6]: key for key in message.keys}.items():
            table = table_of_key(first)
            if type(source) is int and table not in self._state.tables:
                owns_all = False
            elif owns_all and table in self._narrow:
                owns_all = all(self._state.owns(key) for key in message.keys if key[2:6] == prefix)
        found = self._replica.get_many(message) if owns_all else None
        if found is None:
            return self._read_each(source, message)
        return ReplicaRecords(REPLICA_RECORDS, message.id, tuple(found), ())

    def _read_each(self, source: Source, message: ReplicaGets) -> ReplicaRecords:
        """Read item by item, because some are corrupt, being rebuilt, or held only as hints."""
        found: list[bytes | None] = []
        refused: list[int] = []
        size = 0
        for index, key in enumerate(message.keys):
            known = DIGEST_ONLY if index < message.brief else None
            response = self.read(source, ReplicaGet(REPLICA_GET, message.id, key, known))
            if type(response) is ReplicaRecord:
                found.append(response.record)
                size += len(response.record or b"")
            elif type(response) is ReplicaDigest:
                found.append(response.digest)
            else:
                found.append(None)
                refused.append(index)
            if size > BYTES_AT_ONCE_TARGET:
                break
        return ReplicaRecords(REPLICA_RECORDS, message.id, tuple(found), tuple(refused))
