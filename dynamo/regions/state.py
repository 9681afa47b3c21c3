"""What this package uses of the coordinators' state and the local replica."""

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple, Protocol

from dynamo.config import TableConfig
from dynamo.model.placements import count_in, restrict
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.ring.joint import Rings
from dynamo.ring.quorums import OwnerQuorum, count_needed
from dynamo.ring.ring import Region


class LocalReplica(Protocol):
    """This node's copies (dynamo.replica.replica)."""

    def store_many(
        self, items: Sequence[tuple[ItemKey, bytes, bytes]]
    ) -> tuple[bool, list[int], list[int]]:
        """Merge records. Return whether no partition is rebuilding, and the indexes of the merged
        and of the refused items. Raises CorruptData."""

    def held(self, key: ItemKey) -> bytes | None:
        """Return the local record, or None if it is missing or corrupt."""


class RegionState(NamedTuple):
    """One node's view of the regions during one base epoch."""

    me: NodeId
    region: Region
    rings: Rings
    tables: Mapping[TableId, TableConfig]
    """Changed in place by revisions."""
    up: AbstractSet[NodeId]
    """The live set of linked peers."""
    silent: AbstractSet[NodeId]
    """The live set of peers that have stopped responding."""
    store: RecordStore

    def list_others(self) -> list[Region]:
        """Return the other regions, including one that is joining."""
        regions = {each.name: each for ring in self.rings.both for each in ring.regions}
        return [each for name, each in regions.items() if name != self.region.name]

    def list_members(self, region: str) -> list[NodeId]:
        """Return a region's members, including joining and leaving ones."""
        versions = [each for ring in self.rings.both for each in ring.regions]
        return sorted({node for each in versions if each.name == region for node in each.members})

    def list_shared_tables(self, slot: int) -> list[TableConfig]:
        """Return the local tables that have owners both here and in another region."""
        return [
            table
            for table in self.tables.values()
            if not table.is_global
            and count_in(table.placement, slot)
            and count_in(table.placement, self.region.slot)
        ]

    def find_quorum(
        self, partition: PartitionId, table: TableConfig | None, slot: int
    ) -> tuple[tuple[NodeId, ...], OwnerQuorum]:
        """Return a partition's owners in one region, if any, and their write quorum."""
        placement = 0 if table is None else restrict(table.placement, slot)
        if table is None or not placement:
            return (), OwnerQuorum(1)
        owners = self.rings.owners(partition, placement)
        needed = count_needed(table, table.w)
        if self.rings.is_moving(partition, placement):
            return owners, self.rings.regional_quorum(partition, placement, needed)
        return owners, OwnerQuorum(max(min(needed, len(owners)), 1))
