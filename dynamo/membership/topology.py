"""The value of an epoch: the ring (two during a change), the tables, and the next epoch's voters.

    epoch 4   ring {n1 n2 n3}                         voters n1 n2 n3
    epoch 5   ring {n1 n2 n3}, target {n1 n2 n3 n4}   voters n1 n2 n3       joint
    epoch 6   ring {n1 n2 n3 n4}                      voters n1 n2 n3 n4    final
    epoch 7   ring {n1 n2 n3 n4}                      voters n1 n2' n3 n4   n2 lost its disk

Invariant: `ring` and `target` carry the epoch's number. The old members vote during a joint epoch,
so a change can be cancelled if the joining node dies.

A *resize* changes the N of strong tables. It is a joint epoch whose target equals its ring: the old
and the new owners are prefixes of different lengths (design/strong-tables.md#resizing).

A *revision* is an epoch that changes no owner, voter or quorum, such as a new table. Nodes apply it
in place, and keep working with each other under the last other epoch, the *base*
(design/membership.md#revisions).

A table command in a joint epoch leads to another joint epoch. It is a *continuation* if the copies
made so far stay valid (design/membership.md#tables-during-a-ring-change).
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, NamedTuple

import msgpack

from dynamo.config import TableConfig, check_table_regions, format_regions
from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.model.placements import Placement, includes, list_counts, unite
from dynamo.model.schema import NO_SCHEMA, SCHEMA_FIELDS, CopyStart, Schema
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import has_workers, one_per_node
from dynamo.ring.history import RingHistory
from dynamo.ring.joint import PENDING, Rings
from dynamo.ring.regions import name_ring, without_region
from dynamo.ring.ring import MEMBERS_MAX, Ring
from dynamo.util.packed_arrays import join_array, split_array
from dynamo.util.tuples import list_appended

FORMAT_VERSION = 5
REVISION_FORMAT = 6
"""Used only by revisions."""
RESIZE_FORMAT = 7
"""Used only during and after a resize."""
DEPARTURE_FORMAT = 8
"""Used only once a region has left."""
FORMER_REGIONS_MAX = 16
"""Names of former regions that are kept; the oldest is forgotten first."""
FOUNDED = "founded"
_EXTENSION_TYPES: dict[object, list[type]] = {
    1: [],
    2: [bool],
    3: [bool, list],
    4: [bool, list, list],
    FORMAT_VERSION: [bool, list, list, Schema],
    REVISION_FORMAT: [bool, list, list, Schema, int],
    RESIZE_FORMAT: [bool, list, list, Schema, int],
    DEPARTURE_FORMAT: [bool, list, list, Schema, int, list, list],
}
"""Types of the fields after `addresses`, by format version. Older formats remain readable."""
_NO_RING = msgpack.packb(None)
_SCHEMA_INDEX = 9
"""The position of the schema among the encoded fields."""
FORCED_STEP = 1000
"""Epochs that a forced change skips, to avoid numbers that a majority may still decide."""


class Topology(NamedTuple):
    """The cluster configuration of one epoch."""

    ring: Ring
    """The current ring; during a change, the old one."""
    target: Ring | None
    """The new ring during a change."""
    voters: tuple[Voter, ...]
    """The incarnations that know their epoch. A majority of the `deciders` decides the next."""
    change: str
    """A summary of the change that created this epoch."""
    addresses: tuple[tuple[NodeId, str, int], ...] = ()
    """(name, host, port) of members, which cluster.yml may not list."""
    moved: bool = False
    """Whether ownership has ever changed, so that former owners may still have data."""
    given_up: tuple[NodeId, ...] = ()
    """Members whose data an operator declared lost, after more disk losses than W tolerates. A
    rebuild accepts them as sources even if they are incomplete; see `is_given_up`."""
    entered: tuple[tuple[NodeId, int], ...] = ()
    """The epoch in which each non-founder last joined."""
    schema: Schema = NO_SCHEMA
    revision: int = 0
    """The number of revisions since the base epoch."""
    evicted: tuple[NodeId, ...] = ()
    """The members of evicted regions, until they have joined again."""
    former_regions: tuple[str, ...] = ()
    """The regions that were removed or evicted. Clients may still name them."""
    history: RingHistory | None = None
    """It is encoded after the schema's fields. An epoch of an earlier release may have none."""

    @property
    def rings(self) -> Rings:
        return Rings(self.ring, self.target, self.moved, self.is_pending)

    @property
    def base_epoch(self) -> int:
        """The newest epoch that was not a revision."""
        return self.ring.epoch - self.revision

    @property
    def epoch(self) -> int:
        return self.ring.epoch

    @property
    def is_joint(self) -> bool:
        """Whether a change is under way."""
        return self.target is not None

    @property
    def is_resizing(self) -> bool:
        """Whether the change under way is one of strong tables' N, not of the ring."""
        return bool(self.schema.resizes)

    @property
    def is_changing_ring(self) -> bool:
        return self.is_joint and not self.is_resizing

    @property
    def copy_start(self) -> CopyStart:
        """The newest epoch that was not a continuation."""
        start = self.schema.copy_start if self.schema.version == self.epoch else None
        return start or CopyStart(self.epoch, self.schema.next_id)

    @property
    def holders(self) -> int:
        """The number of nodes that hold data; during a change, the smaller one."""
        return min(self.ring.holders, (self.target or self.ring).holders)

    @property
    def is_pending(self) -> bool:
        """Whether only the old ring counts until the joining nodes answer."""
        return self.is_changing_ring and self.change.startswith(PENDING)

    @property
    def members(self) -> tuple[NodeId, ...]:
        """All members, including joining and leaving ones."""
        if self.target is None:
            return self.ring.names
        return tuple(dict.fromkeys(self.ring.names + self.target.names))

    @property
    def is_recopying(self) -> bool:
        """Whether strong tables are regaining the copies that an eviction removed."""
        return any(resize.is_recopy for resize in self.schema.resizes)

    def is_evicted(self, node: object) -> bool:
        """Return whether a node was evicted, and is not joining again."""
        return node in self.evicted and node not in self.members

    def is_given_up(self, member: Voter) -> bool:
        """Return whether an operator has accepted the disk loss that preceded this incarnation.

        Once the member has a vote again, any other incarnation stems from a further loss.
        """
        return member.node in self.given_up and all(
            voter == member for voter in self.voters if voter.node == member.node
        )

    @property
    def lost(self) -> frozenset[NodeId]:
        """The members that were given up and have not returned. No copy waits for them."""
        return frozenset(self.given_up).difference(voter.node for voter in self.voters)

    def since(self, node: NodeId) -> int:
        """Return the epoch in which a node last joined; 0 for a founder."""
        return dict(self.entered).get(node, 0)

    def owners(self, partition: int, n: Placement) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
        """Return a partition's owners for an N or a placement, in the old and in the new ring."""
        old = self.ring.preference_list(PartitionId(partition), n)
        return old, (self.target or self.ring).preference_list(PartitionId(partition), n)

    def region_of(self, node: NodeId) -> str:
        """Return the name of a member's region; empty for another node, or without regions."""
        region = self.ring.region_of(node) or (self.target or self.ring).region_of(node)
        return region.name if region else ""

    @property
    def has_workers(self) -> bool:
        """Whether a node has several workers, now or after the change under way."""
        return has_workers(self.members)

    @property
    def deciders(self) -> tuple[Voter, ...]:
        """The voters whose votes count: the first of each node, however many workers it has."""
        firsts = set(one_per_node(voter.node for voter in self.voters))
        return tuple(voter for voter in self.voters if voter.node in firsts)

    def group_voters(self) -> list[tuple[Voter, ...]]:
        """Return the deciders by region, oldest region first; one group without regions."""
        deciders = self.deciders
        groups = [
            tuple(voter for voter in deciders if voter.node in region.members)
            for region in self.ring.regions
        ]
        return [group for group in groups if group] or [deciders]

    def encoded(self) -> bytes:
        """Encode for Paxos and the store. Equal topologies have equal bytes."""
        return _encode(self)

    @staticmethod
    @lru_cache(maxsize=4)  # all peers send the same few topologies
    def decoded(data: bytes) -> Topology:
        """Decode untrusted bytes. Raises InvalidRequest."""
        try:
            fields = split_array(data)
            version, ring, target, voters, change, addresses, *extensions = _unpack_fields(fields)
            if [*map(type, extensions)] != _EXTENSION_TYPES.get(version) or not isinstance(
                change, str
            ):
                raise InvalidRequest(f"topology format {version!r} is unknown")
            topology = Topology(
                Ring.unpack(ring),
                None if target == _NO_RING else Ring.unpack(target),
                tuple(_decode_voter(*voter) for voter in voters),
                change,
                tuple((NodeId(node), str(host), int(port)) for node, host, port in addresses),
                extensions[0] if extensions else change != FOUNDED,
                tuple(NodeId(str(node)) for nodes in extensions[1:2] for node in nodes),
                tuple(
                    (NodeId(str(node)), int(at)) for each in extensions[2:3] for node, at in each
                ),
                extensions[3] if len(extensions) > 3 else NO_SCHEMA,
                extensions[4] if len(extensions) > 4 else 0,
                tuple(NodeId(str(node)) for nodes in extensions[5:6] for node in nodes),
                tuple(str(name) for names in extensions[6:7] for name in names),
                _unpack_history(fields),
            )
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise InvalidRequest(f"malformed topology: {error}") from error
        topology.validate()
        return topology

    def validate(self) -> None:
        """Raise InvalidRequest if the voters are invalid or the two rings are incompatible."""
        if not self.voters or len(set(self.voters)) != len(self.voters):
            raise InvalidRequest("a topology needs voters, each once")
        if not 0 <= self.revision < self.epoch or (self.revision and self.is_joint):
            raise InvalidRequest(
                f"malformed topology: epoch {self.epoch} has revision {self.revision}; "
                "a revision must be below the epoch, and 0 in a joint epoch"
            )
        if self.is_resizing and self.target != self.ring:
            raise InvalidRequest("malformed topology: the target of a resize must be its ring")
        if self.target is None:
            return
        for name in ("epoch", "partitions", "n_max"):
            if getattr(self.ring, name) != getattr(self.target, name):
                raise InvalidRequest(f"the two rings of a joint epoch differ in {name}")


