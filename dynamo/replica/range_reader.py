"""A replica's answer about a span of items: its records in key order, cut where they are enough.

    ReplicaQuery(span, limit) ─▶ whole here? ─▶ records up to a number and a size ─▶ ReplicaRange
                                                the same as the asker's ───────────▶ ReplicaSame

Law: an answer has every item of the span up to its last one, or up to the end. So a replica that
rebuilds the partition, or finds something damaged on the way, refuses: what it lacks would look
deleted. For a strong table it returns votes, or only keys to a protocol 9 coordinator, and
refuses unless it is a voter (dynamo.strong).
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Any

from dynamo.component import Component, Handler
from dynamo.errors import CorruptData
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import REPLICA_REFUSED, REPLICA_SAME, ReplicaRefused, ReplicaSame
from dynamo.messages.query import (
    NO_VOTE,
    REPLICA_RANGE,
    RegisterQuery,
    ReplicaQuery,
    ReplicaRange,
    VoteCodec,
    digest_of,
)
from dynamo.model.keys import (
    is_register_key,
    item_of_register,
    partition_of_key,
    register_key,
    table_of_key,
)
from dynamo.model.ranges import KeyRange
from dynamo.model.types import Instant, ItemKey, PartitionId, TableId
from dynamo.ports import BEHIND, CORRUPT, DAMAGED_KEYS_MAX, RecordStore
from dynamo.records.codec import decode_record

SPAN_ITEMS_MAX = 128
"""Records in one answer. Raising it: fewer questions for the same items, longer pauses of event
loops; lowering it: the reverse."""
SPAN_BYTES_MAX = 1 << 20
"""The same in bytes; one record is sent whatever its size."""
ROWS_AT_ONCE = 16
"""Records read at once, for they may be large."""

Items = list[tuple[ItemKey, bytes]]


class RangeReader(Component):
    """Reads spans of this node's copies."""

    def __init__(
        self,
        store: RecordStore,
        ready: AbstractSet[PartitionId],
        owns: Callable[[ItemKey], bool],
        damaged: list[ItemKey],
        strong: AbstractSet[TableId] = frozenset(),
        abstains: Callable[[PartitionId], str] = lambda partition: "",
        votes: VoteCodec | None = None,
        epoch: int = 0,
    ) -> None:
        """`ready`: the partitions that count for reads, at any moment; `owns`: whether the items
        of a table and partition are this node's; `damaged`: takes what is to be repaired;
        `abstains`: why it has no vote in a partition of a `strong` table, if it has none;
        `epoch`: the ring epoch in which its `votes` count."""
        self._store, self._ready, self._owns, self._damaged = store, ready, owns, damaged
        self._strong, self._abstains = strong, abstains
        self._votes, self._epoch = votes, epoch

    def handlers(self) -> dict[type[Any], Handler]:
        """What coordinators ask."""
        return {ReplicaQuery: self.answer, RegisterQuery: self.answer}

    def answer(
        self, source: Source, message: ReplicaQuery | RegisterQuery, now: Instant
    ) -> list[Effect]:
        """One page of a span."""
        id, after, until, known = message.id, message.after, message.until, message.known
        is_strong = table_of_key(after) in self._strong
        why = self._abstains(partition_of_key(after)) if is_strong else ""
        if not why and (partition_of_key(after) not in self._ready or not self._owns(after)):
            why = "rebuilding or not an owner"
        if isinstance(message, RegisterQuery) and message.epoch != self._epoch:
            why = BEHIND
        if why:
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, why))]
        span = KeyRange(after, until, message.reverse)
        if is_strong:
            span = KeyRange(register_key(after), register_key(until), message.reverse)
        votes = self._votes if is_strong and isinstance(message, RegisterQuery) else None
        items, more = self._read(span, message.limit, votes)
        if self._is_damaged(span, items[-1][0] if more else span.end):
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, id, CORRUPT))]
        if is_strong:
            items = [(item_of_register(key), vote if votes else NO_VOTE) for key, vote in items]
        found = ReplicaRange(REPLICA_RANGE, id, tuple(items), more)
        if known and known == digest_of(found.items, more):
            return [Send(source, ReplicaSame(REPLICA_SAME, id))]
        return [Send(source, found)]

    def _read(self, span: KeyRange, limit: int, votes: VoteCodec | None) -> tuple[Items, bool]:
        """The first records of a span until so many have a value, and whether there may be others.
        What is deleted does not count: else a small limit meant a question for each of these."""
        items: Items = []
        size = found = 0
        while len(items) < SPAN_ITEMS_MAX:
            wanted = min(max(limit - found, len(items)), ROWS_AT_ONCE, SPAN_ITEMS_MAX - len(items))
            rows = self._store.scan(span.after, span.until, wanted, reverse=span.reverse)
            for key, record in rows:
                size += len(key) + len(record)
                if items and size > SPAN_BYTES_MAX:
                    return items, True
                entry = votes.encode(key, record) if votes else record
                items.append((key, entry))
                found += limit >= SPAN_ITEMS_MAX or _counts_toward_limit(key, entry, votes)
                if found == limit:
                    return items, True
            if len(rows) < wanted:
                return items, False
            span = span.behind(rows[-1][0])
        return items, True

    def _is_damaged(self, span: KeyRange, last: ItemKey) -> bool:
        """Whether anything up to `last` was left out because it cannot be read."""
        found = self._store.damaged_keys
        if not found:
            return False
        low, high = (last, span.until) if span.reverse else (span.after, last)
        hit = [ItemKey(key) for key in found if low <= key <= high]
        self._damaged += hit
        return bool(hit) or len(found) >= DAMAGED_KEYS_MAX


def _counts_toward_limit(key: ItemKey, entry: bytes, votes: VoteCodec | None) -> bool:
    if votes is None:
        return is_register_key(key) or _has_value(entry)
    _, payload = votes.decode(entry) or (0, None)
    return payload is not None


def _has_value(record: bytes) -> bool:
    """Whether a reader would be shown it; so is what cannot be decoded, to the asker."""
    try:
        return any(value.payload is not None for value in decode_record(record).values)
    except CorruptData:
        return True
