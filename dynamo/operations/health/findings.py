"""The input and the result of a diagnosis."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, NamedTuple, TypeAlias

from dynamo.config import TableConfig
from dynamo.operations.health.reports import HostFacts, NodeReport, NodeStatus
from dynamo.ring.joint import Rings

Severity: TypeAlias = Literal["critical", "warning", "note"]
"""`critical`: requests fail or soon will. `warning`: needs attention. `note`: work in progress."""


class Finding(NamedTuple):
    """A problem and what to do about it. Commands and settings are in backticks."""

    severity: Severity
    problem: str
    remedy: str
    node: str | None = None


class ClusterReport(NamedTuple):
    """The reports of all members, with the ring and tables."""

    rings: Rings
    tables: Sequence[TableConfig]
    nodes: Mapping[str, NodeReport]

    def statuses(self) -> Iterator[tuple[str, NodeStatus]]:
        """Yield the status of each reachable member."""
        for name, node in self.nodes.items():
            if node.is_reachable:
                yield name, node.status

    def hosts(self) -> Iterator[tuple[str, HostFacts]]:
        """Yield the facts of each member that reported them."""
        for name, node in self.nodes.items():
            if node.host is not None:
                yield name, node.host

    def linked_to(self, member: str) -> list[str]:
        """Return the reachable members that have a link to `member`."""
        return [name for name, status in self.statuses() if status.peers.get(member) == "up"]

    def newest_status(self) -> NodeStatus:
        """Return the status of the member that knows the newest ring epoch."""
        statuses = [node.status for node in self.nodes.values()]
        return max(statuses, key=lambda status: status.ring_epoch, default=NodeStatus())
