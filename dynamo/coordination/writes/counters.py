"""Counter compaction that tolerates duplicated increments (design/retries.md#counter-increments).

An increment is stored as its own entry, so copies made by several coordinators count once. Later
one coordinator folds it into its *share*, a sum whose id belongs to no request.

Invariant: an increment is folded into at most one share. A coordinator folds only its own copy,
only if that copy has the lowest dot, and only once it is *confirmed*: every owner has stored it
and none held a write that the coordinator lacks. From then on no owner makes another copy.
`PENDING_MAX` trades this invariant for a bounded record while an owner is unreachable.

With regions, every owner means those of all regions. A client that fails over repeats a keyed
increment in another region, so that trade is never made for one until W owners in each region have
it (design/regions.md#counters).
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import mmh3

from dynamo.crdt.entries import is_counter
from dynamo.model.causal_history import COUNTER_INFINITY, Dot
from dynamo.model.keys import partition_of_key
from dynamo.model.placements import Placement, list_counts
from dynamo.model.types import ItemKey, OperationId, PartitionId
from dynamo.records.idempotency import are_distinct_writes, is_keyed, write_identity
from dynamo.records.record import OPERATION_BYTES, Record, Value
from dynamo.util.tuples import new_tuple

PENDING_MAX = 128
"""Unconfirmed increments that one coordinator keeps apart per counter. Raising it: duplicates are
detected after longer partitions; lowering it: smaller records while an owner is unreachable."""
TRACKED_MAX = 8192
"""Items with unconfirmed increments that a node tracks. Raising it: more memory, about 300 bytes
each; lowering it: after an outage more items are compacted one write later."""

_NO_STAMP = bytes(8)
_FIRST_STAMP = (1).to_bytes(8, "big")


def share_id(dot: Dot) -> OperationId:
    """Return the id of a new share. Its stamp is zero, so records need not remember it."""
    digest = mmh3.mmh3_x64_128_digest(f"{dot.actor} {dot.counter}".encode())
    return OperationId((_NO_STAMP + digest)[:OPERATION_BYTES])


def is_share(operation: OperationId) -> bool:
    """Return whether `share_id` made this id."""
    return operation < _FIRST_STAMP


def forget_shares(record: Record) -> Record:
    """Return the record without the ids of replaced shares, which no request can repeat."""
    history, floor, operations, values, retried, expiries = record
    requests = dict(operations)
    for share in [each for each in operations if each < _FIRST_STAMP]:
        del requests[share]
    return new_tuple(Record, (history, floor, requests, values, retried, expiries))


def select_foldable(
    entries: Sequence[Value], since: Dot, confirmed: int, shipped: int = COUNTER_INFINITY
) -> list[Value]:
    """Return the entries of one counter that the actor of `since` may replace by their sum.

    `entries` are sorted by dot. The actor's entries up to `since` may already be in a share that
    it lost in a crash; those up to the dot counter `confirmed` are confirmed, and those up to
    `shipped` have reached every region.
    """
    own = select_own(entries, since)
    pending = [v.counter for v in own if v.counter > confirmed and not is_share(v.operation)]
    kept = set(pending[-PENDING_MAX:])
    return [v for v in own if v.counter not in kept and not awaits_regions(v, shipped)]


def select_own(entries: Sequence[Value], since: Dot) -> list[Value]:
    """Return the actor's entries after `since` that are the lowest copy of their write."""
    actor, counter = since
    return [v for v in _drop_repeats(entries) if v.actor == actor and v.counter > counter]


def _drop_repeats(entries: Sequence[Value]) -> Iterable[Value]:
    """Return the first copy of each write."""
    if are_distinct_writes([value.operation for value in entries]):
        return entries
    lowest: dict[bytes, Value] = {}
    for value in entries:
        lowest.setdefault(write_identity(value.operation), value)
    return lowest.values()


def awaits_regions(own: Value, shipped: int) -> bool:
    """Return whether another region may hold a repeat of this increment, unknown to this one."""
    return own.counter > shipped and is_keyed(own.operation)


@dataclass(slots=True)
class _Progress:
    confirmed: int
    newest: int
    confirmed_in: dict[int, int] = field(default_factory=dict)
    """By region slot: up to which dot counter all its owners have the increments."""
    shipped_to: dict[int, int] = field(default_factory=dict)
    """Likewise for W of its owners."""


class CounterConfirmations:
    """Tracks, in memory and for one ring epoch, which of this node's increments are confirmed."""

    def __init__(self) -> None:
        self._unconfirmed: OrderedDict[ItemKey, _Progress] = OrderedDict()
        self._tracked_from: dict[PartitionId, int] = {}
        """Increments from this dot counter on are confirmed unless their item is listed above."""

    def confirmed_up_to(self, key: ItemKey, record: Record, new: Dot) -> int:
        """Return the highest confirmed dot counter, for a write that will have the dot `new`."""
        tracked_from = self._tracked_from.setdefault(partition_of_key(key), new.counter)
        if (progress := self._unconfirmed.get(key)) is not None:
            return progress.confirmed
        for actor, counter, _, _, payload in reversed(record.values):
            if actor == new.actor and counter >= tracked_from and is_counter(payload):
                return counter
        return 0

    def track(self, key: ItemKey, confirmed: int, newest: int) -> None:
        """Note that the increments above `confirmed`, up to `newest`, are being replicated."""
        self._unconfirmed.setdefault(key, _Progress(confirmed, newest)).newest = newest
        self._unconfirmed.move_to_end(key)
        if len(self._unconfirmed) > TRACKED_MAX:
            evicted, _ = self._unconfirmed.popitem(last=False)
            self._tracked_from.pop(partition_of_key(evicted), None)

    def confirm(self, key: ItemKey, counter: int) -> None:
        """Note that the increments up to the dot counter `counter` are confirmed."""
        if (progress := self._unconfirmed.get(key)) is not None:
            progress.confirmed = max(progress.confirmed, counter)
            if progress.confirmed >= progress.newest:
                del self._unconfirmed[key]

    def confirm_in(self, key: ItemKey, counter: int, slot: int, placement: Placement) -> None:
        """Like `confirm`, for the owners in one of the placement's regions."""
        if (progress := self._unconfirmed.get(key)) is not None:
            progress.confirmed_in[slot] = max(progress.confirmed_in.get(slot, 0), counter)
            self.confirm(key, _find_lowest(progress.confirmed_in, placement))

    def note_shipped(self, key: ItemKey, counter: int, slot: int) -> None:
        """Note that W owners in a region have the increments, and this node has what they held."""
        if (progress := self._unconfirmed.get(key)) is not None:
            progress.shipped_to[slot] = max(progress.shipped_to.get(slot, 0), counter)

    def shipped_up_to(self, key: ItemKey, remote: Placement) -> int:
        """Return the highest dot counter noted for all regions of `remote`, or 0 if untracked."""
        if not remote:
            return COUNTER_INFINITY
        progress = self._unconfirmed.get(key)
        return 0 if progress is None else _find_lowest(progress.shipped_to, remote)


def _find_lowest(by_slot: dict[int, int], placement: Placement) -> int:
    return min(by_slot.get(slot, 0) for slot, _ in list_counts(placement))
