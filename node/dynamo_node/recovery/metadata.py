"""Combine the node metadata of a quarantined store with that of the current one.

Invariant: the node regains a vote, or counts in read quorums again, only if the merged store holds
everything that both incarnations promised and acknowledged.

Besides the records, `recover` brings back the protocol version that the cluster was using. It never
brings back the audit log, the log positions that continuous backups had reached, or the record of
how far replication from each region had got.

See design/storage.md#quarantine.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

import msgpack

from dynamo.config import TableConfig
from dynamo.kernel.node_core import WAS_MEMBER
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, EpochState
from dynamo.membership.reconfiguration.paxos import Acceptor, Voter
from dynamo.membership.topology import FORCED_STEP, Topology, with_schema
from dynamo.membership.upgrade import ACTIVE_PROTOCOL
from dynamo.model.schema import with_region
from dynamo.model.types import NodeId, PartitionId
from dynamo.repair.backup.restore import RESTORING
from dynamo.repair.recovery.boot import IDENTITY, ROLLED_BACK, decode_identity
from dynamo.repair.recovery.rebuild import MISSING, decode_partitions, encode_partitions
from dynamo.ring.ring import Ring
from dynamo.security.replication import POLICY
from dynamo.strong.gc.floors import FLOORS, decode_floors, encode_floors, merge_floors
from dynamo.strong.promises import FENCE

GetMeta = Callable[[str], bytes | None]
Partitions = frozenset[PartitionId]


class NodeMetadata(NamedTuple):
    """A node's identity and view of the cluster, as kept in one store."""

    node: NodeId
    identity: bytes
    state: EpochState
    missing: Partitions

    @property
    def topology(self) -> Topology:
        """The newest ring and tables that the store knows."""
        return self.state.topology

    def owned(self) -> Partitions:
        """Return the partitions that the node owns."""
        ring = self.topology.ring
        return frozenset(ring.primaries_of(self.node, ring.widest))

    @property
    def voter(self) -> Voter:
        """This store's incarnation, whether or not it has a vote."""
        return Voter(self.node, decode_identity(self.identity)[0])

    def votes_in(self, topology: Topology) -> bool:
        """Return whether this incarnation is a voter of `topology`."""
        return any(each in topology.voters for each in self.state.voter_identities(self.voter))

    def was_forced(self) -> bool:
        """Return whether an operator accepted the disk loss that preceded this store."""
        return self.topology.is_given_up(self.voter)

    def started_over(self) -> bool:
        """Return whether an operator bootstrapped or forced this store into service."""
        return self.state.founder or self.was_forced()

    def encode(self) -> dict[str, bytes]:
        """Return the values to store."""
        return {
            IDENTITY: self.identity,
            EPOCH_STATE: self.state.encoded(),
            MISSING: encode_partitions(tuple(sorted(self.missing))),
        }


def read_metadata(node: NodeId, get_meta: GetMeta) -> NodeMetadata | None:
    """Return a store's metadata, or None if its ring is unknown."""
    state, missing = get_meta(EPOCH_STATE), get_meta(MISSING)
    if state is None:
        return None
    identity = get_meta(IDENTITY) or msgpack.packb(decode_identity(None))
    found = NodeMetadata(
        node, identity, EpochState.decoded(state), decode_partitions(missing or b"")
    )
    if missing is None or get_meta(ROLLED_BACK):
        state_without_vote = EpochState(found.topology, False, Acceptor())
        return found._replace(state=state_without_vote, missing=found.owned())
    return found


def is_recoverable(name: str) -> bool:
    """Return whether `recover` or an operator may need this metadata. None of it names an item."""
    names = (
        IDENTITY,
        EPOCH_STATE,
        MISSING,
        ROLLED_BACK,
        WAS_MEMBER,
        RESTORING,
        FENCE,
        FLOORS,
        POLICY,
        ACTIVE_PROTOCOL,
    )
    return name in names or name.startswith(("settled ", "audit "))


def rebuilt_partitions(successor: NodeMetadata, old: NodeMetadata) -> Partitions:
    """Return the partitions that `successor` has copied from other replicas or no longer owns.

    Merging old records there would bring back items whose tombstones have been collected.
    """
    if successor.started_over() or successor.topology.epoch < old.topology.epoch:
        return frozenset()
    if successor.topology.epoch == old.topology.epoch:
        return successor.owned() - successor.missing
    return frozenset(map(PartitionId, range(old.topology.ring.partitions))) - successor.missing


