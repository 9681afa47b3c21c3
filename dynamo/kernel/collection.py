"""Construction of the components of expiry and tombstone GC, and the conditions for running."""

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet

from dynamo.component import Component, Decision, Handler
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.due.index import DELETED_RECORD, EXPIRING_RECORD, EXPIRING_REGISTER, STAGES
from dynamo.due_job import DueJob, Place
from dynamo.kernel.due_scan import DueScan
from dynamo.kernel.due_work import DueWork
from dynamo.messages.batch import ReplicaRecords
from dynamo.model.types import Instant, NodeId, PartitionId, TableId
from dynamo.protocol import PROTOCOL_10
from dynamo.repair.gc.expiry_check import ExpiryCheck
from dynamo.repair.gc.pass_proofs import TombstoneGcWithPasses
from dynamo.repair.gc.safety_check import GcSafetyCheck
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
        self._is_synced = state.config.node(state.me).durability == "fsync"
        timing = state.timing
        self._check = ExpiryCheck(SHARED, state.shared_ids.next, timing.exchange_interval_ms)
        reaper = TtlReaper(
            repair.trees,
            state.ring,
            issuer=state.identity,
            tables=state.tables,
            window=state.window,
            interval_ms=timing.exchange_interval_ms,
            over_ms=lambda: max(expiry_clock_ms() - timing.skew_ms_max, 0),
            metrics=state.metrics,
            may_delete=self._may_expire_in,
            check=self._check,
        )
        tombstones = TombstoneGcWithPasses(
            passes,
            repair,
            timing,
            ready=ready,
            wall_ms=lambda: wall_ms() if state.peers.clocks.is_checked() else 0,
            metrics=state.metrics,
            may_collect=self._may_collect_records,
            first_round=state.identity.first_request(),
            safety_check=GcSafetyCheck(
                repair.writer, state.rings, repair.trees, hints, state.tables
            ),
            may_compare=self._may_expire,
            ring=state.ring,
            versions=state.versions,
            is_restoring=is_restoring,
        )
        removal = TombstoneRemoval(
            epoch=state.ring.epoch,
            acceptors=acceptors,
            next_id=state.shared_ids.next,
            rewrite=lambda key, now_ms, held: wake_strong().schedule_repair(key, now_ms, held),
            metrics=state.metrics,
        )
        jobs: dict[int, DueJob] = {EXPIRING_RECORD: reaper, DELETED_RECORD: tombstones}
        for stage in range(EXPIRING_REGISTER, STAGES):
            jobs[stage] = RegisterSweep(
                stage,
                state,
                clock_ms=expiry_clock_ms,
                may_collect=self._may_collect_registers,
                rewrite=lambda key, mark_ms, now_ms: wake_strong().rewrite(key, mark_ms, now_ms),
                removal=removal,
                is_restoring=is_restoring,
            )
        self.work = DueWork(state, jobs)
        self.components: list[Component] = [
            self._check,
            DueScan(state.store),
            self.work,
            tombstones,
            removal,
        ]

    def route_records(self, otherwise: Handler) -> Handler:
        """Return a handler that also offers `ReplicaRecords` to the expiry check."""

        def handle(source: NodeId, message: ReplicaRecords, now: Instant) -> Sequence[Decision]:
            if self._check.waits_for(message.id):
                return self._check.on_records(source, message, now.monotonic_ms)
            return otherwise(source, message, now)

        return handle

    def _may_expire(self) -> bool:
        """A ring change or a restore could still deliver a touch."""
        return (self._state.rings.target is None or self._is_resize) and self._is_restore_over()

    def _may_expire_in(self, place: Place) -> bool:
        is_open = place.partition in self._ready and not self._is_restoring(place.table)
        return is_open and self._may_expire()

    def _is_stable(self) -> bool:
        """A ring change or a restore could bring back a deleted value."""
        return self._state.rings.target is None and self._is_restore_over()

    def _may_collect_records(self) -> bool:
        """A power loss could bring back a deleted value, unless every write is synced."""
        return self._is_synced and self._is_stable()

    def _may_collect_registers(self) -> bool:
        return self._is_stable() and self._state.protocol >= PROTOCOL_10
