"""Plans `member force`. During a ring change it takes the first of these that applies:

    every node that receives data is reachable         the change continues
    lost nodes were joining                            a target without them, or a cancel
    no majority remained to cancel                     the change continues
    ending the change discards no reachable copy       the final ring at once
    otherwise                                          a target without the lost nodes

If that is impossible, or would discard a reachable copy too (`holders`), the change continues.
Without names, the command ends the change at once. If it may not, it gives up the unreachable nodes
that join or leave.

The node that adopts the epoch and the command's dry run both call `plan_force`. The plan therefore
does not depend on how much has been copied.
"""

from collections import Counter
from collections.abc import Collection
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.membership.reconfiguration.holders import (
    LastCopy,
    find_last_copies,
    name_nodes,
    protect_copies,
)
from dynamo.membership.reconfiguration.losses import Loss, find_losses
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.reconfiguration.plan import (
    Target,
    describe_difference,
    list_nodes,
    plan_change,
)
from dynamo.membership.reconfiguration.rewinding import Rewinder
from dynamo.membership.topology import (
    Topology,
    cancel_change,
    force_epoch,
    retarget_change,
    with_pending,
)
from dynamo.messages.admin.commands import ForceChange
from dynamo.model.majorities import is_majority
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo.ring import placement
from dynamo.ring.joint import leaving
from dynamo.ring.ring import Move


class ForcePlan(NamedTuple):
    topology: Topology
    losses: dict[str, Loss]
    lost: frozenset[NodeId]
    """The members that it gives up."""


def plan_force(
    command: ForceChange,
    topology: Topology,
    change: RingChange | None,
    proposer: Voter,
    up: Collection[NodeId],
    rewinder: Rewinder,
    planner: placement.Planner = placement.plan,
) -> ForcePlan:
    """Return the epoch to adopt. `up` are the reachable members. Raises InvalidRequest."""
    lost, incomplete = _find_members(command, topology)
    if command.down is not None:
        up = {*topology.members}.difference(command.down)
    if change is not None and topology.is_changing_ring:
        forcing = _Forcing(change, proposer, {*up}, {*incomplete}, planner)
        lost = lost or forcing.choose_lost()
        forced = forcing.plan(lost)
    elif change is not None:
        forced = change.forced(lost, proposer).topology
    elif lost:
        description = f"disks of {', '.join(sorted(lost))} given up"
        forced = force_epoch(topology._replace(change=description), lost, proposer)
    else:
        raise InvalidRequest("no change is under way; name the members whose votes are lost")
    losses = find_losses(topology, forced, lost, incomplete)
    return ForcePlan(rewinder.rewind_losses(forced, losses), losses, lost)


