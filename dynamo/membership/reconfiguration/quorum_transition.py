"""Tables that were altered, on their way to what was wanted.

    all hold the epoch ─▶ no hints of before are left ─▶ all owners in sync since ─▶ settled

Law:      what was acknowledged by a quorum of before is with every owner when the quorums of after
          come into force. A hint goes to an owner and to no other, so hints end first; and equality
          with all co-owners counts only from a moment after that, at an owner that takes nothing
          any more from who goes by the tables of before (the barrier in `reconfiguration`).

A member that is away holds it up. Nothing is lost by that: the stricter of both is in force.
"""

from collections.abc import Iterator

from dynamo.membership.reconfiguration.change import Report
from dynamo.membership.topology import Topology
from dynamo.model.types import NodeId


class QuorumTransition:
    """What the members have said since the tables were altered."""

    __slots__ = ("_handed_over", "_reports", "topology")

    def __init__(self, topology: Topology) -> None:
        assert topology.schema.before, "every table is as it is wanted"
        self.topology = topology
        self._reports: dict[NodeId, Report] = {}
        self._handed_over: set[NodeId] = set()
        """Who has kept no hint at some time since it holds the epoch."""

    def heard(self, node: NodeId, report: Report) -> None:
        """A member's word; only what it says of this epoch counts."""
        if report.epoch == self.topology.epoch:
            self._reports[node] = report
            if not report.hints:
                self._handed_over.add(node)

    def has_no_hints(self) -> bool:
        """Whether all that was kept for owners before is with them."""
        return self._handed_over.issuperset(self.topology.members)

    def is_ready(self) -> bool:
        """Whether what was wanted may come into force."""
        return not any(self.waits_for())

    def waits_for(self) -> Iterator[str]:
        """Why it may not yet, a sentence for each member."""
        ended = self.has_no_hints()
        for node in self.topology.members:
            report = self._reports.get(node)
            if report is None:
                yield f"{node} has not reported that it holds epoch {self.topology.epoch}"
            elif node not in self._handed_over:
                yield f"{node} keeps {report.hints} hints"
            elif ended and not report.in_sync:
                yield f"{node} compares itself with the other owners"
