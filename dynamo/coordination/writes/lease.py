"""The document lease, which only a cluster at protocol 14 has.

Nodes of 0.6.0 delete expired documents without an absent host, and assume that it extended none
later than `LEASE_MS` after its last contact with another host. Such nodes may be members, or return
by a rollback, until protocol 15 is active. This release obeys the lease, but never relies on it.

An upgraded node never confirms a host's absence to 0.6.0, and saves its last contact in a format
that 0.6.0 reads. No mixture of releases therefore deletes an extended document.

See design/records.md#expiry-of-documents.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from dynamo.component import Component, Handler
from dynamo.coordination.state import CoordinatorState
from dynamo.due_job import choose_interval_ms
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.batch import DocumentsExpired, OutageReport
from dynamo.messages.events import Effect
from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes, node_of
from dynamo.protocol import V_DOCUMENT_LEASE

LEASE_MS = 3_600_000
"""The value that 0.6.0 assumes."""
HOSTS_MIN = 3
"""With fewer hosts there is no lease. If all members share one host, each node counts as a host."""
SAVES_PER_LEASE = 12
"""A restart shortens the lease by at most the time between two saves."""
META_NAME = "document lease"


def check_lease(state: CoordinatorState, quorum: int, wall_ms: int) -> Failure | None:
    """Return why a request that waits for `quorum` nodes may not extend a document, or None."""
    contact_ms = state.peers.clocks.contact_ms
    if state.protocol != V_DOCUMENT_LEASE or contact_ms is None or wall_ms <= contact_ms + LEASE_MS:
        return None
    members = [member for ring in state.rings.both for member in ring.members]
    hosts = {each.node: each.host or node_of(each.node) for each in members}
    if len(set(hosts.values())) == 1:
        hosts = {node: node_of(node) for node in hosts}
    local = [node for node, host in hosts.items() if host == hosts.get(state.me)]
    if len(set(hosts.values())) < HOSTS_MIN or quorum > count_nodes(local):
        return None
    message = (
        f"{state.me} has reached no other host for over {LEASE_MS // 60_000} min, so it cannot "
        "change an expiring document alone; retry on another host, or reconnect this one. "
        "`dynamo upgrade finalize` removes this limit"
    )
    return Failure(Code.NOT_SERVING, message, retry_after_ms=100)


class _Saved(NamedTuple):
    contact_ms: int | None = None
    agreed_scope: str = ""
    """Lets 0.6.0 rely on the others' leases. It is saved empty, so a rollback must agree anew."""


class SavedLease(Component):
    """Saves the last contact, so that neither a restart nor a rollback renews the lease."""

    def __init__(self, state: CoordinatorState, wall_ms: Callable[[], int]) -> None:
        self._state, self._clocks, self._wall_ms = state, state.peers.clocks, wall_ms
        self._next_ms = 0.0
        try:
            data = state.store.get_meta(META_NAME)
            self._saved = msgspec.msgpack.decode(data, type=_Saved) if data else _Saved()
        except CorruptData, msgspec.DecodeError:
            self._saved = _Saved(contact_ms=0)  # an unreadable lease counts as expired
        if self._clocks.contact_ms is None:
            self._clocks.contact_ms = self._saved.contact_ms

    def handlers(self) -> dict[type[Any], Handler]:
        """Ignore what 0.6.0 sends during an outage. It needs a report from every linked member."""
        return dict.fromkeys((OutageReport, DocumentsExpired), lambda *_: [])

    def deadline(self) -> float | None:
        has_lease = self._state.protocol == V_DOCUMENT_LEASE and len(self._state.rings.members) > 1
        return self._next_ms if has_lease else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        self._next_ms = now_ms + choose_interval_ms(self._state.timing)
        if self._state.protocol != V_DOCUMENT_LEASE:
            return []
        if self._clocks.contact_ms is None:
            self._clocks.contact_ms = self._wall_ms()  # a host that has just joined or finalized
        moved_ms = abs(self._clocks.contact_ms - (self._saved.contact_ms or 0))
        if self._saved.agreed_scope or moved_ms > LEASE_MS / SAVES_PER_LEASE:
            self._saved = _Saved(self._clocks.contact_ms)
            self._state.store.put_meta(META_NAME, msgspec.msgpack.encode(self._saved))
        return []
