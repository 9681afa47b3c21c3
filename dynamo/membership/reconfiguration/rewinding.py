"""The one step that ends every return to an earlier state (design/backups.md#rewinds).

restore of a backup or a point in time     its `load restore` epoch
restore of a strong table                  its `end table restore` epoch, for that table alone
reverted volumes                           each epoch that reverted members decide unanimously
`member force`, an eviction                their epoch, for the tables that may lose writes
a return that no node can notice           `dynamo mark-restored`
"""

from collections.abc import Callable, Collection
from typing import NamedTuple

from dynamo.membership.topology import FORCED_STEP, Topology
from dynamo.model.keys import TABLE_ID_MAX
from dynamo.model.rewinds import Rewinds
from dynamo.model.schema import Schema
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX, SHARED, is_internal, map_visible_names
from dynamo.model.table_config import TableConfig
from dynamo.model.transactional_regions import holds_items

ID_GAP_SHARE = 1024
"""A rewind skips only this share of a new cluster's gap, so that many leave enough ids."""


class Rewinder(NamedTuple):
    """Turns a planned epoch into a rewind."""

    wall_ms: int
    draw_id_gap: Callable[[], int]

    def rewind_cluster(
        self, planned: Topology, *, is_torn: bool = True, is_one_instant: bool = False
    ) -> Topology:
        """`is_torn` is False for a backup, whose restore has given the tables new ids."""
        schema = self._skip_lost_ids(planned.schema) if is_torn else planned.schema
        rewinds = schema.rewinds.of_cluster(
            self.wall_ms, is_torn=is_torn, is_one_instant=is_one_instant
        )
        return self._record(planned, schema, rewinds)

    def rewind_losses(self, planned: Topology, at_risk: Collection[str]) -> Topology:
        """Rewind the stored tables that may lose writes, and those that must agree with them."""
        if not at_risk:
            return planned
        schema = self._skip_lost_ids(planned.schema)
        affected = _add_dependents(schema, at_risk)
        if len(affected) == len(schema.tables):
            return self.rewind_cluster(planned)
        rewinds = schema.rewinds.of_loss(
            self.wall_ms,
            tables=[table.id for table in affected],
            catalog=next((table.id for table in schema.tables if table.name == CATALOG), 0),
            entries=[
                each.name.removeprefix(ITEMS_PREFIX) for each in affected if holds_items(each)
            ],
        )
        return self._record(planned, schema, rewinds)

    def rewind_table(self, planned: Topology, table: int) -> Topology:
        schema = planned.schema
        return self._record(planned, schema, schema.rewinds.of_table(table, self.wall_ms))

    def _skip_lost_ids(self, schema: Schema) -> Schema:
        """Clients may remember tables that the lost history created."""
        return skip_ids(schema, FORCED_STEP + self.draw_id_gap() // ID_GAP_SHARE)

    def _record(self, planned: Topology, schema: Schema, rewinds: Rewinds) -> Topology:
        schema = schema._replace(version=planned.epoch, copy_start=None, rewinds=rewinds)
        return planned._replace(schema=schema)


def _add_dependents(schema: Schema, at_risk: Collection[str]) -> list[TableConfig]:
    """A transactional table's own tables go back together, and all go back with a shared one."""
    has_shared = any(name in SHARED for name in at_risk)
    owners = {name.partition(".")[2] for name in at_risk if is_internal(name)}
    return [
        table
        for table in schema.tables
        if table.name in at_risk
        or (is_internal(table.name) and (has_shared or table.name.partition(".")[2] in owners))
    ]


def list_effects(before: Topology, planned: Topology) -> dict[str, list[str]]:
    """Return what an epoch's rewind does to each table, by the name that its users know."""
    old, new = before.schema.rewinds, planned.schema.rewinds
    tables = {table.name: table for table in planned.schema.tables}
    effects: dict[str, list[str]] = {}
    for name, stored in map_visible_names(tables).items():
        table = tables[stored]
        if new.find_time_ms(table.id) == old.find_time_ms(table.id):
            effects[name] = []
        elif holds_items(table):
            effects[name] = [
                "change logs lose all their records",
                "indexes refuse queries until they are rebuilt",
                "recent transactions may be partly applied",
            ]
        elif table.is_strong:
            effects[name] = ["change streams end", "versions jump", "locks and leases are lost"]
        else:
            effects[name] = ["change streams end", "sessions forget what they have seen"]
    return effects


def describe_effects(effects: dict[str, list[str]]) -> list[str]:
    """Return a line for each group of tables with the same effects; none without a rewind."""
    groups: dict[str, list[str]] = {}
    for name, listed in effects.items() if any(effects.values()) else ():
        groups.setdefault(", ".join(listed) or "not rewound", []).append(name)
    return [f"{', '.join(names)}: {text}" for text, names in groups.items()]


def skip_ids(schema: Schema, gap: int) -> Schema:
    """Leave the next `gap` table ids unused, unless that would leave too few."""
    next_id = schema.next_id + gap
    return schema._replace(next_id=next_id) if next_id < TABLE_ID_MAX - gap else schema