@lru_cache(maxsize=16)  # encoded again for every vote and catch-up message
def _encode(topology: Topology) -> bytes:
    fields = (
        topology.ring,
        topology.target,
        topology.voters,
        topology.change,
        topology.addresses,
    )
    extensions = (topology.moved, topology.given_up, topology.entered, topology.schema)
    value: tuple[object, ...] = (FORMAT_VERSION, *fields, *extensions)
    if topology.evicted or topology.former_regions:
        departures = topology.evicted, topology.former_regions
        value = (DEPARTURE_FORMAT, *fields, *extensions, topology.revision, *departures)
    elif topology.schema.resized or topology.is_resizing:
        value = (RESIZE_FORMAT, *fields, *extensions, topology.revision)
    elif topology.revision:
        value = (REVISION_FORMAT, *fields, *extensions, topology.revision)

    def pack(field: object) -> bytes:
        if isinstance(field, Schema):
            return field.pack(topology.history and topology.history.to_value())
        return field.pack() if isinstance(field, Ring) else msgpack.packb(field)

    return join_array([pack(field) for field in value])


def _unpack_history(fields: list[bytes]) -> RingHistory | None:
    for schema in fields[_SCHEMA_INDEX : _SCHEMA_INDEX + 1]:
        for field in split_array(schema)[SCHEMA_FIELDS : SCHEMA_FIELDS + 1]:
            return RingHistory.from_value(msgpack.unpackb(field))
    return None


