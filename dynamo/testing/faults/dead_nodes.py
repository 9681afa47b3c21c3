"""A node dies for good, and an operator puts a new one in its place, or does without.

    all disks whole ─▶ n2 is gone ─▶ `replace n2 n5`, again and again ─▶ n2 is no member any more

Also while a change is under way. When it happens is drawn from a generator of its own, and not
among the other kinds: a seed without dead nodes has the run that it had before there were any.
"""

from random import Random
from typing import ClassVar

from dynamo.model.types import NodeId
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.faults.network import Episode

NOTICED_MS = (0.0, 1500.0)
"""So long it takes until the operator begins."""
AGAIN_MS = 400.0
"""An order may be lost with who got it, be refused, or be taken back by another operator."""


class DeadNodes:
    """Episodes that never heal by themselves."""

    KINDS: ClassVar = ("dead node",)

    def __init__(self, cluster: Cluster, disks: DiskFaults, members: MemberFaults) -> None:
        self._cluster, self._disks, self._members = cluster, disks, members
        self.rng: Random = cluster.world.rng("dead nodes")
        """Of the episode that begins."""

    def dead_node(self) -> Episode | None:
        """A member and its disk are gone; P1 speaks of one at a time."""
        if not self._disks.may_lose(while_changing=True):
            return None
        dead = self.rng.choice(self._cluster.topology.members)
        self._disks.loses()
        self._cluster.machines[dead].die()
        noticed_ms = self.rng.uniform(*NOTICED_MS)
        self._cluster.world.at(noticed_ms, self._replace, dead, self.rng)
        return noticed_ms, lambda: None

    def _replace(self, dead: NodeId, rng: Random) -> None:
        """Order what leads to a ring without it, until there is one. Where there can be none, a new
        machine gets its name."""
        members = self._cluster.topology.members
        if dead not in members:
            return
        if self._is_needed():
            machine = self._cluster.machines[dead]
            machine.is_dead = False
            machine.start()
            return
        self._cluster.world.at(AGAIN_MS, self._replace, dead, rng)
        operator = self._cluster.accepting(rng.choice(members))
        if operator is None or operator.core is None:
            return
        topology = operator.core.topology
        goes_on = topology.target or topology.ring
        if all(member.node != dead for member in goes_on.members):
            return
        strangers = self._members.strangers(topology)
        if strangers:
            self._members.order(operator, "replace", dead, *self._members.newcomer(strangers[0]))
        elif topology.is_joint:
            self._members.order(operator, "cancel")
        else:
            self._members.order(operator, "leave", dead)

    def _is_needed(self) -> bool:
        """Whether some table has a copy on every member, and nobody is left who could join."""
        topology = self._cluster.topology
        is_tight = not topology.is_joint and topology.ring.holders <= topology.ring.n_max
        return is_tight and not self._members.strangers(topology)
