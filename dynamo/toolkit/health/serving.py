"""Which keys of a table a set of members can serve, for `/health` and the client's `ping`."""

from collections.abc import Iterable, Set

from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import count_nodes
from dynamo.ring.joint import Rings
from dynamo.ring.quorums import count_needed
from dynamo.toolkit.health.losses import list_candidates


def count_served_partitions(
    table: TableConfig, rings: Rings, up: Set[NodeId], size: int, *, counts_fallbacks: bool
) -> int:
    """Count the partitions in which the members `up` make an R or W of `size`."""
    if table.is_strong:  # while N changes, its majorities are smaller than a plain quorum
        size = table.n // 2 + 1 - table.extra
    elif table.sloppy and counts_fallbacks:
        members = {node for ring in rings.both for node in list_candidates(ring, table.serving)}
        return rings.ring.partitions * (count_nodes(members & up) >= count_needed(table, size))
    return sum(
        rings.quorum(partition, table, table.serving, size).is_met(
            [owner for owner in rings.owners(partition, table.serving) if owner in up]
        )
        for partition in map(PartitionId, range(rings.ring.partitions))
    )


def find_unserved_table(
    tables: Iterable[TableConfig], rings: Rings, up: Set[NodeId]
) -> TableConfig | None:
    """Return a table with keys that the members `up` cannot both read and write, if any."""
    if up >= set(rings.members):
        return None
    distinct = {
        (at.serving, at.n, at.r, at.w, at.pr, at.extra, at.sloppy, at.is_strong): at
        for at in tables
    }
    for table in distinct.values():
        readable = _count_readable_partitions(table, rings, up)
        writable = count_served_partitions(table, rings, up, table.w, counts_fallbacks=True)
        if min(readable, writable) < rings.ring.partitions:
            return table
    return None


def _count_readable_partitions(table: TableConfig, rings: Rings, up: Set[NodeId]) -> int:
    """A read needs R nodes, of which PR are owners."""
    with_r_nodes = count_served_partitions(table, rings, up, table.r, counts_fallbacks=True)
    if table.effective_pr == 0:
        return with_r_nodes
    owners = table.effective_pr or table.r
    return min(
        with_r_nodes, count_served_partitions(table, rings, up, owners, counts_fallbacks=False)
    )
