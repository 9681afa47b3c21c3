"""Frees the payloads of expired values that cannot be deleted yet (decision 028).

Deleting needs every owner, because any one may have the only copy of a touch. Meanwhile each node
strips its own copies: a value keeps its dot, id and expiry, and loses its payload.

Invariant: stripping changes no history and deletes nothing elsewhere. Every copy of a touch has the
payload, which a merge restores. That holds for any W, and for hints and former owners too.

A document's entry is also extended by entries whose coordinator lacked it (decision 039). A
document is therefore stripped only after a quorum read that would show them.
"""

from collections.abc import Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from functools import partial
from typing import TypeAlias

from dynamo.config import TableConfig
from dynamo.due.index import EXPIRING_RECORD
from dynamo.due.queue import NEVER_MS
from dynamo.due_job import Place, Progress, Rows
from dynamo.errors import CorruptData
from dynamo.messages.events import Effect
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record
from dynamo.records.expiry import adopt_expiries, align_expiries, strip_expired
from dynamo.records.record import merge
from dynamo.repair.gc.due_times import find_expiry_due
from dynamo.repair.gc.expiry_check import Copies, ExpiryCheck
from dynamo.repair.gc.expiry_view import ExpiryView

Rewrite: TypeAlias = Callable[[ItemKey, Callable[[bytes], bytes]], None]
"""Applies a function to the stored copies of an item."""


class Stripper:
    def __init__(
        self,
        state: ExpiryView,
        check: ExpiryCheck,
        *,
        ready: AbstractSet[PartitionId],
        over_ms: Callable[[], int],
        is_enabled: Callable[[Place], bool],
    ) -> None:
        """`over_ms` returns a cluster time that has passed on every node."""
        self._state, self._check, self._ready = state, check, ready
        self.over_ms, self._is_enabled = over_ms, is_enabled

    def can_strip(self, place: Place, now_ms: float) -> bool:
        return self._is_enabled(place) and self._suffice(place, self._list_peers(place, now_ms))

    def begin(self, place: Place, rows: Rows, rewrite: Rewrite, now_ms: float) -> Progress:
        """Strip due items: plain values at once, and documents when their owners have responded."""
        keys = tuple([key for key, _ in rows])
        finish = partial(self.finish, place, self.over_ms(), rewrite)
        is_document = self._state.tables[place.table].conflict_rule == "crdt"
        if is_document and (peers := self._list_peers(place, now_ms)):
            digests = [data[:DIGEST_BYTES] for _, data in rows]
            return Progress([self._check.begin(keys, digests, peers, finish, now_ms)], started=keys)
        return Progress(finish({key: {} for key in keys}), started=keys)

    def finish(
        self, place: Place, over_ms: int, rewrite: Rewrite, items: dict[ItemKey, Copies]
    ) -> list[Effect]:
        """Strip what had expired at `over_ms`, given what some owners have reported since."""
        if self._is_enabled(place):
            table = self._state.tables[place.table]
            for key, copies in items.items():
                if self._suffice(place, copies):
                    others = [*filter(None, copies.values())]
                    rewrite(key, partial(self._strip, table, over_ms, others))
        return []

    def strip_page(self, rows: Sequence[tuple[ItemKey, bytes]]) -> Rows:
        """Return the rows of a transfer or rebuild without the payloads of expired plain values."""
        stripped, over_ms = list(rows), self.over_ms()
        for at, (key, data) in enumerate(rows):
            due = find_expiry_due(data)
            if due is None or due[0] != EXPIRING_RECORD or due[1] > over_ms:
                continue
            place = Place(partition_of_key(key), table_of_key(key))
            table = self._state.tables.get(place.table)
            if table and table.conflict_rule in ("siblings", "lww") and self._is_enabled(place):
                stripped[at] = key, self._strip(table, over_ms, (), data)
        return stripped

    def _list_peers(self, place: Place, now_ms: float) -> tuple[NodeId, ...]:
        state = self._state
        owners = state.rings.owners(place.partition, state.tables[place.table].placement)
        return tuple([node for node in owners if self._check.is_responsive(node, now_ms)])

    def _suffice(self, place: Place, peers: Collection[NodeId]) -> bool:
        """Return whether the responses of these peers allow stripping."""
        state, table = self._state, self._state.tables[place.table]
        if table.conflict_rule != "crdt":
            return True
        nodes = {*peers, state.me} if place.partition in self._ready else {*peers}
        size = min(table.r_overlapping, max(table.n - table.extra - 1, 1))  # W=1 spares one too
        quorum = state.rings.quorum(place.partition, table, table.serving, size)
        return quorum.is_met(nodes.intersection(state.rings.owners(place.partition, table.serving)))

    def _strip(
        self, table: TableConfig, over_ms: int, others: Sequence[bytes], data: bytes
    ) -> bytes:
        try:
            local = merged = decode_record(data)
            for other in others:
                merged = merge(
                    merged, decode_record(other), table.conflict_rule, self._state.window
                )
        except CorruptData:
            return data
        if table.conflict_rule == "crdt":
            merged = align_expiries(merged)
        after = strip_expired(adopt_expiries(local, merged, over_ms), over_ms)
        return data if after == local else encode_record(after)


def find_document_due_ms(data: bytes, *, stripped: bool = False) -> int:
    """Return the first expiry among a document's stripped entries, or among the others."""
    try:
        record = align_expiries(decode_record(data))
    except CorruptData:
        return NEVER_MS
    entries = [value for value in record.values if (value.payload is None) == stripped]
    return min([NEVER_MS, *[record.expiries.get(each.operation, NEVER_MS) for each in entries]])
