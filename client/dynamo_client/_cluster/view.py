"""The cluster as a client knows it: ring, tables and limits, from a node's `ClusterResponse`."""

from collections.abc import Collection, Mapping
from types import MappingProxyType
from typing import NamedTuple

from dynamo.errors import Code, Failure, InvalidRequest, ProtocolViolation, UnknownTable
from dynamo.limits import ConfigError, Limits
from dynamo.messages.kv import ClusterResponse
from dynamo.model.effective_tables import NO_SLOT, RegionalTable, see_from, table_from
from dynamo.model.restores import RESTORED_FLAG, RESTORING_FLAG
from dynamo.model.rewinds import NO_REWINDS, REWINDS_KEY, REWOUND_KEY, TORN_KEY, Rewinds
from dynamo.model.system_tables import SOLE_NAME_FLAG, map_visible_names
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, TableId
from dynamo.records.record import RetryWindow
from dynamo.ring import Ring
from dynamo.ring.joint import Rings
from dynamo.util.tuples import list_appended

_LIMIT_FIELDS = 8
"""Fields that newer nodes append are ignored."""


class View(NamedTuple):
    """One epoch of the cluster. Immutable."""

    ring: Ring
    tables: dict[TableId, TableConfig]
    by_name: dict[str, TableConfig]
    limits: Limits
    window: RetryWindow
    addresses: dict[NodeId, tuple[str, int]]
    rings: Rings
    """The current ring and, during a membership change, the target ring."""
    restored: frozenset[TableId] = frozenset()
    """The tables that the latest restore of the cluster created."""
    restoring: frozenset[TableId] = frozenset()
    """The tables that a restore has yet to finish."""
    successors: Mapping[TableId, TableConfig] = MappingProxyType({})
    """By their earlier ids, the tables that a restore has replaced (`table_history`)."""
    lost: Mapping[TableId, str] = MappingProxyType({})
    """The names of the tables that were lost with the cluster and have not come back."""
    region: str = ""
    """The region from which the tables are seen; empty if the cluster has no regions."""
    solely_named: frozenset[TableId] = frozenset()
    """The item tables of the transactional tables that `drop_table` may drop by their name."""
    rewinds: Rewinds = NO_REWINDS
    """The cluster's latest return to an earlier state."""

    def see_from(self, region: str, lost: Collection[str] = ()) -> View:
        """Return the view with the owners that serve a region's requests.

        A local table that is stored elsewhere is served by its first region that is not `lost`.
        """
        slots = dict(self.ring.slots)
        here, avoided = slots.get(region, NO_SLOT), {slots.get(name) for name in lost}
        tables = {id: _see_table(table, here, avoided) for id, table in self.tables.items()}
        return self._replace(
            tables=tables,
            by_name={table.name: table for table in tables.values()},
            successors={id: tables[table.id] for id, table in self.successors.items()},
            region=region,
        )

    def table(self, name: str) -> TableConfig:
        """Look up a table by name. Raises UnknownTable."""
        table = self.by_name.get(name)
        if table is None:
            visible = map_visible_names(self.by_name)
            if name in visible:
                raise UnknownTable(
                    f"{name} is a transactional table, which this operation does not take; "
                    "use db.transactions.table, or `dynamo get`, `put`, `scan` or `import`"
                )
            known = ", ".join(sorted(visible))
            raise UnknownTable(f"unknown table {name!r}; the tables are {known}")
        return table

    def table_by_id(self, id: TableId) -> TableConfig:
        """Look up an opened table, which has another id after a restore.

        Raises UnknownTable if it has been dropped, Unavailable if it was lost with the cluster.
        """
        table = self.tables.get(id) or self.successors.get(id)
        if table is not None:
            return table
        if id in self.lost:
            problem = f"the cluster has started again without the table {self.lost[id]}"
            raise Failure(Code.NOT_SERVING, f"{problem}; restore or create it").error()
        raise UnknownTable(f"the table with id {id} was dropped")


def list_remote_slots(table: TableConfig, here: int) -> tuple[int, ...]:
    """Return the regions that serve a local table, home first; none if `here` is one."""
    if not isinstance(table, RegionalTable) or table.is_global or here in table.serving_slots:
        return ()
    return table.serving_slots


def _see_table(table: TableConfig, here: int, avoided: Collection[int | None]) -> TableConfig:
    slot = next((each for each in list_remote_slots(table, here) if each not in avoided), here)
    is_seen = isinstance(table, RegionalTable) and table.seen_from == slot
    return table if is_seen else see_from(table, slot)


_latest: list[tuple[ClusterResponse, View]] = []
"""The last result of `parse_view`. The next view usually repeats it, or only adds tables."""


def parse_view(message: ClusterResponse) -> View:
    """Parse a node's response. Raises ProtocolViolation."""
    content = message._replace(id=0, wall_ms=0)
    base, added = None, message.tables
    for known, view in _latest:
        if known == content:
            return view
        if (appended := list_appended(known.tables, message.tables)) is not None:
            base, added = view, appended
    view = _build_view(message._replace(tables=added))
    if base is not None:
        view = _prepend_tables(base, view)
    _latest[:] = [(content, view)]
    return view


def _prepend_tables(base: View, view: View) -> View:
    return view._replace(
        tables=base.tables | view.tables,
        by_name=base.by_name | view.by_name,
        restored=base.restored | view.restored,
        restoring=base.restoring | view.restoring,
        solely_named=base.solely_named | view.solely_named,
        rewinds=base.rewinds if base.tables else view.rewinds,
    )


def _build_view(message: ClusterResponse) -> View:
    try:
        ring = Ring.from_value(message.ring)
        rings = Rings(ring, Ring.from_value(message.target) if message.target else None)
        tables = [table_from(value) for value in message.tables]
        limits = Limits(*message.limits[:_LIMIT_FIELDS])
        flags = message.tables[0] if tables else {}
        latest = flags.get(REWOUND_KEY, 0), flags.get(TORN_KEY), ()
        rewinds = Rewinds.from_value(flags.get(REWINDS_KEY, latest))
        addresses = {
            NodeId(node): (str(host), int(port)) for node, (host, port) in message.addresses.items()
        }
    except (InvalidRequest, ConfigError, TypeError, ValueError) as error:
        raise ProtocolViolation(f"a node sent an invalid cluster view: {error}") from error
    return View(
        ring,
        {table.id: table for table in tables},
        {table.name: table for table in tables},
        limits,
        RetryWindow(limits.operations_max, limits.retry_window_ms),
        addresses,
        rings,
        frozenset(value["id"] for value in message.tables if value.get(RESTORED_FLAG)),
        frozenset(value["id"] for value in message.tables if value.get(RESTORING_FLAG)),
        solely_named=frozenset(each["id"] for each in message.tables if each.get(SOLE_NAME_FLAG)),
        rewinds=rewinds,
    )