def merge_metadata(current: NodeMetadata, old: NodeMetadata, *, is_complete: bool) -> NodeMetadata:
    """Return the merged store's metadata. `is_complete`: nothing of the old store was lost."""
    if current.started_over():
        topology = _add_lost_tables(current.topology, old.topology)
        if topology != current.topology:
            current = current._replace(
                state=EpochState(topology, current.state.founder, Acceptor())
            )
        return current
    was_behind = current.topology.epoch < old.topology.epoch
    if was_behind:
        current = current._replace(
            state=EpochState(old.topology, False, Acceptor()), missing=old.owned()
        )
    if not is_complete:
        return current
    if old.votes_in(current.topology) and not current.votes_in(current.topology):
        current = _restore_vote(current, old, may_resume_identity=was_behind)
    if not current.votes_in(current.topology):
        return current
    return current._replace(missing=current.missing - (old.owned() - old.missing))


def find_conflicts(merged: Topology, old: Topology) -> list[TableConfig]:
    """Return the old tables that are neither part of the merged schema nor dropped from it."""
    present = {(table.id, table.name, table.conflict_rule) for table in merged.schema.tables}
    return [
        table
        for table in old.schema.tables
        if (table.id, table.name, table.conflict_rule) not in present
        and not merged.schema.is_dropped(table.id)
    ]


def merge_watermarks(current: GetMeta, old: GetMeta, topology: Topology) -> dict[str, bytes]:
    """Return the merged flags, protocol version, ballot fence and tombstone GC state."""
    merged = {}
    for name in (WAS_MEMBER, RESTORING):
        if value := current(name) or old(name):
            merged[name] = value
    if versions := [value for value in (current(ACTIVE_PROTOCOL), old(ACTIVE_PROTOCOL)) if value]:
        merged[ACTIVE_PROTOCOL] = max(versions, key=int)
    if fences := [value for value in (current(FENCE), old(FENCE)) if value]:
        merged[FENCE] = max(fences, key=msgpack.unpackb)
    if collected := merge_floors(*(decode_floors(meta(FLOORS) or b"") for meta in (current, old))):
        merged[FLOORS] = encode_floors(collected)
    placements = {table.placement for table in topology.schema.effective_tables()}
    for partition in range(topology.ring.partitions):
        for n in sorted(placements.union(range(1, topology.ring.n_max + 1))):
            name = f"settled {partition} {n}"
            floors = [msgpack.unpackb(value)[2] for value in (current(name), old(name)) if value]
            if floors:  # a stable version vector would classify the recovered values as stale
                merged[name] = msgpack.packb(("", {}, max(floors)))
    return merged


def _restore_vote(
    current: NodeMetadata, old: NodeMetadata, *, may_resume_identity: bool
) -> NodeMetadata:
    """A founder's vote is tied to no incarnation. Any other vote needs the old identity, which
    peers reject if they have seen it replaced; such peers would have passed on their epoch."""
    acceptor = current.state.acceptor
    if old.topology.epoch == current.topology.epoch:
        promised = max(acceptor.promised, old.state.acceptor.promised)
        acceptor = old.state.acceptor._replace(promised=promised)
    restored = current._replace(state=EpochState(current.topology, old.state.founder, acceptor))
    if restored.votes_in(current.topology):
        return restored
    return restored._replace(identity=old.identity) if may_resume_identity else current


def _place_table(table: TableConfig, ring: Ring) -> TableConfig | None:
    """Return a table's definition on a ring, or None if the ring has no place for it.

    One of the two may be from before `dynamo region init`.
    """
    if not ring.regions:
        fits = len(table.regions) <= 1 and table.n <= ring.n_max
        return replace(table, regions=()) if fits else None
    table = with_region(table, ring.regions[0].name)
    n_max = {region.name: region.n_max for region in ring.regions}
    return table if all(count <= n_max.get(name, 0) for name, count in table.regions) else None


def _add_lost_tables(current: Topology, old: Topology) -> Topology:
    """Add the tables that a cluster forgot by starting over. Every node computes the same epoch."""
    schema = current.schema
    names, ids = {table.name for table in schema.tables}, {table.id for table in schema.tables}
    lost = [
        placed
        for table in old.schema.cancel_resizes().tables  # only the old owners have every value
        if not (table.id in ids or schema.is_dropped(table.id) or table.name in names)
        and (placed := _place_table(table, current.ring)) is not None
    ]
    if current.is_joint or (not lost and current.epoch >= old.epoch):
        return current
    # A still older store must not bring back a table that this one has dropped.
    dropped = [
        (low, high) for low, high in old.schema.dropped if not any(low <= id <= high for id in ids)
    ]
    schema = schema._replace(
        dropped=tuple(sorted({*schema.dropped, *dropped})),
        tables=tuple(sorted((*schema.tables, *lost), key=lambda table: table.id)),
        next_id=max(schema.next_id, old.schema.next_id),
    )
    base = current._replace(
        ring=current.ring.at(max(current.epoch, old.epoch) + FORCED_STEP),
        moved=current.moved or old.moved,
    )
    return with_schema(base, schema, "recovered")
