"""Mutations of disk error handling, repair, quorum counting and resource bounds."""

from contextlib import suppress
from dataclasses import replace
from typing import Any

from dynamo.config import Limits, NodeLimits
from dynamo.coordination.admission import AdmissionControl
from dynamo.coordination.reads.get import GetCoordinator
from dynamo.coordination.reads.read_repair import ReadRepair
from dynamo.coordination.writes.building import plain
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.errors import CorruptData
from dynamo.kernel.kernel import Kernel
from dynamo.merkle.forest import Forest
from dynamo.messages.events import Source
from dynamo.records import record as records
from dynamo.records.record import CausalContext, Record, Value
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.passes.records import RecordPasses
from dynamo.storage.files import DiskFull
from dynamo.storage.wal.log import Log
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import FREQUENT_CHECKPOINTS, READ_ONE, SLOW_REPAIR, SMALL, Mutation

# writes

_written = records.apply_write


def _delete_forgets(
    record: Record, seen: CausalContext, value: Value, *rest: Any, **named: Any
) -> Record:
    if value.payload is None:
        return records.EMPTY_RECORD
    return _written(record, seen, value, *rest, **named)


def _first_attempt(retried: Any, operation: Any) -> Any:
    return retried


def _put_unhashed(self: MerkleStore, key: Any, record: bytes, token: Any) -> None:
    self._store.put(key, record, token)


# disks

_append = Log.append


def _ignore_full_disk(self: Log, *group: Any) -> None:
    with suppress(DiskFull):
        _append(self, *group)


_trees_get = MerkleStore.get


def _damaged_is_missing(self: MerkleStore, key: Any) -> bytes | None:
    try:
        return _trees_get(self, key)
    except CorruptData:
        return None


# quorums


def _refusal_counts(
    self: PutCoordinator, node: Any, id: int, cause: str, now_ms: float
) -> list[Any]:
    return self.acknowledge(node, id, now_ms)


def _refused_is_nothing(
    self: GetCoordinator, node: Any, id: int, cause: str, now_ms: float
) -> list[Any]:
    return self.answered(node, id, None, now_ms)


_new_kernel = Kernel.__init__


def _counts_unconfirmed(self: Kernel, *arguments: Any) -> None:
    _new_kernel(self, *arguments)
    self._readable.confirm()


# bounds


def _queue_unbounded(self: ReadRepair, key: Any, now_ms: float) -> None:
    if key not in self._waiting:
        self._waiting[key] = now_ms + self._state.timing.repair_delay_ms
        if len(self._waiting) == 1:
            self.start(self._work_off_queue(), now_ms)


_enter = AdmissionControl.enter


def _admit_all(self: AdmissionControl, source: Source) -> Any:
    bounds, self._limit, self._client_limit = (self._limit, self._client_limit), 1 << 30, 1 << 30
    entered = _enter(self, source)
    self._limit, self._client_limit = bounds
    return entered


_FULL = ScenarioConfig(
    nodes=3, tracks=4, kinds=("full disk", "full disk", "crash", "loss", "delay")
)
_BOUNDED = ScenarioConfig(
    nodes=3,
    keys=40,
    node_limits=NodeLimits(
        operations_in_flight_max=3, operations_per_client_max=1, repairs_queued_max=2
    ),
)

_CUT_OFF = ScenarioConfig(
    nodes=3,
    keys=4,
    tracks=6,
    kinds=("partition", "one-way", "pause", "flapping", "delay"),
    limits=Limits(operations_max=8),
    spares=0,
)

MUTATIONS = {
    "delete forgets the history": Mutation(
        "A record that is removed at once comes back from a replica that has missed the delete.",
        ((plain, "apply_write", _delete_forgets),),
    ),
    "refusal counted as an acknowledgement": Mutation(
        "A write that a full replica refused counts towards W.",
        ((PutCoordinator, "refused", _refusal_counts),),
        _FULL,
    ),
    "refusal counted as nothing found": Mutation(
        "A replica that refuses a read counts as having no record.",
        ((GetCoordinator, "refused", _refused_is_nothing),),
        SMALL._replace(
            keys=4,
            operations=1000,
            tracks=6,
            mix=Mix(get=100, get_replicas=0),
            kinds=("flapping", "flapping", "delay"),
            timing=SLOW_REPAIR,
        ),
    ),
    "disk full error ignored": Mutation(
        "An unwritten record is acknowledged, and lost in the next crash.",
        ((Log, "append", _ignore_full_disk),),
        _FULL,
        seed=5,
    ),
    "corrupt record treated as absent": Mutation(
        "A replica reports a corrupt record as not found.",
        ((MerkleStore, "get", _damaged_is_missing),),
        SMALL._replace(
            tables=READ_ONE,
            kinds=("damaged value",),
            mix=Mix(get=100),
            options=FREQUENT_CHECKPOINTS,
        ),
        seed=1,
    ),
    "rolled-back disk serves immediately": Mutation(
        "A node serves stale reads before a peer can detect the rollback.",
        ((Kernel, "__init__", _counts_unconfirmed),),
        SMALL._replace(
            keys=4,
            tables=READ_ONE,
            tracks=2,
            operations=2000,
            clients=4,
            kinds=("old image", "old image", "restart"),
            gap_ms=200.0,
            mix=Mix(get=100),
            timing=replace(TIMING, reconnect_delay_ms_min=100),
        ),
    ),
    "retry taken for a first attempt": Mutation(
        "A coordinator that was cut off comes back with a value that was replaced meanwhile.",
        ((records, "_with", _first_attempt), (records, "CONTENDED_FACTOR", 1)),
        _CUT_OFF,
        seed=6,
    ),
    "no anti-entropy": Mutation(
        "Replicas that missed a write stay stale until it is read.",
        ((RecordPasses, "_find_delay_ms", lambda *_: 1000),),
        seed=1,
    ),
    "Merkle trees ignore puts": Mutation(
        "Different replicas appear in sync.",
        (
            (MerkleStore, "put", _put_unhashed),
            (Forest, "check_write", lambda *_: None),
            (MerkleStore, "audit", lambda *_: None),
        ),
    ),
    "repairs without a bound": Mutation(
        "The read repair queue grows until memory runs out.",
        ((ReadRepair, "request", _queue_unbounded),),
        _BOUNDED,
    ),
    "operations without a bound": Mutation(
        "A whole burst is admitted, and every request slows down.",
        ((AdmissionControl, "enter", _admit_all),),
        _BOUNDED,
    ),
}
