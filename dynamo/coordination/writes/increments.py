"""Fast path for the most common change of a document: one increment, without a TTL.

Invariant: the record equals that of `documents.apply_changes`, byte for byte. The rules that fold
entries and prune ids are the same functions. The unchanged runs of entries are known here, so the
patch needs no search for differences.

See design/records.md#crdt-documents.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from msgspec import Raw
from msgspec.msgpack import Encoder

from dynamo.coordination.writes.counters import forget_shares, share_id
from dynamo.coordination.writes.documents import ENTRIES_MAX, select_folded
from dynamo.crdt.changes import plan_effect
from dynamo.crdt.entries import (
    COUNTER,
    INTEGER_MAX,
    Change,
    Entry,
    address,
    decode_rows,
    find_related,
)
from dynamo.errors import InvalidRequest
from dynamo.model.causal_history import Dot, History
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.codec import DIGEST_BYTES, RECORD_FORMAT, RETRIED_FORMAT, pack_lasting
from dynamo.records.columns import Columns, decode_columns
from dynamo.records.expiry_times import NO_EXPIRIES
from dynamo.records.idempotency import are_distinct_writes, is_keyed, write_identity
from dynamo.records.patch import make_patch_of_runs
from dynamo.records.record import (
    OPERATION_BYTES,
    OVERWRITTEN,
    Record,
    RetryWindow,
    Value,
    is_below_watermark,
    outdates_mark,
    prune_operations,
)
from dynamo.util.tuples import new_tuple

_LASTING: Final = bytes((RECORD_FORMAT,)), bytes((RETRIED_FORMAT,))
_PACKED_ID_BYTES: Final = OPERATION_BYTES + 3
_pack: Final = Encoder().encode


class Incremented(NamedTuple):
    """The encoded record after an increment, with its patch, history and highest stamp."""

    data: bytes
    patch: bytes
    history: History
    stamp: Stamp


class StoredCounter(NamedTuple):
    """A document, and the entries of the counter that is about to be incremented."""

    data: bytes
    whole: Columns
    increment: Entry
    entries: dict[Value, tuple[int, int]]
    """Each entry's position in the document, and its amount."""

    def add(
        self,
        write: Value,
        new_dot: Callable[[int], Dot],
        window: RetryWindow,
        forgotten_up_to: int,
        *,
        confirmed: int,
        shipped: int,
    ) -> Incremented:
        """Add `write` and fold the confirmed entries. See `apply_changes` for the arguments."""
        history, floor, ids, values, retried, _ = self.whole.record
        actor, counter, stamp, _, _ = write
        history = history.with_dot(actor, counter, forgotten_up_to)
        floor, ids = prune_operations(floor, ids, retried, window)
        entries = {**self.entries, write: (len(values), int(self.increment.content))}
        folded = select_folded(sorted(entries), history, actor, forgotten_up_to, confirmed, shipped)
        if len(folded) < 2:
            return self._encode(Record(history, floor, ids, (write,), retried), [])
        retired, total, removed, added = dict(ids), 0, [], [write]
        for value in folded:
            at, amount = entries[value]
            retired[value.operation], total = OVERWRITTEN, total + amount
            if value.stamp >= stamp:
                stamp = Stamp(value.stamp + 1)
            if value is write:
                added.clear()
            else:
                removed.append(at)
        dot, payload = new_dot(counter), _pack((*self.increment.path, int(COUNTER), total))
        added.append(new_tuple(Value, (actor, dot.counter, stamp, share_id(dot), payload)))
        history = history.with_dot(actor, dot.counter, forgotten_up_to)
        floor, ids = prune_operations(floor, retired, retried, window)
        head = new_tuple(Record, (history, floor, ids, tuple(added), retried, NO_EXPIRIES))
        return self._encode(forget_shares(head), removed)

    def _encode(self, head: Record, removed: list[int]) -> Incremented:
        """`head` has only the new values. `removed` has ascending positions of the same actor."""
        history, floor, ids, added, retried, _ = head
        record, actors, counters, stamps, _, _ = self.whole
        values, end = record.values, bisect_right(actors, added[0].actor)
        dots = list(zip(actors, counters, strict=True))
        dots[end:end] = [(value.actor, value.counter) for value in added]
        runs, start = [], 0
        for count, at in enumerate(removed):
            del dots[at - count]
            runs.append(_pack_run(values[start:at]))
            start = at + 1
        runs.append(_pack_run(values[start:end]))
        last, packed_ids = _pack_run(values[end:]), _pack(ids)
        packed = b"".join([_pack_array_header(len(dots)), *runs, _pack_run(added), last])
        data = pack_lasting(history, dots, floor, Raw(packed_ids), retried, Raw(packed))
        old_ids = packed_ids[3 : len(packed_ids) - _PACKED_ID_BYTES * len(removed)]
        patch = make_patch_of_runs(self.data, data, [old_ids, _pack(retried), *runs, last])
        return new_tuple(Incremented, (data, patch, history, max(added[-1].stamp, *stamps)))


def find_counter(
    data: bytes, increment: Change, operation: OperationId, actor: Actor
) -> StoredCounter | None:
    """Return None unless the change is a new increment that certainly cannot be refused."""
    if not isinstance(increment, Entry) or increment.kind is not COUNTER:
        return None
    if not data.startswith(_LASTING, DIGEST_BYTES + 1) or is_keyed(operation):
        return None
    whole = decode_columns(data)
    if whole is None or data.find(operation) >= 0 or is_below_watermark(whole.record, operation):
        return None
    values, payloads, path = whole.record.values, whole.payloads, increment.path
    if len(values) >= ENTRIES_MAX:
        return None
    if (retried := whole.record.retried) and outdates_mark(operation, retried):
        return None
    where = address(path, COUNTER)
    positions, own, others = [], [], []
    for at in find_related(payloads, (path,)) if path else range(len(values)):
        if (payload := payloads[at]) is None:
            return None
        if payload.startswith(where, 1):
            positions.append(at)
            own.append(payload)
        else:
            others.append(payload)
    try:
        if others:
            plan_effect(increment, others, ())  # raises if the path holds another type
        rows = decode_rows(own)
    except InvalidRequest:
        return None
    entries, bound = {}, abs(int(increment.content))
    for at, row in zip(positions, rows, strict=True):
        entries[new_tuple(Value, values[at])] = at, row[-1]
        bound += abs(row[-1])
    if bound > INTEGER_MAX:
        return None
    if not are_distinct_writes(whole.operations) and _may_fold_repeat(entries, actor):
        return None
    return new_tuple(StoredCounter, (data, whole, increment, entries))


def _may_fold_repeat(entries: Iterable[Value], actor: Actor) -> bool:
    """Return whether `actor` has the lowest of several copies, whose fold removes the others."""
    lowest: dict[bytes, Value] = {}
    for value in entries:
        first = lowest.setdefault(write_identity(value.operation), value)
        if first is not value and first.actor == actor:
            return True
    return False


def _pack_run(values: Sequence[Value]) -> bytes:
    """Pack fewer than 65,536 values, without the header of their array."""
    return _pack(values)[1 if len(values) < 16 else 3 :] if values else b""


def _pack_array_header(count: int) -> bytes:
    return bytes((0x90 | count,)) if count < 16 else b"\xdc" + count.to_bytes(2, "big")
