"""Reads every copy of expired items before they are deleted.

A document's change extends entries that its coordinator may never have had, so it need not carry
their payloads. Its only copies may be hints, or records on former or future owners. The same holds
for a plain value's retry with a later expiry, and for a touch with a lower W than the table's.

Invariant: within an epoch, copies move only towards the owners. Reading all possible holders, and
then the owners again, therefore finds every change, also during a ring change.

A region that the table has left gets no keys (design/regions.md#residency). Its members first
confirm that they have nothing of the whole tree (`safety_check`). Until all do, the items count as
refused.

See design/records.md#deleting-expired-values and design/records.md#expiry-of-documents.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo.component import Component, Handler
from dynamo.due_job import Place, Rows
from dynamo.errors import CorruptData
from dynamo.exchanges import Steps
from dynamo.messages.anti_entropy import GcSafetyResponse
from dynamo.messages.batch import (
    BYTES_AT_ONCE_TARGET,
    COPY_GETS,
    REPLICA_RECORDS,
    CopyGets,
    ReplicaRecords,
)
from dynamo.messages.events import Effect, Send
from dynamo.model.effective_tables import list_holding_slots
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import Instant, ItemKey, NodeId, OperationId
from dynamo.records.codec import DIGEST_BYTES, decode_record
from dynamo.records.reaping import find_extended, lacks_live_write
from dynamo.repair.gc.expiry_check import Copies, ExpiryCheck
from dynamo.repair.gc.expiry_view import ExpiryView
from dynamo.repair.gc.safety_check import GcSafetyCheck, build_tree_request, list_vacated_members
from dynamo.repair.handoff.hints import HintStore

Extended = dict[ItemKey, set[OperationId]]
"""For each document whose copies were all read, the entries that have not expired."""
Found = dict[ItemKey, list[bytes]]
"""All copies of each item that no node has refused, beginning with the local record."""
Reading = tuple[Found, dict[ItemKey, Copies]]
"""That, and what each node has reported of each item that was read."""


class DocumentCheck(Component):
    """Both sides of the check."""

    def __init__(
        self, state: ExpiryView, hints: HintStore, check: ExpiryCheck, safety: GcSafetyCheck
    ) -> None:
        self._state, self._hints, self._check, self._safety = state, hints, check, safety

    def handlers(self) -> dict[type[Any], Handler]:
        return {CopyGets: self._on_request}

    def list_co_owners(self, place: Place) -> tuple[NodeId, ...]:
        """Return the other owners in the current and the target ring."""
        state = self._state
        owners = state.rings.owners(place.partition, state.tables[place.table].placement)
        return tuple([node for node in owners if node != state.me])

    def list_members(self, place: Place) -> list[NodeId]:
        """Return the other members that may have a hint or a former owner's record.

        A region that only another table of the tree has left is omitted.
        """
        rings, table = self._state.rings, self._state.tables[place.table]
        members = self._safety.of((place.partition, table.placement))
        if not members or not rings.ring.regions:
            return members
        holding = set(rings.members_in(list_holding_slots(table)))
        return [node for node in members if node in holding]

    def list_holders(self, place: Place) -> tuple[NodeId, ...]:
        """Return the other members that may have a copy, beginning with the owners."""
        return tuple(dict.fromkeys([*self.list_co_owners(place), *self.list_members(place)]))

    def read_holders(self, place: Place, rows: Rows) -> Steps[Reading]:
        """Read the holders in the table's regions, once the others are known to have nothing.

        The caller must then read the owners again.
        """
        rings, table = self._state.rings, self._state.tables[place.table]
        holders, vacated = self.list_holders(place), list_vacated_members(rings, table)
        if vacated:
            tree = place.partition, table.placement
            request = build_tree_request(self._check.next_id(), rings.epoch, tree)
            responses = yield from self._check.ask(vacated, request, GcSafetyResponse)
            if not (responses and all(response.places for response in responses.values())):
                return {}, {key: {} for key, _ in rows if responses}
        inside = tuple([node for node in holders if node not in vacated])
        return (yield from self.read(inside, {key: [data] for key, data in rows}))

    def read(self, nodes: tuple[NodeId, ...], known: Found) -> Steps[Reading]:
        """Add the copies of these nodes and the local ones."""
        rows = [(key, copies[0]) for key, copies in known.items()]
        request = partial(CopyGets, COPY_GETS, epoch=self._state.rings.epoch, absent=(), since_ms=0)
        items = yield from self._check.read(rows, nodes, request)
        found = Found()
        for key, copies in items.items():
            local, refusal = self._read_local(key)
            if len(copies) == len(nodes) and not refusal:
                found[key] = [*known[key], *filter(None, (local, *copies.values()))]
        return found, items

    def select_current(self, place: Place, found: Found, over_ms: int) -> dict[ItemKey, bytes]:
        """Return the local plain values that have every write that outlives `over_ms`."""
        rule, window = self._state.tables[place.table].conflict_rule, self._state.window
        current: dict[ItemKey, bytes] = {}
        for key, copies in found.items():
            data, *others = dict.fromkeys(copies)
            with suppress(CorruptData):
                if not others or not lacks_live_write(
                    decode_record(data), map(decode_record, others), rule, window, over_ms
                ):
                    current[key] = data
        return current

    def find_extended(self, found: Found, over_ms: int) -> Extended:
        """Return the entries that outlive `over_ms`, a time that has passed on every clock."""
        extended = Extended()
        for key, copies in found.items():
            with suppress(CorruptData):
                records = map(decode_record, dict.fromkeys(copies))
                extended[key] = find_extended(records, self._state.window, over_ms)
        return extended

    def _read_local(self, key: ItemKey) -> tuple[bytes | None, str]:
        state = self._state
        is_known = partition_of_key(key) < state.rings.ring.partitions
        if not is_known or table_of_key(key) not in state.tables:
            return None, "unknown table or partition"
        return self._hints.everything(key)

    def _on_request(self, source: NodeId, request: CopyGets, now: Instant) -> Sequence[Effect]:
        found: list[bytes | None] = []
        refused, size = [], 0
        for at, key in enumerate(request.keys):
            data, refusal = self._read_local(key)
            if refusal or request.epoch != self._state.rings.epoch:
                refused.append(at)
            found.append(data[:DIGEST_BYTES] if data and at < request.brief else data)
            if (size := size + len(found[-1] or b"")) > BYTES_AT_ONCE_TARGET:
                break
        return [Send(source, ReplicaRecords(REPLICA_RECORDS, request.id, (*found,), (*refused,)))]