def _unpack_fields(fields: list[bytes]) -> list[Any]:
    """The two rings stay packed."""
    unpackers: dict[int, Callable[[bytes], Any]] = {
        1: bytes,
        2: bytes,
        _SCHEMA_INDEX: Schema.unpack,
    }
    return [unpackers.get(index, msgpack.unpackb)(field) for index, field in enumerate(fields)]


def initial_topology(ring: Ring) -> Topology:
    """Return epoch 1, in which the first incarnations of the founders vote."""
    voters = tuple(Voter(member.node, "") for member in ring.members)
    return Topology(ring, None, voters, FOUNDED)


def begin_change(
    before: Topology, target: Ring, change: str, addresses: tuple[tuple[NodeId, str, int], ...] = ()
) -> Topology:
    """Return the joint epoch, in which quorums span the old and the new owners."""
    epoch = before.epoch + 1
    known = {entry[0]: entry for entry in (*before.addresses, *addresses)}
    rings = before.ring.at(epoch), target.at(epoch)
    listed = tuple(known[node] for node in sorted(known))
    topology = Topology(*rings, before.voters, change, listed, True, before.given_up)
    new = {node: epoch for node in topology.members if node not in before.members}
    entered = {node: at for node, at in before.entered if node in topology.members} | new
    return topology._replace(
        entered=tuple(sorted(entered.items())),
        schema=before.schema,
        evicted=before.evicted,
        former_regions=before.former_regions,
    )


