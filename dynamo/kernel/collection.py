"""Construction of the components of expiry and tombstone GC, and the conditions for running."""

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from dynamo.component import Component
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.due.index import (
    DELETED_RECORD,
    DELETED_REGISTER,
    EXPIRING_HINT,
    EXPIRING_RECORD,
    EXPIRING_REGISTER,
    MARKED_REGISTER,
    STRIPPED_RECORD,
)
from dynamo.due_job import DueJob, Place, choose_interval_ms
from dynamo.kernel.due_scan import DueScan
from dynamo.kernel.due_work import DueWork
from dynamo.model.types import PartitionId, TableId
from dynamo.ports import MEMORY_FULL
from dynamo.repair.gc.document_check import DocumentCheck
from dynamo.repair.gc.expiry_check import ExpiryCheck
from dynamo.repair.gc.hint_expiry import HintExpiry
from dynamo.repair.gc.pass_proofs import TombstoneGcWithPasses
from dynamo.repair.gc.safety_check import GcSafetyCheck
from dynamo.repair.gc.stripper import Stripper
from dynamo.repair.gc.ttl_reaper import TtlReaper
from dynamo.repair.handoff.hints import HintStore
from dynamo.repair.passes.service import Passes
from dynamo.repair.state import RepairState
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.gc.removal import TombstoneRemoval
from dynamo.strong.gc.sweep import RegisterSweep
from dynamo.strong.service import StrongCoordinator


class GarbageCollection:
    def __init__(
        self,
        state: CoordinatorState,
        repair: RepairState,
        *,
        hints: HintStore,
        passes: Passes,
        acceptors: AcceptorStore,
        wake_strong: Callable[[], StrongCoordinator],
        ready: AbstractSet[PartitionId],
        is_resize: bool,
        is_restore_over: Callable[[], bool],
        is_restoring: Callable[[TableId], bool],
        wall_ms: Callable[[], int],
        expiry_clock_ms: Callable[[], int],
    ) -> None:
        """`is_resize`: the change in progress moves only registers."""
        self._state, self._ready, self._is_resize = state, ready, is_resize
        self._is_restore_over, self._is_restoring = is_restore_over, is_restoring
        timing, interval_ms = state.timing, choose_interval_ms(state.timing)
        self.check = ExpiryCheck(SHARED, state.shared_ids.next, interval_ms)
        self.stripper = Stripper(
            state,
            over_ms=lambda: max(expiry_clock_ms() - timing.skew_ms_max, 0),
            is_enabled=self._may_strip,
        )
        safety_check = GcSafetyCheck(repair.writer, state.rings, repair.trees, hints, state.tables)
        documents = DocumentCheck(state, hints, self.check, safety_check)
        tombstones = TombstoneGcWithPasses(
            passes,
            repair,
            timing,
            ready=ready,
            wall_ms=lambda: wall_ms() if state.peers.clocks.is_checked() else 0,
            metrics=state.metrics,
            may_collect=self._is_stable,
            next_id=state.shared_ids.next,
            safety_check=safety_check,
            ring=state.ring,
            is_restoring=is_restoring,
        )
        removal = TombstoneRemoval(
            epoch=state.ring.epoch,
            acceptors=acceptors,
            next_id=state.shared_ids.next,
            rewrite=lambda key, now_ms, held: wake_strong().schedule_repair(key, now_ms, held),
            metrics=state.metrics,
        )
        jobs: dict[int, DueJob] = {
            DELETED_RECORD: tombstones,
            EXPIRING_HINT: HintExpiry(hints, self.stripper),
        }
        for stage in (EXPIRING_RECORD, STRIPPED_RECORD):
            jobs[stage] = TtlReaper(
                state,
                repair.trees,
                self.check,
                self.stripper,
                documents,
                interval_ms=interval_ms,
                may_delete=self._may_expire_in,
                are_stripped=stage == STRIPPED_RECORD,
            )
        for stage in (EXPIRING_REGISTER, DELETED_REGISTER, MARKED_REGISTER):
            jobs[stage] = RegisterSweep(
                stage,
                state,
                clock_ms=expiry_clock_ms,
                may_collect=self._is_stable,
                rewrite=lambda key, mark_ms, now_ms: wake_strong().rewrite(key, mark_ms, now_ms),
                removal=removal,
                is_restoring=is_restoring,
            )
        self.work = DueWork(state, jobs, hints)
        self.components: list[Component] = [
            self.check,
            documents,
            DueScan(state.store),
            self.work,
            tombstones,
            removal,
        ]

    def _may_expire_in(self, place: Place) -> bool:
        """A ring change or a restore could still deliver a touch."""
        state = self._state
        if place.partition not in self._ready or not self._is_open(place.table):
            return False
        if state.tables[place.table].conflict_rule == "crdt":
            return True  # `DocumentCheck` covers both rings
        return state.rings.target is None or self._is_resize

    def _is_stable(self) -> bool:
        """A ring change or a restore could bring back a deleted value."""
        return self._state.rings.target is None and self._is_restore_over()

    def _may_strip(self, place: Place) -> bool:
        state = self._state
        is_open = place.table in state.tables and self._is_open(place.table)
        return is_open and state.store.refusal() != MEMORY_FULL

    def _is_open(self, table: TableId) -> bool:
        return self._is_restore_over() and not self._is_restoring(table)
