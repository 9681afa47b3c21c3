"""What happens to the cluster itself: nodes join and leave, and changes are taken back.

An order goes to some member, as an operator's would, and nobody waits for its answer: another
change may be under way, the member may crash, no majority may be there.
"""

from random import Random
from typing import Any, ClassVar

from dynamo.membership.topology import Topology
from dynamo.messages.events import Received
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.model.types import NodeId
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.node import Process
from dynamo.testing.faults.network import Episode

CHANGE_MS = (200.0, 1500.0)
CANCEL_MS = (5.0, 400.0)
OPERATOR = 0
"""The number of the operator's connection, over which no answer comes back."""


class MemberFaults:
    """Episodes of ring changes."""

    KINDS: ClassVar = ("join", "leave", "weight", "cancelled change")

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.rng: Random = cluster.world.rng("member faults")
        """Of the episode that begins."""
        self._orders = 0

    def join(self) -> Episode | None:
        """A node that is no member joins."""
        operator = self._operator()
        if operator is None or operator.core is None:
            return None
        strangers = self.strangers(operator.core.topology)
        if not strangers:
            return None
        self.order(operator, "join", *self.newcomer(self.rng.choice(strangers)))
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def leave(self) -> Episode | None:
        """A member leaves, if enough stay."""
        operator = self._operator()
        if operator is None or operator.core is None:
            return None
        ring = operator.core.topology.ring
        if ring.holders <= ring.n_max:
            return None
        self.order(operator, "leave", self.rng.choice(ring.members).node)
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def weight(self) -> Episode | None:
        """A member's share becomes another."""
        operator = self._operator()
        if operator is None or operator.core is None:
            return None
        member = self.rng.choice(operator.core.topology.ring.members)
        weight = self.rng.choice([each for each in (0.5, 1.0, 2.0) if each != member.weight])
        self.order(operator, "weight", member.node, weight)
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def cancelled_change(self) -> Episode | None:
        """A change begins, or one that is under way goes on; a little later it is taken back."""
        begun = self.rng.choice((self.join, self.leave, self.weight))()
        if begun is None:
            return None

        def cancel() -> None:
            operator = self._operator()
            if operator is not None:
                self.order(operator, "cancel")

        return self.rng.uniform(*CANCEL_MS), cancel

    def strangers(self, topology: Topology) -> list[NodeId]:
        """Nodes that could join."""
        machines = self._cluster.machines.items()
        members = topology.members
        return [name for name, each in machines if name not in members and not each.is_dead]

    def newcomer(self, name: NodeId) -> tuple[Any, ...]:
        """A node as an order names it: name, host, zone, weight, and where it listens."""
        return name, "", "", 1.0, *self._cluster.config.addresses()[name]

    def _operator(self) -> Process | None:
        """A running member that takes an order."""
        name: NodeId = self.rng.choice(self._cluster.topology.members)
        return self._cluster.accepting(name)

    def order(self, operator: Process, action: str, *fields: Any) -> None:
        """Tell a node what is wanted, on the ring that it knows."""
        assert operator.core is not None, "an operator talks to a started node"
        self._orders += 1
        epoch = operator.core.topology.epoch
        order = AdminRequest(ADMIN_REQUEST, self._orders, action, epoch, fields)
        operator.post(operator.feed, Received(OPERATOR, (tuple(order),)))
