"""What upkeep needs to know about the node that it runs on.

A local register may be stale or undecided. It tells where to look, and never what to write.
"""

from collections.abc import Collection, Hashable
from typing import NamedTuple, Protocol

from dynamo.due.index import DueIndex
from dynamo.pacing import Governor
from dynamo.transactions.storage.port import Slot


class Changes(NamedTuple):
    """A page of a node's writes to registers."""

    slots: list[Slot]
    tables: set[int]
    """All tables written, including those that were not asked for."""
    has_more: bool


class LocalReplicas(Protocol):
    position: int
    """Where `read_changes` continues. It stays valid across restarts."""

    @property
    def due_index(self) -> DueIndex: ...

    @property
    def partitions(self) -> int:
        """The number of partitions. Partition p of a table is `Segment(p, partitions)`."""

    @property
    def members(self) -> int:
        """The number of nodes."""

    @property
    def placement(self) -> Hashable:
        """Changes when the node may have received registers that `read_changes` omits."""

    @property
    def schema(self) -> Hashable:
        """Changes whenever a result of `find_table` does."""

    def is_restoring(self, name: str) -> bool:
        """Return whether a restore has closed the transactional table of this name."""

    def find_table(self, name: str) -> int | None:
        """Return the id of one of the store's tables, unless it is missing or being restored."""

    def find_partition(self, slot: Slot) -> int: ...

    def find_rank(self, table: int, partition: int) -> int | None:
        """Return how many reachable owners precede this node, or None if it is no owner."""

    def read_changes(self, tables: Collection[int]) -> Changes | None:
        """Return the next writes here, naming the registers of `tables`; None after a gap."""

    async def read(self, slot: Slot) -> bytes | None:
        """Return the payload of the local register."""

    async def read_rows(
        self, table: int, partition: int, after: Slot | None
    ) -> list[tuple[Slot, bytes | None]]:
        """Return the next few local registers of a partition, and none at its end."""

    async def is_empty(self, table: int, partition: int) -> bool:
        """Return whether this node has no register or row of the table in a partition."""

    @property
    def governor(self) -> Governor:
        """The node's load signal."""
