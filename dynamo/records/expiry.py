"""Values that end (decision 028): who is shown them, who extends them, how they become tombstones.

    put, ttl ──▶ ends at E ──▶ touched while nobody's clock has reached E ──▶ ends at E' > E
                     └── E is over by the reader's clock ──▶ shown to nobody
                     └── E is over by all clocks, and all owners hold it alike ──▶ buried: a delete

The entries of a document end together (`ending_together`): an item is there as a whole, or not.

Replicas never judge by their own clocks; a record says the same at any time. Who coordinates an
operation judges the merged record with one `now`.
"""

from collections.abc import Set as AbstractSet

from dynamo.config import ConflictRule
from dynamo.model.causal_history import Dot
from dynamo.model.hlc import stamp_ms
from dynamo.model.types import OperationId
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import (
    CausalContext,
    Record,
    RetryWindow,
    Value,
    highest_stamp,
    siblings,
    written,
)


def living(record: Record, now_ms: int) -> list[Value]:
    """The values that readers are shown at this moment: one for each operation, no tombstones."""
    ends = record.expiries
    values = [value for value in siblings(record) if value.payload is not None]
    return [v for v in values if ends.get(v.operation, NEVER) > now_ms] if ends else values


def extended(record: Record, after_ms: int, until_ms: int) -> Record:
    """The record with all values that live beyond `after_ms` living until then at least. What has
    ended stays so."""
    later = {
        operation: max(end, until_ms) if end > after_ms else end
        for operation, end in record.expiries.items()
    }
    return record._replace(expiries={each: end for each, end in later.items() if end < NEVER})


def ended(record: Record, now_ms: int) -> frozenset[OperationId]:
    """The operations whose values are over."""
    return frozenset(operation for operation, end in record.expiries.items() if end <= now_ms)


def ending_together(record: Record) -> Record:
    """A document's record with the ends that its readers go by. What was there at one time is one
    life, which lasts until the last of it ends:

        apples ├────────┤
        pears        ├────────┤                      apples and pears end with the pears
        plums                        ├────────┤      and are not there beside the plums

    So what two sides of a partition have added ends together once both are known, whichever of them
    has extended what.
    """
    ends = record.expiries
    if not ends or (len(ends) == len(record.values) and len(set(ends.values())) == 1):
        return record
    spans = sorted(
        [(stamp_ms(v.stamp), ends.get(v.operation, NEVER), v.operation) for v in record.values]
    )
    last_ms = -1
    life: list[OperationId] = []
    together: dict[OperationId, int] = {}
    for written_ms, end_ms, operation in spans:
        if written_ms >= last_ms:
            together |= dict.fromkeys(life, last_ms)
            life = []
        last_ms = max(last_ms, end_ms)
        life.append(operation)
    together |= dict.fromkeys(life, last_ms)
    return record._replace(
        expiries={each: together[each] for each in sorted(together) if together[each] < NEVER}
    )


def judged_at(record: Record, now_ms: int) -> int:
    """The time by which a document is judged whose entries end together: now, or when its last life
    but one ends, if that is later. Who began the newest took the others for ended, up to the skew
    before their end. So they are over for all who know of it, also where clocks are behind."""
    ends = {record.expiries.get(value.operation, NEVER) for value in record.values}
    return max([now_ms, *sorted(ends)[-2:-1]])


def buried(
    record: Record,
    over: AbstractSet[OperationId],
    dot: Dot,
    operation: OperationId,
    rule: ConflictRule,
    window: RetryWindow,
    forgotten_up_to: int,
) -> Record:
    """The record after a delete of the values that are `over`, and of nothing else.

    Under `lww` the tombstone has the stamp of what it buries: it hides what that had hidden, and no
    write that came later.
    """
    assert over, "nothing is over"
    dots = [
        Dot(value.actor, value.counter) for value in record.values if value.operation not in over
    ]
    seen = CausalContext(record.history.without(dots), highest_stamp(record), tuple(sorted(over)))
    grave = Value(dot.actor, dot.counter, highest_stamp(record), operation, None)
    return written(record, seen, grave, rule, window, forgotten_up_to)
