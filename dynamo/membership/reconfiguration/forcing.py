"""Plans `member force`: the same rings with fewer voters, or the final ring at once.

The node that adopts the epoch and the command's dry run both call `plan_force`.
"""

from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.membership.reconfiguration.losses import Loss, find_losses
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.reconfiguration.rewinding import Rewinder
from dynamo.membership.topology import Topology, force_epoch
from dynamo.messages.admin.commands import ForceChange
from dynamo.model.majorities import is_majority
from dynamo.model.types import NodeId
from dynamo.protocol import V_PENDING_CHANGES
from dynamo.ring.ring import Move


class ForcePlan(NamedTuple):
    topology: Topology
    losses: dict[str, Loss]


def plan_force(
    command: ForceChange,
    topology: Topology,
    change: RingChange | None,
    proposer: Voter,
    up: Collection[NodeId],
    rewinder: Rewinder,
) -> ForcePlan:
    """Return the epoch to adopt. `up` are the reachable members. Raises InvalidRequest."""
    lost, incomplete = _find_members(command, topology)
    # Below protocol 13, a change that continued would wait for the lost members.
    if lost and rewinder.protocol >= V_PENDING_CHANGES and _should_continue(topology, lost, up):
        forced = force_epoch(topology, lost, proposer)
    elif change is not None:
        forced = change.forced(lost, proposer).topology
        forced = forced._replace(
            given_up=tuple(sorted({*forced.given_up, *_find_waiting(topology)}))
        )
    elif lost:
        description = f"disks of {', '.join(sorted(lost))} given up"
        forced = force_epoch(topology._replace(change=description), lost, proposer)
    else:
        raise InvalidRequest("no change is under way; name the members whose votes are lost")
    losses = find_losses(topology, forced, lost, incomplete)
    return ForcePlan(rewinder.rewind_losses(forced, losses), losses)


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


def _should_continue(topology: Topology, lost: frozenset[NodeId], up: Collection[NodeId]) -> bool:
    """Ending a ring change at once can discard a survivor's copy, which may be the last one.

    It continues if it can now finish, or if the operator had no majority to cancel it.
    """
    if not topology.is_changing_ring:
        return False
    if all(move.node in up and move.node not in lost for move in _list_gains(topology)):
        return True
    remaining = [voter for voter in topology.voters if voter.node not in lost]
    return not is_majority(topology.group_voters(), remaining)


def _find_waiting(topology: Topology) -> set[NodeId]:
    """Return the new owners whose rebuilds would wait for each other after a forced change."""
    gains = _list_gains(topology)
    counts = Counter(move.partition for move in gains)
    return {move.node for move in gains if counts[move.partition] > 1}


def _list_gains(topology: Topology) -> set[Move]:
    ring, target = topology.ring, topology.target or topology.ring
    placements = {table.placement for table in topology.schema.effective_tables()}
    return {move for n in placements for move in target.gains(ring, n)}
