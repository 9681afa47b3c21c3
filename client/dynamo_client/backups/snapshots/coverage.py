"""Decide whether the nodes that can be read hold every acknowledged write.

Invariant: for every requirement and partition, fewer owners are unreadable than must acknowledge a
write.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure
from dynamo.model.placements import Placement, count_owners, list_counts
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import count_nodes
from dynamo_client._cluster.view import View

EXPOSED = "a write that only the missing nodes acknowledged, as fallback nodes, is not included"
MAY_HAVE_DELETED = (
    "a rebuilding node had to be read; if its disk was reverted, deleted values may be included, "
    "so take a full backup after the rebuild"
)


class Requirement(NamedTuple):
    """Each write of `table` that the snapshot promises is on `copies` of these `owners`."""

    table: TableConfig
    owners: Placement
    copies: int


class Coverage:
    """The replicas that a snapshot lacks. With regions it requires nothing until `require`."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.lacking: dict[str, str] = {}
        """The nodes whose data could not be read completely, with the reasons."""
        self.unreadable: set[NodeId] = set()
        self.rebuilding: dict[NodeId, frozenset[int]] = {}
        self._uncovered: dict[tuple[Placement, int], int] = {}
        tables = () if view.ring.regions else view.tables.values()
        self._required = [Requirement(table, table.n, table.w_least) for table in tables]

    def require(self, requirements: Iterable[Requirement]) -> None:
        """Raise Unavailable, now or when a node fails, unless these are met."""
        self._required += requirements
        self._check()

    def meets(self, requirement: Requirement) -> bool:
        """Return whether the nodes that are readable so far meet a requirement."""
        return not self._count_uncovered(requirement)

    def add_unreadable(self, node: NodeId, reason: str) -> None:
        """Count on none of a node's data. Raises Unavailable if a write could then be missed."""
        if node not in self.unreadable:
            self.unreadable.add(node)
            self.lacking[node] = reason
            self._check()

    def add_rebuilding(self, node: NodeId, partitions: Collection[int], reason: str) -> None:
        """Count on all but these partitions of a node. Raises Unavailable."""
        self.rebuilding[node] = frozenset(partitions)
        self.lacking.setdefault(node, reason)
        self._check()

    def find_exposed_tables(self) -> list[str]:
        """Return the tables with writes that may be only on lacking nodes, as fallback nodes."""
        exposed = {}
        for table, owners, copies in self._required:
            nodes = self._view.rings.members_in([slot for slot, _ in list_counts(owners)])
            lacking = count_nodes(self.lacking.keys() & nodes)
            if table.sloppy and not table.is_strong and lacking >= copies:
                exposed[table.name] = True
        return list(exposed)

    def _check(self) -> None:
        self._uncovered.clear()
        for requirement in reversed(self._required):
            if count := self._count_uncovered(requirement):
                n, w = count_owners(requirement.owners), requirement.copies
                message = (
                    f"too many nodes are unreadable to include every write at W={w}: "
                    f"{count} partitions of table {requirement.table.name} need {n - w + 1} "
                    f"of their {n} replicas; retry when the nodes have recovered"
                )
                raise Failure(Code.NOT_SERVING, message, causes=tuple(self.lacking.items())).error()

    def _count_uncovered(self, requirement: Requirement) -> int:
        quorum = requirement.owners, requirement.copies
        if quorum not in self._uncovered:
            partitions = map(PartitionId, range(self._view.ring.partitions if self.lacking else 0))
            self._uncovered[quorum] = sum(
                not self._is_covered(each, *quorum) for each in partitions
            )
        return self._uncovered[quorum]

    def _is_covered(self, partition: PartitionId, owners: Placement, copies: int) -> bool:
        """A new owner that is still copying has the writes that it acknowledged itself."""
        rings = self._view.rings
        missing = sum(
            node in self.unreadable or partition in self.rebuilding.get(node, ())
            for node in rings.ring.preference_list(partition, owners)
        )
        new_owners = rings.target.preference_list(partition, owners) if rings.target else ()
        return max(missing, len(self.unreadable.intersection(new_owners))) < copies
