"""The order in which the owners of a strong item act as its proposer (decision 258)."""

from dynamo.config import TableConfig
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.joint import Rings


def list_home_first(rings: Rings, partition: PartitionId, table: TableConfig) -> tuple[NodeId, ...]:
    """Return a partition's owners in the order of the table's regions, then of the ring."""
    owners = rings.owners(partition, table.placement)
    if not isinstance(table, RegionalTable):
        return owners
    slots = table.slots

    def rank(node: NodeId) -> int:
        region = rings.region_of(node)
        return slots.index(region.slot) if region and region.slot in slots else len(slots)

    return tuple(sorted(owners, key=rank))