def with_pending(joint: Topology, epoch: int, *, is_pending: bool) -> Topology:
    """Return a ring change as the given epoch, pending or not."""
    assert joint.target is not None, "only a ring change can be pending"
    change = (PENDING if is_pending else "") + joint.change.removeprefix(PENDING)
    return joint._replace(ring=joint.ring.at(epoch), target=joint.target.at(epoch), change=change)


def with_schema(before: Topology, schema: Schema, change: str) -> Topology:
    """Return the next epoch with a new schema.

    The ring's n_max follows the largest N. Lowering an N creates former owners. The epoch is joint
    if the schema has resizes. Raises InvalidRequest if a region cannot hold its tables.
    """
    assert not before.is_changing_ring or schema.keeps_quorums_of(before.schema), "quorums change"
    epoch = before.epoch + 1
    schema = schema._replace(version=epoch, slots=before.ring.slots, copy_start=None)
    schema = schema.with_vacated(before.schema)
    _check_regions(schema, before.ring)
    tables = schema.effective_tables()
    fewer = _loses_owners(before.schema.effective_tables(), tables)
    placements = {table.placement for table in tables}
    widest = unite(*placements) if schema.slots else max(placements, default=1)
    ring, is_resizing = before.ring.at(epoch, widest), bool(schema.resizes)
    if before.target is not None and before.is_changing_ring:
        return before._replace(ring=ring, target=before.target.at(epoch, widest), schema=schema)
    return before._replace(
        ring=ring,
        target=ring if is_resizing else None,
        change=change,
        moved=before.moved or fewer or is_resizing,
        schema=schema,
        revision=0,
    )


def _loses_owners(before: tuple[TableConfig, ...], after: tuple[TableConfig, ...]) -> bool:
    if list_appended(before, after) is not None:
        return False
    copies = {table.id: table.placement for table in after}
    changes = {(copies.get(table.id, table.placement), table.placement) for table in before}
    return not all(includes(new, old) for new, old in changes)


def as_continuation(before: Topology, after: Topology) -> Topology:
    """Mark the next epoch as a continuation if it qualifies."""
    if not _continues(before, after):
        return after
    return after._replace(schema=after.schema._replace(copy_start=before.copy_start))


def _continues(before: Topology, after: Topology) -> bool:
    """Return whether `after` is the next joint epoch, with other tables but the same moves."""
    return (
        before.is_joint
        and after.is_joint
        and after.schema.version == after.epoch == before.epoch + 1
        and (after.voters, after.schema.resizes) == (before.voters, before.schema.resizes)
    )


def keeps_copies(before: Topology, after: Topology) -> bool:
    """Return whether what a transfer or a rebuild has read in one epoch counts in a later one."""
    if after.epoch <= before.epoch or before.is_joint != after.is_joint:
        return False
    if after.is_joint:
        return after.copy_start.epoch <= before.epoch or _continues(before, after)
    return (
        after.base_epoch <= before.epoch + 1
        and (after.voters, after.ring.slots) == (before.voters, before.ring.slots)
        and after.schema.keeps_quorums_of(before.schema)
    )


def _check_regions(schema: Schema, ring: Ring) -> None:
    holders = ring.count_holders()
    for table in {table.regions: table for table in schema.tables}.values():
        if holders and not table.regions:
            raise InvalidRequest(f"{table.name} needs `regions`; choose from {', '.join(holders)}")
        try:
            check_table_regions(table.name, table.regions, holders)
        except ConfigError as error:
            raise InvalidRequest(str(error)) from error


def as_revision(before: Topology, after: Topology) -> Topology:
    """Mark the next epoch as a revision if it qualifies."""
    if not has_same_quorums(before, after):
        return after
    return after._replace(revision=before.revision + 1)


