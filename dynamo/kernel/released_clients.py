"""Serves clients of protocols 9 and 10, which know no regions, in a cluster that has them.

Such a client gets its node's region as the whole cluster. Coordinators do the rest
(design/regions.md#clients-that-predate-regions).

Invariant: it reads replicas and registers directly only if the table's quorums lie within that
region. Other direct reads are refused, which makes it ask a coordinator.

Its sessions trust one region's quorums, so it never changes its region: each has a fingerprint of
its own, and the client keeps to the first that it sees. A token may still come from another
region. Its session then accepts a value that it has deleted if a read of all N owners returns it,
so such a read includes the other regions' owners (design/regions.md#clients-that-predate-regions).
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Any

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.kernel.node_core import NodeCore
from dynamo.messages.batch import BATCH_GET, REPLICA_GETS, BatchGet
from dynamo.messages.events import Send
from dynamo.messages.kv import (
    CLUSTER_REQUEST,
    EVERY_OWNER,
    GET,
    REPLICA_GET,
    REPLICA_REFUSED,
    ClusterResponse,
    Get,
    ReplicaRefused,
    failed,
)
from dynamo.messages.membership import CLIENT_EPOCH
from dynamo.messages.registry import Message, parse
from dynamo.messages.snapshot import BEGIN_RESTORE, BEGIN_SNAPSHOT, SNAPSHOT_BEGUN, SnapshotBegun
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST
from dynamo.messages.validation import list_tables
from dynamo.model.effective_tables import get_settings, table_as_value
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.placements import restrict
from dynamo.model.types import ItemKey, TableId
from dynamo.protocol import PROTOCOL_MIN, V_REGIONS, V_VIEW_MAJORITY
from dynamo.ring.ring import Region

NEEDS_COORDINATOR = "the table's quorum is not within this region; read through a coordinator"
NEEDS_UPGRADE = Failure(
    Code.PERMISSION_DENIED,  # 0.2.0 takes any other failure for one unreachable node, and goes on
    "this cluster has regions, and this client sees only one of them; "
    "upgrade the client to take snapshots or backups, or to restore",
)

_DIRECT_READS = (REPLICA_GET, REPLICA_GETS, ACCEPTOR_STATE_REQUEST)
_SCREENED = (*_DIRECT_READS, CLUSTER_REQUEST, BEGIN_SNAPSHOT, BEGIN_RESTORE)


def choose_fingerprint(core: NodeCore, protocol: int) -> bytes:
    """Return the cluster's fingerprint as a client of `protocol` is to see it.

    The first slot keeps the true one, so clients stay connected through `region init`.
    """
    fingerprint, region = core.config.fingerprint(), core.kernel.state.region
    if protocol >= V_REGIONS or region is None or region.slot == 0:
        return fingerprint
    return blake2b(fingerprint + region.name.encode(), digest_size=len(fingerprint)).digest()


class ReleasedClients:
    """Answers the requests of one frame that depend on the client's view of the cluster."""

    def __init__(self, core: NodeCore, wall_ms: int) -> None:
        state: CoordinatorState = core.kernel.state
        self._core, self._state, self._wall_ms = core, state, wall_ms
        self._region: Region = state.ring.region_of(state.me) or self._find_joined()
        self._announces_epoch = False

    def filter(
        self, client: int, protocol: int, messages: Sequence[Any]
    ) -> tuple[list[Any], list[Send]]:
        """Return the messages for the kernel, and the responses to the others."""
        accepted: list[Any] = []
        responses: list[Send] = []
        for raw in messages:
            self._announces_epoch |= raw == (CLIENT_EPOCH, self._state.epoch)
            response = self._answer(raw, protocol) if raw and raw[0] in _SCREENED else None
            if response is None:
                accepted.append(self._widen(raw) if raw and raw[0] in (GET, BATCH_GET) else raw)
            else:
                responses.append(Send(client, response))
        return accepted, responses

    def needs_confirmation(self, client: int, protocol: int, response: Message) -> bool:
        """Return whether a response may be sent only if a majority of regions has this epoch.

        When a majority of its nodes repeat the view that it has, 0.2.0 concludes that a table
        which the view lacks does not exist.
        """
        is_view = protocol == V_VIEW_MAJORITY and isinstance(response, ClusterResponse)
        has_view = self._announces_epoch or self._core.reconfiguration.holds(client)
        return is_view and has_view and len(self._state.ring.regions) > 1

    def _find_joined(self) -> Region:
        """Return the region that this node joins; the oldest if that is not in the ring yet."""
        regions, joined = self._state.ring.regions, self._state.region
        return next((each for each in regions if joined and each.name == joined.name), regions[0])

    def _answer(self, raw: Any, protocol: int) -> Message | None:
        try:
            kind, id = parse(raw)[:2]
        except ProtocolViolation:  # the kernel reports it
            return None
        if kind == CLUSTER_REQUEST:
            return self._describe_region(id)
        if kind in _DIRECT_READS:
            tables = [self._state.tables.get(TableId(each)) for each in list_tables(raw)]
            is_safe = all(table is None or self._is_served_within(table) for table in tables)
            if is_safe and kind != ACCEPTOR_STATE_REQUEST:
                is_safe = not any(
                    map(self._would_complete_n, raw[3] if kind == REPLICA_GETS else raw[2:3])
                )
            return None if is_safe else ReplicaRefused(REPLICA_REFUSED, id, NEEDS_COORDINATOR)
        if kind == BEGIN_SNAPSHOT and protocol == PROTOCOL_MIN and self._is_below_every_w():
            # 0.1.0 would go on without the nodes that refuse, but it stops at another epoch.
            return SnapshotBegun(SNAPSHOT_BEGUN, id, 0, self._state.identity.actor, 0, ())
        return failed(id, NEEDS_UPGRADE)

    def _widen(self, raw: Any) -> Any:
        """Extend an explicit R = N to all of a local table's regions."""
        try:
            request = parse(raw)
        except ProtocolViolation:
            return raw
        assert isinstance(request, Get | BatchGet), "only gets are widened"
        table = self._state.tables.get(request.table)
        if table is None or table.serving == table.placement or request.r != table.n_least:
            return raw
        return tuple(request._replace(r=EVERY_OWNER))

    def _would_complete_n(self, key: ItemKey) -> bool:
        """The last owner refuses direct reads, so that one of all N goes to a coordinator."""
        state = self._state
        if not state.owns_untrusted(key) or not state.is_shipped(key):
            return False
        owners = state.owners(partition_of_key(key), state.tables[table_of_key(key)])
        return state.me == owners[-1]

    def _is_served_within(self, table: TableConfig) -> bool:
        return restrict(table.serving, self._region.slot) == table.serving

    def _is_below_every_w(self) -> bool:
        return all(len(self._region.members) < table.w for table in self._state.config.tables)

    def _describe_region(self, id: int) -> ClusterResponse:
        state, name = self._state, self._region.name
        target = state.rings.target
        part = target.of_region(name) if target and name in dict(target.slots) else None
        ring = state.ring.at(state.epoch).of_region(name)
        members = {member.node for each in (ring, part or ring) for member in each.members}
        addresses = {node: at for node, at in self._core.members().items() if node in members}
        tables = tuple(map(_describe_table, state.config.tables))
        response = state.describe_cluster(id, tables, addresses, self._wall_ms)._replace(
            ring=ring.as_value(),
            target=() if part is None else part.at(part.epoch, ring.n_max).as_value(),
        )
        return self._core.kernel.components.fence.flag_tables(response)


def _describe_table(table: TableConfig) -> dict[str, Any]:
    """Return a table's true quorums, without its regions."""
    known = {*get_settings(table), *(("extra", "w_least") if table.is_settling else ())}
    known -= {"regions", "quorum"}
    return {name: each for name, each in table_as_value(table).items() if name in known}
