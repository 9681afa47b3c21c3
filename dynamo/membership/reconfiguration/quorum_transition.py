"""Tracks when an altered table may switch to its new N, R and W.

    all members have the epoch ─▶ old hints are delivered ─▶ all owners are in sync ─▶ switch

Invariant: at the switch, every owner has every write that was acknowledged under the old quorums. A
hint reaches only one owner, so an anti-entropy match counts only after all hints are delivered, and
only at owners that already enforce the epoch barrier.

An unreachable member delays the switch. That is safe: the stricter quorums apply meanwhile.

See design/membership.md#table-changes.
"""

from collections.abc import Iterator

from dynamo.membership.reconfiguration.change import ProgressReport
from dynamo.membership.topology import Topology
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.quorums import count_needed
from dynamo.ring.ring import Ring


class QuorumTransition:
    """The members' progress since the tables were altered."""

    __slots__ = ("_hints_delivered", "_reports", "topology")

    def __init__(self, topology: Topology) -> None:
        assert topology.schema.before, "no table is in transition"
        self.topology = topology
        self._reports: dict[NodeId, ProgressReport] = {}
        self._hints_delivered: set[NodeId] = set()
        """Members that have reported zero hints at least once in this epoch."""

    def record_progress(self, node: NodeId, report: ProgressReport) -> None:
        """Record a member's report if it is for this epoch."""
        if report.epoch == self.topology.epoch:
            self._reports[node] = report
            if not report.hints:
                self._hints_delivered.add(node)

    def has_no_hints(self) -> bool:
        """Return whether all hints from before the change are delivered."""
        return self._hints_delivered.issuperset(self.topology.members)

    def is_ready(self) -> bool:
        return not any(self.waits_for())

    def waits_for(self) -> Iterator[str]:
        """Yield a reason for each member that blocks the switch."""
        delivered = self.has_no_hints()
        for node in self.topology.members:
            report = self._reports.get(node)
            if report is None:
                yield f"{node} has not reported that it holds epoch {self.topology.epoch}"
            elif node not in self._hints_delivered:
                yield f"{node} keeps {report.hints} hints"
            elif delivered and not report.in_sync:
                yield f"{node} is running anti-entropy with the other owners"


def describe_interim_outage(current: Topology, planned: Topology, up: set[NodeId]) -> str:
    """Return why a change of N would fail requests that both settings serve, or an empty string."""
    absent = sorted({*current.members} - up)
    if not absent or current.ring.regions:
        return ""
    tables = {table.id: table for table in current.schema.effective_tables()}
    for table in planned.schema.effective_tables():
        if not table.extra or table.is_strong:
            continue
        before = _find_served(current.ring, tables[table.id], up)
        after = _find_served(planned.ring, planned.schema.table(table.name), up)
        if (before & after) - _find_served(planned.ring, table, up):
            return (
                f"while its N changes, {table.name} needs {_count_largest_quorum(table)} of "
                f"{table.n} owners, but {', '.join(absent)} cannot be reached; restart or replace "
                "the missing nodes first"
            )
    return ""


def _find_served(ring: Ring, table: TableConfig, up: set[NodeId]) -> set[PartitionId]:
    """Return the partitions that have enough owners `up` for both reads and writes."""
    partitions, needed = map(PartitionId, range(ring.partitions)), _count_largest_quorum(table)
    return {at for at in partitions if len(up & {*ring.preference_list(at, table.n)}) >= needed}


def _count_largest_quorum(table: TableConfig) -> int:
    return count_needed(table, max(table.r, table.w))
