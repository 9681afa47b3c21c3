"""Planted bugs of values that end (`planted`): they end too soon, or come back."""

from dataclasses import replace
from typing import Any

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.writes import documents
from dynamo.coordination.writes import touch as touches
from dynamo.records import codec
from dynamo.records import record as records
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import Record, Value
from dynamo.repair.gc.ttl_reaper import TtlReaper
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo.testing.workloads.ttl import LIFE_SKEW_MS
from mutations.mutation import Mutation

_look = TtlReaper.look


def _by_its_own_clock(self: TtlReaper, key: Any, data: bytes, up: Any) -> None:
    self._alike_ms = dict.fromkeys(self._mine, self._over_ms())
    _look(self, key, data, up)


_mark_of = codec.mark_of


def _mark_without_ends(record: Record) -> bytes:
    return _mark_of(record._replace(expiries={}))


def _read_one(needed: int) -> QuorumRead:
    return QuorumRead(1)


def _whatever_is_there(record: Record, after_ms: int) -> list[Value]:
    return list(record.values)


def _and_ended_ones(record: Record, after_ms: int, until_ms: int) -> Record:
    ends = {each: max(end, until_ms) for each, end in record.expiries.items()}
    return record._replace(expiries={each: end for each, end in ends.items() if end < NEVER})


_LIVES = ScenarioConfig(
    operations=200,
    clients=2,
    keys=4,
    nodes=3,
    lives=8,
    ends=4,
    gap_ms=200.0,
    kinds=("pause", "loss", "delay", "partition", "one-way"),
    timing=replace(
        TIMING, exchange_interval_ms=200, tombstone_age_ms=300, skew_ms_max=LIFE_SKEW_MS
    ),
    spares=0,
)

_PAGES = _LIVES._replace(lives=0, pages=8)

BUGS = {
    "ended by one owner's clock alone": Mutation(
        "An owner that has missed a touch deletes the value for all others.",
        ((TtlReaper, "look", _by_its_own_clock),),
        _LIVES,
        seed=2,
    ),
    "the end that was told last counts": Mutation(
        "A repair by an owner that has not heard of a touch undoes it.",
        ((records, "last_as_long", lambda *_: True),),
        _LIVES,
    ),
    "ends unseen by the hash trees": Mutation(
        "Owners of which one has missed a touch compare alike, and the value is deleted.",
        ((codec, "mark_of", _mark_without_ends),),
        _LIVES._replace(lives=24, gap_ms=40.0),
        seed=6,
    ),
    "touch of what one owner holds": Mutation(
        "The coordinator has missed the newest value, and extends the one before.",
        ((touches, "QuorumRead", _read_one),),
        _LIVES,
    ),
    "touch of what has ended": Mutation(
        "A user who was told to log in again is logged in.",
        ((touches, "living", _whatever_is_there), (touches, "extended", _and_ended_ones)),
        _LIVES,
    ),
    "entries of a document that end one by one": Mutation(
        "A cart is shown without what a node had put into it that missed the last change.",
        (
            (codec, "ending_together", lambda record: record),
            (documents, "ending_together", lambda record: record),
        ),
        _PAGES,
    ),
}
"""By their names."""
