"""Finds the tables that a forced epoch may cost acknowledged writes.

Invariant: an acknowledged write is on W owners. It survives unless, in one partition, W owners have
lost their data or stop being owners before they have handed it over.
"""

from collections.abc import Collection
from functools import cache
from typing import NamedTuple

from dynamo.membership.topology import Topology
from dynamo.model.placements import Placement
from dynamo.model.system_tables import map_visible_names
from dynamo.model.types import NodeId, PartitionId

METADATA = "the transactional tables' metadata"


class Loss(NamedTuple):
    """Numbers of partitions of one table."""

    emptied: int
    stale: int
    """They may lose their latest writes."""


def find_losses(
    before: Topology, forced: Topology, lost: Collection[NodeId], incomplete: Collection[NodeId]
) -> dict[str, Loss]:
    """Return the loss of each table that has one, by its stored name.

    `lost` are the members that `forced` gives up. `incomplete` are others that may lack data.
    """
    old, new = before.ring, forced.ring

    @cache
    def count(groups: tuple[Placement, ...], w: int) -> Loss:
        emptied = stale = 0
        for partition in map(PartitionId, range(old.partitions)):
            is_emptied, is_stale = True, False
            for group in groups:
                owners = set(old.preference_list(partition, group))
                successors = set(new.preference_list(partition, group))
                gone = (owners - successors) | owners.intersection(lost)
                is_emptied &= gone == owners
                is_stale |= bool(gone) and len(gone | owners.intersection(incomplete)) >= w
                # A node that has the partition for a larger N, and missed the joint epoch, would
                # not know that it has to copy this table.
                is_stale |= bool(
                    (successors - owners) & {*old.preference_list(partition, old.widest)}
                )
            emptied += is_emptied
            stale += is_stale and not is_emptied
        return Loss(emptied, stale)

    tables = before.schema.effective_tables()
    losses = {table.name: count(table.quorum_groups, table.w_least) for table in tables}
    return {name: loss for name, loss in losses.items() if any(loss)}


def describe_losses(topology: Topology, losses: dict[str, Loss]) -> list[str]:
    """Return lines for each group of tables with the same loss."""
    visible = map_visible_names([table.name for table in topology.schema.tables])
    shown = {stored: name for name, stored in visible.items()}
    groups: dict[Loss, dict[str, None]] = {}
    for stored, loss in losses.items():
        groups.setdefault(loss, {})[shown.get(stored, METADATA)] = None
    return [
        f"{', '.join(names)}: {count} of {topology.ring.partitions} partitions {effect}"
        for loss, names in groups.items()
        for count, effect in (
            (loss.emptied, "lose every item"),
            (loss.stale, "may lose their latest writes"),
        )
        if count
    ]
