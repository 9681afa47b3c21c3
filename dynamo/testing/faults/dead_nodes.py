"""Permanent node loss, possibly during a ring change. An operator replaces or removes the node."""

from random import Random
from typing import ClassVar

from dynamo.model.types import NodeId
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.membership import MemberFaults, can_shrink
from dynamo.testing.faults.network import Episode

OPERATOR_DELAY_MS = (0.0, 1500.0)
RETRY_MS = 400.0
"""An admin command may be lost, refused or cancelled, so the operator repeats it."""


class DeadNodes:
    KINDS: ClassVar = ("dead node",)

    def __init__(self, cluster: Cluster, disks: DiskFaults, members: MemberFaults) -> None:
        self._cluster, self._disks, self._members = cluster, disks, members
        self.rng: Random = cluster.world.rng("dead nodes")

    def dead_node(self) -> Episode | None:
        """Destroy a member and its disk, provided all other disks are intact and can decide."""
        if not self._disks.may_lose_data(while_changing=True):
            return None
        dead = self.rng.choice(self._cluster.topology.members)
        if not self._disks.may_lose_vote(dead):
            return None
        self._disks.note_data_loss()
        self._cluster.machines[dead].die()
        delay_ms = self.rng.uniform(*OPERATOR_DELAY_MS)
        self._cluster.world.at(delay_ms, self._replace, dead, self.rng)
        return delay_ms, lambda: None

    def _replace(self, dead: NodeId, rng: Random) -> None:
        """Send commands until the node has left the ring, or reuse its name if it cannot leave."""
        members = self._cluster.topology.members
        if dead not in members:
            return
        if self._is_needed(dead):
            machine = self._cluster.machines[dead]
            machine.is_dead = False
            machine.start()
            return
        self._cluster.world.at(RETRY_MS, self._replace, dead, rng)
        operator = self._cluster.accepting(rng.choice(members))
        if operator is None or operator.core is None:
            return
        topology = operator.core.topology
        next_ring = topology.target or topology.ring
        if all(member.node != dead for member in next_ring.members):
            return
        spares = self._members.list_spares(topology, topology.region_of(dead))
        if spares:
            self._members.send_command(
                operator, "replace", dead, *self._members.describe_joiner(spares[0])
            )
        elif topology.is_joint:
            self._members.send_command(operator, "cancel")
        else:
            self._members.send_command(operator, "leave", dead)

    def _is_needed(self, dead: NodeId) -> bool:
        """Return whether the ring is at its minimum size and no spare is left."""
        topology = self._cluster.topology
        is_tight = not topology.is_joint and not can_shrink(topology.ring, dead)
        return is_tight and not self._members.list_spares(topology, topology.region_of(dead))