def has_same_quorums(before: Topology, after: Topology) -> bool:
    """Return whether two epochs have the same owners, voters, Merkle trees and table quorums."""
    old, new = before.ring, after.ring
    return (
        not (before.is_joint or after.is_joint)
        and (old.members, old.owners, old.n_max) == (new.members, new.owners, new.n_max)
        and old.regions == new.regions
        and (before.voters, before.given_up) == (after.voters, after.given_up)
        and before.schema.has_same_quorums(after.schema)
    )


def finish_change(before: Topology, incarnations: dict[NodeId, str]) -> Topology:
    """Return the epoch that switches to the target ring.

    The reported `incarnations` become voters; other members keep any vote they had.
    """
    assert before.target is not None, "only a joint epoch has a final one"
    if before.is_resizing:
        schema = before.schema.finish_resizes(before.epoch + 1)
        return with_schema(before, schema, describe_change(before))
    return _end_change(before, before.target, incarnations, before.change)


def cancel_change(before: Topology, incarnations: dict[NodeId, str]) -> Topology:
    """Return the epoch that reverts to the old ring."""
    assert before.target is not None, "only a joint epoch can be cancelled"
    if before.is_resizing:
        schema = before.schema.cancel_resizes()
        return with_schema(before, schema, f"cancelled: {describe_change(before)}")
    return _end_change(before, before.ring, incarnations, f"cancelled: {before.change}")


def evict_members(before: Topology, ring: Ring, evicted: Iterable[NodeId], epoch: int) -> Topology:
    """Return the topology of `ring` at `epoch`, without any change that was under way."""
    topology = _end_change(before, ring, {}, before.change)
    listed = tuple(dict.fromkeys((*topology.evicted, *evicted)))
    return topology._replace(ring=ring.at(epoch), evicted=listed[-MEMBERS_MAX:])


def without_resizes(topology: Topology) -> Topology:
    """Return a resize's epoch as if it had been cancelled, to plan a ring change in its place."""
    cancelled = cancel_change(topology, {})
    return cancelled._replace(ring=cancelled.ring.at(topology.epoch))


def describe_change(topology: Topology) -> str:
    """Summarize the change under way. Table commands during a resize replace `change`."""
    names = {slot: name for name, slot in topology.schema.slots}

    def describe(placement: Placement) -> str:
        if not names:
            return str(placement)
        return format_regions((names[slot], count) for slot, count in list_counts(placement))

    what = "regions" if names else "N"
    resizes = [
        f"recopy {each.name} in {describe(each.after)}"
        if each.before == each.after
        else f"{what} of {each.name} from {describe(each.before)} to {describe(each.after)}"
        for each in topology.schema.resizes
    ]
    return ", ".join(resizes) or topology.change


def retarget_change(
    before: Topology, target: Ring, change: str, addresses: tuple[tuple[NodeId, str, int], ...] = ()
) -> Topology:
    """Return a joint epoch with the same old ring and a new target, to replace a dead node."""
    assert before.target is not None, "only a joint epoch has a target to be replaced"
    topology = begin_change(before, target, change, addresses)
    return topology._replace(
        addresses=tuple(at for at in topology.addresses if at[0] in topology.members)
    )


def is_valid_successor(before: Topology, after: Topology) -> bool:
    """Return whether `after` may be the next epoch.

    The ring may change only to the target of a joint epoch, and the schema only outside a ring
    change, or as one replaces a resize. This stops a node with a stale cluster.yml from
    overwriting the topology. The exceptions are naming the ring, evicting a region, and table
    changes that keep the quorums.
    """
    if after.copy_start.epoch != after.epoch and not (
        after.copy_start == before.copy_start and _continues(before, after)
    ):
        return False
    if after.revision and after != as_revision(before, after._replace(revision=0)):
        return False
    rings, n_max = [before.ring] if after.is_joint else [before.ring, before.target], None
    if after.schema != before.schema and after.ring.slots != before.ring.slots:
        rings, n_max = _list_regrouped(before, after), after.ring.widest
    elif after.schema != before.schema:
        if after.schema.version != after.epoch:
            return False
        if before.target is not None and before.is_changing_ring:
            kept = [
                each.at(after.epoch, after.ring.widest) for each in (before.ring, before.target)
            ]
            is_kept = [after.ring, after.target] == kept
            return is_kept and after.schema.keeps_quorums_of(before.schema)
        if after.is_changing_ring and not before.is_resizing:
            return False
        rings, n_max = [before.ring], after.ring.widest
    return any(ring is not None and after.ring == ring.at(after.epoch, n_max) for ring in rings)


