"""Mutations that make values expire early or reappear."""

from dataclasses import replace
from typing import Any

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.writes import documents, touch
from dynamo.model.cluster_time import ClusterTime
from dynamo.model.types import Instant
from dynamo.records import codec
from dynamo.records import record as records
from dynamo.records.expiry import apply_touch
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import Record
from dynamo.repair.gc import expiry_check, stripper
from dynamo.repair.gc.ttl_reaper import TtlReaper
from dynamo.ring.quorums import OwnerQuorum
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo.testing.workloads.ttl import TTL_SKEW_MS
from mutations.mutation import Mutation

_convert = ClusterTime.convert


def _use_local_clock(self: ClusterTime, local: Instant) -> Instant:
    _convert(self, local)  # the status and the peers still need its record of the local clock
    return local


def _report_equal(keys: Any, local: Any, responses: Any) -> tuple[Any, ...]:
    pairs = zip(keys, local, strict=True)
    return {key: dict.fromkeys(responses, data) for key, data in pairs}, ()


def _drop_expired(record: Record, now_ms: int) -> Record:
    kept = tuple(v for v in record.values if record.expiries.get(v.operation, NEVER) > now_ms)
    return records.restrict_record(record, kept, record.operations)


def _read_one(quorum: OwnerQuorum) -> QuorumRead:
    return QuorumRead(OwnerQuorum(1))


def _touch_at_time_zero(
    record: Record, rule: Any, now_ms: int, skew_ms: int, ttl_ms: int, table_ttl_ms: int
) -> Any:
    return apply_touch(record, rule, 0, skew_ms, ttl_ms > 0 and now_ms + ttl_ms, table_ttl_ms)


_VALUES = ScenarioConfig(
    operations=200,
    clients=2,
    keys=4,
    nodes=3,
    ttl_clients=8,
    expiries=4,
    gap_ms=200.0,
    kinds=("pause", "loss", "delay", "partition", "one-way"),
    timing=replace(TIMING, exchange_interval_ms=200, tombstone_age_ms=300, skew_ms_max=TTL_SKEW_MS),
    spares=0,
)
_MISSED_TOUCHES = _VALUES._replace(
    ttl_clients=30,
    expiries=2,
    operations=0,
    tracks=2,
    gap_ms=400.0,
    kinds=("partition",),
    timing=replace(_VALUES.timing, repair_delay_ms=3000, exchange_interval_ms=50),
)
_DOCUMENTS = _VALUES._replace(ttl_clients=0, document_ttl_clients=8)
WEAK_TOUCHES = _MISSED_TOUCHES._replace(
    nodes=5, ttl_clients=0, weak_touch_clients=45, expiries=3, timing=_VALUES.timing
)
TOUCHING_READS = _MISSED_TOUCHES._replace(
    ttl_clients=0,
    touching_read_clients=20,
    expiries=3,
    timing=replace(_MISSED_TOUCHES.timing, exchange_interval_ms=1000),
)
CROSSED = _VALUES._replace(
    operations=0,
    ttl_clients=0,
    crossed_clients=90,
    expiries=2,
    tracks=1,
    gap_ms=300.0,
    kinds=("isolation",),
)

MUTATIONS = {
    "stripped value counts as deleted": Mutation(
        "The owners that missed a touch with w=1 delete the value on the one that has it.",
        ((stripper, "strip_expired", _drop_expired),),
        WEAK_TOUCHES,
    ),
    "merge does not restore a stripped payload": Mutation(
        "A stripped value and its touched copy replace each other.",
        ((records, "_compare_values", lambda *both: (*records._split_unshared(*both), {})),),
        WEAK_TOUCHES,
    ),
    "nodes use their own clocks": Mutation(
        "A node with a fast clock hides live values, and one with a slow clock shortens TTLs.",
        ((ClusterTime, "convert", _use_local_clock),),
        _VALUES._replace(wrong_clock=True, kinds=("delay",)),
    ),
    "value reaped without comparing replicas": Mutation(
        "An owner that has missed a touch deletes the value for all others.",
        ((TtlReaper, "_list_co_owners", lambda *_: ()),),
        _MISSED_TOUCHES._replace(timing=_VALUES.timing),
    ),
    "last received expiry wins": Mutation(
        "A repair from an owner that missed a touch undoes it.",
        ((records, "expires_no_earlier", lambda *_: True),),
        _VALUES,
    ),
    "expiry check ignores differing records": Mutation(
        "An owner that missed a touch appears in sync, and deletes the value.",
        ((expiry_check, "_compare", _report_equal),),
        _MISSED_TOUCHES,
    ),
    "touch reads one replica": Mutation(
        "The coordinator has missed the newest value, and extends the one before.",
        ((touch, "QuorumRead", _read_one),),
        _MISSED_TOUCHES._replace(timing=replace(_MISSED_TOUCHES.timing, exchange_interval_ms=3000)),
    ),
    "touch revives an expired value": Mutation(
        "An expired session becomes valid again.",
        ((touch, "apply_touch", _touch_at_time_zero),),
        _VALUES,
        seed=9,
    ),
    "document entries expire separately": Mutation(
        "A read returns only part of a document.",
        (
            (codec, "align_expiries", lambda record: record),
            (documents, "align_expiries", lambda record: record),
        ),
        _DOCUMENTS,
    ),
}
