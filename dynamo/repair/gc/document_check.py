"""Reads every copy of expired documents before they are deleted (decision 039, protocol 14).

A change extends entries that its coordinator may never have had, so it need not carry their
payloads. Its only copies may be hints, or records on former or future owners.

Invariant: within an epoch, copies move only towards the owners. Reading all possible holders, and
then the owners again, therefore finds every change, also during a ring change.

One host may be left out for the generations that began after its lease (`outages`).
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial, reduce
from itertools import product
from typing import Any

from dynamo.component import Component, Handler
from dynamo.due.queue import NEVER_MS
from dynamo.due_job import Place, Rows
from dynamo.errors import CorruptData
from dynamo.messages.batch import (
    BYTES_AT_ONCE_TARGET,
    COPY_GETS,
    DOCUMENTS_EXPIRED,
    REPLICA_RECORDS,
    CopyGets,
    DocumentsExpired,
    ReplicaRecords,
)
from dynamo.messages.events import Broadcast, Effect, Send
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import Instant, ItemKey, NodeId, OperationId
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record
from dynamo.records.expiry import align_expiries, expired_operations, list_generations
from dynamo.records.record import EMPTY_RECORD, Record, merge
from dynamo.repair.gc.expiry_check import TIMEOUT_MS, Copies, ExpiryCheck
from dynamo.repair.gc.expiry_view import ExpiryView
from dynamo.repair.gc.outages import NO_OUTAGE, Outage, Outages
from dynamo.repair.gc.safety_check import GcSafetyCheck
from dynamo.repair.handoff.hints import HintStore
from dynamo.ring import isolation

Extended = dict[ItemKey, set[OperationId]]
"""For each document whose copies were all read, the entries that must stay."""
_Found = dict[ItemKey, list[bytes]]
_Then = Callable[[_Found], list[Effect]]


class DocumentCheck(Component):
    """Both sides of the check."""

    def __init__(
        self,
        state: ExpiryView,
        hints: HintStore,
        check: ExpiryCheck,
        safety: GcSafetyCheck,
        outages: Outages,
    ) -> None:
        self._state, self._hints, self._check, self._safety = state, hints, check, safety
        self._outages = outages

    def handlers(self) -> dict[type[Any], Handler]:
        return {CopyGets: self._on_request, DocumentsExpired: self._on_expired}

    def list_co_owners(self, place: Place) -> tuple[NodeId, ...]:
        """Return the other owners in the current and the target ring, except those in an outage."""
        state = self._state
        owners = state.rings.owners(place.partition, state.tables[place.table].placement)
        return self._list_present(owners)

    def list_holders(self, place: Place) -> tuple[NodeId, ...]:
        """Return the other members that must be read, beginning with the owners.

        In an outage that is all the rest, since any of them could have renewed the lease.
        """
        witnesses = self._state.rings.members if self._find_outage(place).absent else ()
        return self._list_present([*self._list_possible_holders(place), *witnesses])

    def find_due_ms(self, place: Place, record: Record, over_ms: int) -> int:
        """Return when to check a document. One that awaits a host is looked at once per lease."""
        horizon_ms = self._find_outage(place).horizon_ms
        later_ms = (over_ms // isolation.LEASE_MS + 1) * isolation.LEASE_MS
        generations = list_generations(align_expiries(record)).items()
        times = [end if start > horizon_ms else max(end, later_ms) for end, start in generations]
        return min([NEVER_MS, *times])

    def release_hints(self, deletes: Sequence[tuple[ItemKey, bytes, bytes]]) -> list[Effect]:
        """Tell the fallback nodes of an outage which documents have been deleted."""
        if not (absent := self._outages.current.absent):
            return []
        message = DocumentsExpired(DOCUMENTS_EXPIRED, absent, tuple(deletes))
        return [
            Broadcast((self._state.me, *self._list_present(self._state.rings.members)), message)
        ]

    def begin(
        self,
        place: Place,
        rows: Rows,
        over_ms: int,
        reap: Callable[[Extended], list[Effect]],
        now_ms: float,
    ) -> list[Effect]:
        """Find the entries that outlive `over_ms`, a time that has passed on every clock."""
        holders, co_owners = self.list_holders(place), self.list_co_owners(place)
        outage = self._find_outage(place)

        def finish(found: _Found) -> list[Effect]:
            if not self._outages.confirm(outage.absent, outage.since_ms):
                return []
            return reap(self._find_extended(found, over_ms, outage.horizon_ms))

        read_owners = partial(self._read, outage, co_owners, finish, now_ms + TIMEOUT_MS)
        then = finish if holders == co_owners else read_owners
        return self._read(outage, holders, then, now_ms, {key: [data] for key, data in rows})

    def _list_possible_holders(self, place: Place) -> list[NodeId]:
        name = place.partition, self._state.tables[place.table].placement
        return [*self._state.rings.owners(*name), *self._safety.of(name)]

    def _list_present(self, nodes: Sequence[NodeId]) -> tuple[NodeId, ...]:
        skipped = self._state.me, *self._outages.current.absent
        return tuple([node for node in dict.fromkeys(nodes) if node not in skipped])

    def _find_outage(self, place: Place) -> Outage:
        outage = self._outages.current
        if outage.absent and set(outage.absent).isdisjoint(self._list_possible_holders(place)):
            return NO_OUTAGE
        return outage

    def _read(
        self, outage: Outage, nodes: tuple[NodeId, ...], then: _Then, now_ms: float, known: _Found
    ) -> list[Effect]:
        """Add the copies of these nodes and the local ones. Drop the items that any refuses."""

        def collect(items: dict[ItemKey, Copies]) -> list[Effect]:
            found: _Found = {}
            for key, copies in items.items():
                local, refusal = self._read_local(key)
                if len(copies) == len(nodes) and not refusal:
                    found[key] = [*known[key], *filter(None, (local, *copies.values()))]
            return then(found) if found else []

        if not nodes:
            return collect({key: {} for key in known})
        digests = [copies[0][:DIGEST_BYTES] for copies in known.values()]
        request = partial(
            CopyGets,
            COPY_GETS,
            epoch=self._state.rings.epoch,
            absent=outage.absent,
            since_ms=outage.since_ms,
        )
        return [self._check.begin((*known,), digests, nodes, collect, now_ms, request)]

    def _find_extended(self, found: _Found, over_ms: int, horizon_ms: int) -> Extended:
        join, extended = partial(merge, rule="crdt", window=self._state.window), Extended()
        for key, copies in found.items():
            with suppress(CorruptData):
                records = map(decode_record, dict.fromkeys(copies))
                merged = align_expiries(reduce(join, records, EMPTY_RECORD))
                entries = {value.operation for value in merged.values}
                starts, ends = list_generations(merged), merged.expiries
                expired = expired_operations(merged, over_ms)
                extended[key] = entries - {op for op in expired if starts[ends[op]] > horizon_ms}
        return extended

    def _read_local(self, key: ItemKey) -> tuple[bytes | None, str]:
        state = self._state
        is_known = partition_of_key(key) < state.rings.ring.partitions
        if not is_known or table_of_key(key) not in state.tables:
            return None, "unknown table or partition"
        return self._hints.everything(key)

    def _on_expired(self, source: NodeId, message: DocumentsExpired, now: Instant) -> list[Effect]:
        for owner, (key, data, _) in product(message.absent, message.items):
            if owner in self._hints.kept():
                with suppress(CorruptData):
                    self._hints.rewrite(owner, key, partial(_empty_hint, data))
        return []

    def _on_request(self, source: NodeId, request: CopyGets, now: Instant) -> Sequence[Effect]:
        found: list[bytes | None] = []
        refused, size = [], 0
        is_confirmed = self._outages.confirm(request.absent, request.since_ms)
        for at, key in enumerate(request.keys):
            data, refusal = self._read_local(key)
            if refusal or not is_confirmed or request.epoch != self._state.rings.epoch:
                refused.append(at)
            found.append(data[:DIGEST_BYTES] if data and at < request.brief else data)
            if (size := size + len(found[-1] or b"")) > BYTES_AT_ONCE_TARGET:
                break
        return [Send(source, ReplicaRecords(REPLICA_RECORDS, request.id, (*found,), (*refused,)))]


def _empty_hint(deleted: bytes, hint: bytes) -> bytes:
    """Replace a hint by a tombstone that covers it. Omit the new dot: it may not be durable."""
    record, history = decode_record(deleted), decode_record(hint).history
    if record.values or not record.history.descends(history):
        return hint
    return encode_record(record._replace(history=history))
