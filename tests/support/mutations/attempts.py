"""Mutations that treat the attempts of one write as separate values, as release 0.6.0 did."""

from dynamo.model.types import OperationId
from dynamo.records import expiry
from dynamo.records import record as records
from dynamo.records.idempotency import write_identity
from dynamo.records.record import OVERWRITTEN, Record, Value
from dynamo.repair.gc import due_times
from mutations.mutation import Mutation
from mutations.ttl import CROSSED


def _read_first_attempts(record: Record) -> list[Value]:
    values = [v for v in record.values if v.payload is not None or not record.expiries]
    first = {write_identity(value.operation): value for value in reversed(values)}
    return [value for value in first.values() if value.payload is not None]


def _keep_last_attempt(values: list[Value], retired: dict[OperationId, int]) -> list[Value]:
    last = max(((value.stamp, value.operation) for value in values), default=(0, b""))[1]
    retired.update({value.operation: OVERWRITTEN for value in values if value.operation != last})
    return [value for value in values if value.operation == last]


MUTATIONS = {
    "stripped attempt hides its retry": Mutation(
        "A retried put that was made permanent vanishes when an isolated node returns.",
        (
            (records, "restore_payloads", lambda record: record),
            (expiry, "siblings", _read_first_attempts),
        ),
        CROSSED,
        seed=5,
    ),
    "attempts of a keyed put expire separately": Mutation(
        "Reaping the attempt that missed a touch deletes the other one too.",
        tuple((each, "share_expiries", lambda _, ends: ends) for each in (records, due_times)),
        CROSSED,
        seed=9,
    ),
    "last attempt of a keyed put wins alone": Mutation(
        "Under lww, a retry that missed a touch replaces the attempt that has it.",
        ((records, "_keep_latest", _keep_last_attempt),),
        CROSSED,
        seed=11,
    ),
}