class _Forcing(NamedTuple):
    """A ring change that is to be forced."""

    change: RingChange
    proposer: Voter
    up: AbstractSet[NodeId]
    incomplete: AbstractSet[NodeId]
    planner: placement.Planner

    def choose_lost(self) -> frozenset[NodeId]:
        """Return the members to give up for a command that names none. Raises InvalidRequest."""
        topology = self.change.topology
        ring, target = topology.ring, topology.target or topology.ring
        absent = {*leaving(ring, target), *leaving(target, ring)} - self.up - topology.lost
        copies = self.list_discarded(frozenset())
        if copies and not absent:
            raise InvalidRequest(
                f"ending the change now would discard data that {', '.join(name_nodes(copies)[0])} "
                "may not have handed over; wait for it, or name the lost members"
            )
        return frozenset(absent if copies else ())

    def plan(self, lost: frozenset[NodeId]) -> Topology:
        topology = self.change.topology
        if not lost:
            return self.end(lost)
        receivers = {move.node for move in _list_gains(topology)}
        continued = force_epoch(topology, lost, self.proposer)
        if receivers <= self.up:
            return continued
        joining = (lost - self.up).difference(topology.ring.names)
        if joining and (reduced := self.remove(joining, lost)):
            return reduced
        if not _has_majority(topology, lost):
            return continued
        if not self.list_discarded(lost):
            return self.end(lost)
        return self.remove((lost & receivers) - self.up, lost) or continued

    def list_discarded(self, lost: frozenset[NodeId]) -> list[LastCopy]:
        """Return the reachable copies that ending the change now would discard."""
        topology, holding = self.change.topology, self.up - lost - self.incomplete
        return [*find_last_copies(topology, self.end(lost), topology.ring, holding)]

    def end(self, lost: frozenset[NodeId]) -> Topology:
        ended = self.change.forced(lost, self.proposer).topology
        waiting = _find_waiting(self.change.topology)
        return ended._replace(given_up=tuple(sorted({*ended.given_up, *waiting})))

    def remove(self, members: AbstractSet[NodeId], lost: frozenset[NodeId]) -> Topology | None:
        """Return a target without these members, or cancel their join; None if data is at risk."""
        topology = self.change.topology
        plans = [self.retarget(members)] if members else []
        if not members <= {*topology.ring.names}:
            plans.append(cancel_change(topology, self.change.incarnations()))
        for planned in filter(None, plans):
            amended, discarded = protect_copies(topology, planned, self.up - lost, frozenset())
            if not discarded:
                remaining = lost.intersection(amended.members)
                # Without a lost voter, the others can still decide the epoch together.
                has_voter = any(voter.node in lost for voter in topology.voters)
                is_forced = has_voter or remaining
                return force_epoch(amended, remaining, self.proposer) if is_forced else amended
        return None

    def retarget(self, members: AbstractSet[NodeId]) -> Topology | None:
        """Return the change without the nodes of these members, if one remains and is possible."""
        topology, nodes = self.change.topology, {*map(node_of, members)}
        ring, target = topology.ring, topology.target or topology.ring
        workers = {member for member in target.names if node_of(member) in nodes}
        kept = tuple(each for name, each in list_nodes(target).items() if name not in nodes)
        # Without its successors, a replacement would merely remove a healthy node.
        successors = {*leaving(target, ring)}
        would_shrink = successors and successors <= workers and self.up & {*leaving(ring, target)}
        if workers.isdisjoint(self.up) and ring.slots == target.slots and not would_shrink:
            with suppress(InvalidRequest):  # Too few nodes would remain.
                if (
                    reduced := plan_change(Target(kept), ring, target, self.planner).target
                ) != ring:
                    after = retarget_change(topology, reduced, describe_difference(ring, reduced))
                    return with_pending(after, after.epoch, is_pending=topology.is_pending)
        return None


def _find_members(
    command: ForceChange, topology: Topology
) -> tuple[frozenset[NodeId], Collection[NodeId]]:
    """Return the lost and the incomplete members. Unless the command lists the latter, all that
    were given up earlier may still be rebuilding."""
    lost, listed = command.lost, command.incomplete
    incomplete = topology.given_up if listed is None else (*listed, *topology.lost)
    voters = [voter.node for voter in topology.voters]
    if unknown := {*lost} - {*voters, *topology.members}:
        raise InvalidRequest(f"unknown member {min(unknown)}; the voters are {', '.join(voters)}")
    return frozenset(lost), incomplete


def _has_majority(topology: Topology, lost: frozenset[NodeId]) -> bool:
    remaining = [voter for voter in topology.voters if voter.node not in lost]
    return is_majority(topology.group_voters(), remaining)


def _find_waiting(topology: Topology) -> set[NodeId]:
    """Return the new owners whose rebuilds would wait for each other after a forced change."""
    gains = _list_gains(topology)
    counts = Counter(move.partition for move in gains)
    return {move.node for move in gains if counts[move.partition] > 1}


def _list_gains(topology: Topology) -> set[Move]:
    ring, target = topology.ring, topology.target or topology.ring
    placements = {table.placement for table in topology.schema.effective_tables()}
    return {move for n in placements for move in target.gains(ring, n)}
