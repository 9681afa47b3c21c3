"""Keeps a joining node that does not answer out of the quorums.

    joint ──a joining node stays unreachable──▶ pending ──all have reported──▶ joint

A *pending* epoch lists both rings, so members dial the joining nodes. Its quorums are those of the
old ring alone.

Invariant: nothing is copied in a pending epoch, and no final epoch follows it. To the next joint
epoch it is therefore what the old ring is to the first. The new owners keep what they had copied,
and then fetch only the differences (`dynamo.repair.handoff.transfers`).

See design/membership.md#availability-during-a-change.
"""

from collections.abc import Set as AbstractSet

from dynamo.membership.reconfiguration.change import list_awaited_joiners
from dynamo.membership.topology import Topology, with_pending
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import count_nodes
from dynamo.ring.joint import leaving
from dynamo.ring.quorums import count_needed

ABSENT_MS = 10_000.0
"""How long a joining node may be unreachable. Raising it leaves quorums exposed to a second failure
for longer; lowering it lets a mere restart interrupt the copying."""
URGENT_MS = 1000.0
"""The same if it has never answered and quorums may depend on it, so that requests fail."""


class Newcomers:
    """Decides when one ring change becomes pending, and when it continues."""

    def __init__(self, topology: Topology, previous: Newcomers | None = None) -> None:
        self._topology, self._joining = topology, _find_joining(topology)
        self._answered: set[NodeId] = set()
        self._heard: set[NodeId] = previous._heard & self._joining if previous else set()
        """Includes earlier epochs, or a node that adopts each one slowly would never join."""
        self._absent_since_ms: float | None = None
        if previous and topology.copy_start.epoch <= previous._topology.epoch < topology.epoch:
            self._answered, self._absent_since_ms = previous._answered, previous._absent_since_ms

    def record_report(self, node: NodeId, epoch: int) -> None:
        """Note that a member has persisted an epoch."""
        if self._topology.copy_start.epoch <= epoch <= self._topology.epoch:
            self._answered.add(node)
            self._heard.add(node)

    def plan(self, up: AbstractSet[NodeId], now_ms: float) -> Topology | None:
        """Return the next epoch if one is due. `up` includes this node."""
        topology, absent = self._topology, self._joining - (self._answered & up)
        is_due = not absent if topology.is_pending else self._is_overdue(absent, up, now_ms)
        if not is_due:
            return None
        return with_pending(topology, topology.epoch + 1, is_pending=not topology.is_pending)

    def _is_overdue(self, absent: set[NodeId], up: AbstractSet[NodeId], now_ms: float) -> bool:
        """The others continue to copy while a node that has answered before fails no request."""
        if not absent or self._absent_since_ms is None:
            self._absent_since_ms = now_ms if absent else None
            return False
        is_unheard = not absent <= self._heard
        is_needed = (_lacks_spare if is_unheard else _lacks_quorum)(self._topology, up - absent)
        limit_ms = URGENT_MS if is_unheard and is_needed else ABSENT_MS
        return (is_unheard or is_needed) and now_ms - self._absent_since_ms >= limit_ms


def await_newcomers(
    planned: Topology, up: AbstractSet[NodeId], unresponsive: AbstractSet[NodeId]
) -> Topology:
    """Have a change begin as pending if a joining node is known to be `unresponsive`.

    One that merely has no link yet is awaited only if quorums may depend on it.
    """
    unlinked = _find_joining(planned) - up
    if unlinked & unresponsive or (unlinked and _lacks_spare(planned, up)):
        return with_pending(planned, planned.epoch, is_pending=True)
    return planned


def _find_joining(topology: Topology) -> set[NodeId]:
    """The nodes of a new region own nothing yet, so no quorum waits for them."""
    ring, target = topology.ring, topology.target
    return (
        set() if target is None or target.slots != ring.slots else {*list_awaited_joiners(topology)}
    )


def _lacks_quorum(topology: Topology, up: AbstractSet[NodeId]) -> bool:
    """Return whether a partition has too few reachable new owners for a table's R or W."""
    tables, target = topology.schema.effective_tables(), topology.target or topology.ring
    quorums = {(n, count_needed(at, max(at.r, at.w))) for at in tables for n in at.quorum_groups}
    absent = {*target.names} - up
    return any(
        len({*owners} - absent) < min(needed, len(owners))
        for n, needed in quorums
        for partition in range(target.partitions)
        for owners in [target.preference_list(PartitionId(partition), n)]
        if not absent.intersection(owners).issubset(topology.ring.names)
    )


def _lacks_spare(topology: Topology, up: AbstractSet[NodeId]) -> bool:
    """Return whether several nodes join, a staying one is down, or a table needs all its owners."""
    if count_nodes(_find_joining(topology)) > 1:
        return True
    for table in topology.schema.effective_tables():
        if count_needed(table, max(table.r, table.w)) >= table.n:
            return True
    return not {*topology.ring.names}.difference(leaving(topology.ring, topology.target)) <= up
