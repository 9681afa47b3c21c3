"""Routing of ReplicaPage responses to anti-entropy, a ring change's transfers, or a rebuild.

Invariant: a copied page's GC watermarks are logged before its partition can count for reads.
"""

from collections.abc import Iterable, Sequence
from functools import partial

from dynamo.component import Decision
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import CorruptData
from dynamo.kernel.scheduler import Scheduler
from dynamo.messages.events import Disconnect
from dynamo.messages.kv import ReplicaPage
from dynamo.model.keys import is_register_key, partition_of_key, table_of_key
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.repair.gc.dropped_tables import DroppedTableCleanup
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.repair.handoff.transfers import Transfers
from dynamo.repair.passes.service import Passes
from dynamo.repair.recovery.image_merge import ImageMerge
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.repair.recovery.reverted_disks import RevertedDisks
from dynamo.repair.recovery.stale_records import VECTORS_ROW, StaleRecords, detach_vectors
from dynamo.replica.replica import Replica
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.gc.copies import RegisterCopies
from dynamo.strong.gc.floors import FLOORS_ROW, VERIFIED_FLOORS_ROW

SLICE_ROWS = 64
"""Rows merged between two checks for the end of the step. Each slice has a fixed cost."""
_HEADER_ROWS = (VECTORS_ROW, VERIFIED_FLOORS_ROW, FLOORS_ROW)


class PageRouter:
    def __init__(
        self,
        state: CoordinatorState,
        vectors: StableVectors,
        replica: Replica,
        acceptors: AcceptorStore,
        scheduler: Scheduler,
        passes: Passes,
        rebuild: Rebuild,
        transfers: Transfers | None,
        dropped: DroppedTableCleanup,
        reverted: RevertedDisks,
    ) -> None:
        self._state, self._vectors = state, vectors
        self._replica = replica
        self._scheduler = scheduler
        self._passes, self._rebuild, self._transfers = passes, rebuild, transfers
        self._dropped = dropped
        self._registers: dict[Rebuild, RegisterCopies] = {}
        self._stale: dict[Rebuild, StaleRecords] = {}
        for copying in filter(None, (rebuild, transfers)):
            self._stale[copying] = StaleRecords(state.store, vectors, owns=self._is_wanted)
            only = copying.only_tables if isinstance(copying, Transfers) else ()
            copies = RegisterCopies(
                state,
                state.store,
                acceptors,
                is_transfer=copying is transfers,
                is_given_up=rebuild.is_given_up,
                only_tables=only,
                is_image=reverted.merges_with,
                intact=reverted.intact,
            )
            self._registers[copying], copying.on_copied = copies, partial(self._complete, copying)
            copying.merge = partial(self._merge_page, copying)

    def continue_from(self, previous: PageRouter) -> None:
        """Resume the scans of the previous kernel, unless it has lost a record to corruption."""
        if previous._vectors.losses:
            return
        for copying, earlier in zip(self._stale, previous._stale, strict=True):
            copying.continue_from(earlier)
            self._stale[copying].continue_from(previous._stale[earlier])
            self._registers[copying].continue_from(previous._registers[earlier])

    def _complete(self, copying: Rebuild, partition: PartitionId, read: Sequence[NodeId]) -> None:
        self._registers[copying].complete(partition, read)
        self._stale[copying].complete(partition)

    def complete_records(self, partition: PartitionId) -> None:
        """End the rebuild of a partition's plain tables, ahead of its strong ones."""
        self._stale[self._rebuild].complete(partition)

    def route(self, source: NodeId, message: ReplicaPage, now: Instant) -> Sequence[Decision]:
        """Pass a page to the component that requested it, merging its records if it is a copy."""
        now_ms, run = now.monotonic_ms, self._scheduler.run_step
        if self._passes.waits_for(source, message.id):
            return run(self._passes, now_ms, self._passes.on_response, source, message, now)
        copying = self._rebuild
        if self._transfers is not None and self._transfers.waits_for(source, message.id):
            copying = self._transfers
        merged = run(copying, now_ms, self._merge_page, copying, source, message, now_ms)
        return [*merged, *run(copying, now_ms, copying.advance, self._state.peers.up, now_ms)]

    def _merge_page(
        self, copying: Rebuild, source: NodeId, message: ReplicaPage, now_ms: float
    ) -> Sequence[Decision]:
        """Beside clients, merge only the first rows. The copy keeps the others for later steps."""
        if not copying.waits_for(source, message.id):
            return []
        rest = None
        if message.whole and copying.job.governor.has_clients:
            message, rest = _split_page(message)
        self._vectors.learn(message.floors)
        stale, (partition, after) = self._stale[copying], copying.requested(message.id)
        if isinstance(copying, ImageMerge) and not after:
            is_merging = copying.is_merging(partition)
            stale.begin_image_scan(partition, is_merging=is_merging, is_whole=message.whole)
        try:
            message, vectors = detach_vectors(message)
            for table, (seen, _) in vectors.items():
                self._vectors.want(partition, table, seen)
            stale.drop_collected(partition, after, message, vectors)
            rows = stale.filter_rows(partition, message)
            self._state.metrics.rebuilt_records += self._merge_records(rows, copying)
            self._state.metrics.rebuilt_records += self._registers[copying].merge_page(
                source, partition, after, message, self._dropped.covers
            )
            stale.record_page(partition, after, message, vectors)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        return copying.page(source, message, now_ms, rest)

    def _merge_records(self, rows: Iterable[tuple[ItemKey, bytes]], copying: Rebuild) -> int:
        """Merge a page's records; return how many changed anything.

        A transfer repairs the tables that this node already owns, so change streams must see those.
        """
        absorb, changed = self._replica.absorb, 0
        prefix, is_wanted, is_copy = b"", False, True
        for key, record in rows:
            if key[:6] != prefix:  # decided once per partition and table
                prefix, is_wanted = key[:6], self._is_wanted(key)
                is_copy = copying is self._rebuild or not self._was_owner(key)
            if is_wanted:
                changed += absorb(key, record, copied=is_copy)
        return changed

    def _was_owner(self, key: ItemKey) -> bool:
        state = self._state
        table = state.tables.get(table_of_key(key))
        return table is not None and (
            state.me in state.ring.preference_list(partition_of_key(key), table.placement)
        )

    def _is_wanted(self, key: ItemKey) -> bool:
        """A page includes tables whose N excludes this node. No delete would reach such a copy."""
        if is_register_key(key) or self._dropped.covers(key):
            return False
        return table_of_key(key) not in self._state.tables or self._state.owns(key)


def _split_page(page: ReplicaPage) -> tuple[ReplicaPage, ReplicaPage | None]:
    """Return the two pages that the source would have sent if its first had SLICE_ROWS rows."""
    header = tuple(row for row in page.items[: len(_HEADER_ROWS)] if row[0] in _HEADER_ROWS)
    if (end := len(header) + SLICE_ROWS) >= len(page.items):
        return page, None
    first = page._replace(items=page.items[:end], last=False)
    return first, page._replace(items=(*header, *page.items[end:]))
