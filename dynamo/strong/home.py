"""The order in which the owners of a strong item act as its proposer.

See design/regions.md#strong-writes.
"""

from functools import partial

from dynamo.model.effective_tables import RegionalTable
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.joint import Rings


def list_home_first(rings: Rings, partition: PartitionId, table: TableConfig) -> tuple[NodeId, ...]:
    """Return a partition's owners in the order of the table's regions, then of the ring."""
    owners = rings.owners(partition, table.placement)
    if not isinstance(table, RegionalTable):
        return owners
    return tuple(sorted(owners, key=partial(rank_by_home, rings, table)))


def rank_by_home(rings: Rings, table: TableConfig, node: NodeId) -> int:
    """Return the position of a node's region among the table's; any other comes last."""
    slots = table.slots if isinstance(table, RegionalTable) else ()
    region = rings.region_of(node)
    return slots.index(region.slot) if region and region.slot in slots else len(slots)
