"""The one step that ends every return to an earlier state (design/backups.md#rewinds).

restore of a backup or a point in time     its `load restore` epoch
restore of a strong table                  its `end table restore` epoch, for that table alone
reverted volumes                           each epoch that reverted members decide unanimously
`member force`, an eviction                their epoch, if it may lose acknowledged writes
a return that no node can notice           `dynamo mark-restored`
"""

from collections.abc import Callable
from typing import NamedTuple

from dynamo.membership.topology import FORCED_STEP, Topology
from dynamo.model.keys import TABLE_ID_MAX
from dynamo.model.rewinds import Rewinds
from dynamo.model.schema import Schema
from dynamo.model.types import PartitionId
from dynamo.protocol import PROTOCOL_15

ID_GAP_SHARE = 1024
"""A rewind skips only this share of a new cluster's gap, so that many leave enough ids."""


class Rewinder(NamedTuple):
    """Turns a planned epoch into a rewind. Below protocol 15 it changes nothing."""

    protocol: int
    wall_ms: int
    draw_id_gap: Callable[[], int]

    def rewind_cluster(self, planned: Topology, *, is_torn: bool = True) -> Topology:
        """`is_torn` is False for a backup, whose restore has given the tables new ids."""
        schema = planned.schema
        if is_torn:  # clients may remember tables that the lost history created
            schema = skip_ids(schema, FORCED_STEP + self.draw_id_gap() // ID_GAP_SHARE)
        rewinds = schema.rewinds.of_cluster(self.wall_ms, is_torn=is_torn)
        return self._record(planned, schema, rewinds)

    def rewind_table(self, planned: Topology, table: int) -> Topology:
        schema = planned.schema
        return self._record(planned, schema, schema.rewinds.of_table(table, self.wall_ms))

    def _record(self, planned: Topology, schema: Schema, rewinds: Rewinds) -> Topology:
        if self.protocol < PROTOCOL_15:
            return planned
        schema = schema._replace(version=planned.epoch, copy_start=None, rewinds=rewinds)
        return planned._replace(schema=schema)


def may_lose_writes(before: Topology, forced: Topology) -> bool:
    """Return whether a forced epoch cuts a ring change short, or gives up a write quorum."""
    if before.is_changing_ring and not forced.is_joint:
        return True
    tables, lost = before.schema.effective_tables(), set(forced.given_up)
    quorums = {(n, table.w_least) for table in tables for n in table.quorum_groups}
    return any(
        len(lost.intersection(before.ring.preference_list(PartitionId(partition), n))) >= w
        for n, w in quorums
        for partition in range(before.ring.partitions)
    )


def skip_ids(schema: Schema, gap: int) -> Schema:
    """Leave the next `gap` table ids unused, unless that would leave too few."""
    next_id = schema.next_id + gap
    return schema._replace(next_id=next_id) if next_id < TABLE_ID_MAX - gap else schema