def _list_regrouped(before: Topology, after: Topology) -> list[Ring | None]:
    """Return the ring that `after` must have if it names the first region, or evicts one."""
    old, new = dict(before.ring.slots), dict(after.ring.slots)
    if after.schema.version != after.epoch or not new:
        return []
    if not old:
        is_changing = before.is_changing_ring or after.is_changing_ring
        return [] if is_changing else [name_ring(before.ring, next(iter(new)))]
    gone = [name for name in old if name not in new]
    if not len(gone) == 1 < len(old):
        return []
    if after.is_changing_ring:  # The change continues in the other regions.
        if before.target is None or before.target.slots != before.ring.slots:
            return []
        if after.target != without_region(before.target, gone[0]).at(
            after.epoch, after.ring.widest
        ):
            return []
    return [without_region(before.ring, gone[0])]


def with_voter(before: Topology, voter: Voter) -> Topology:
    """Transfer a member's vote to its new incarnation, so that disk losses do not use up votes."""
    known = {each.node: each for each in before.voters}
    given_up = before.given_up
    if voter.node in known:  # a further disk loss, which no operator has accepted
        given_up = tuple(node for node in given_up if node != voter.node)
    known[voter.node] = voter
    ring, target, epoch = before.ring, before.target, before.epoch + 1
    voters = tuple(known[each.node] for each in ring.members if each.node in known)
    change = f"{voter.node} has a new disk" if target is None else before.change
    target, history = None if target is None else target.at(epoch), before.history
    if history is not None and before.is_changing_ring:
        history = history._replace(wiped=tuple(sorted({*history.wiped, voter.node})))
    if history is not None and before.since(voter.node):  # a cursor may be older than this member
        history = history.add_former([voter.node], ring, epoch)
    return before._replace(
        history=history,
        ring=ring.at(epoch),
        target=target,
        voters=voters,
        change=change,
        given_up=given_up,
        revision=0,
    )


def force_epoch(before: Topology, lost: frozenset[NodeId], proposer: Voter) -> Topology:
    """Return an epoch to adopt without consensus, giving up the votes and data of `lost` nodes.

    `proposer` becomes the only voter if no other remains.
    """
    voters = tuple(voter for voter in before.voters if voter.node not in lost) or (proposer,)
    ring = before.ring.at(before.epoch + FORCED_STEP)
    change = before.change.removeprefix(PENDING).removeprefix("forced: ")
    return before._replace(
        ring=ring,
        target=None if before.target is None else before.target.at(ring.epoch),
        voters=voters,
        change=f"{PENDING if before.is_pending else ''}forced: {change}",
        given_up=tuple(sorted({*before.given_up, *lost})),
        revision=0,
    )


def _end_change(
    before: Topology, ring: Ring, incarnations: dict[NodeId, str], change: str
) -> Topology:
    known = {voter.node: voter for voter in before.voters}
    voters = [
        Voter(member.node, incarnations[member.node])
        if member.node in incarnations
        else known[member.node]
        for member in ring.members
        if member.node in incarnations or member.node in known
    ]
    final_ring, change = ring.at(before.epoch + 1), change.replace(PENDING, "")
    names = {member.node for member in ring.members}
    addresses = tuple(entry for entry in before.addresses if entry[0] in names)
    lost_again = {voter.node for voter in voters if not before.is_given_up(voter)}
    given_up = tuple(node for node in before.given_up if node in names - lost_again)
    entered = tuple(entry for entry in before.entered if entry[0] in names)
    topology = Topology(final_ring, None, tuple(voters), change, addresses, True, given_up, entered)
    regions = dict.fromkeys((*before.former_regions, *dict(before.ring.slots)))
    former = tuple(name for name in regions if name not in dict(ring.slots))
    return topology._replace(
        schema=before.schema,
        evicted=tuple(node for node in before.evicted if node not in names),
        former_regions=former[-FORMER_REGIONS_MAX:],
    )


def _decode_voter(node: Any, incarnation: Any) -> Voter:
    if not isinstance(node, str) or not isinstance(incarnation, str):
        raise InvalidRequest("a voter must be (name, incarnation)")
    return Voter(NodeId(node), incarnation)
