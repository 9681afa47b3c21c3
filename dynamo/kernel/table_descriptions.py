"""The tables as a `ClusterResponse` lists them. Every client asks again after every epoch."""

from collections.abc import Mapping

from dynamo.config import TableConfig
from dynamo.model.system_tables import ITEMS_PREFIX, SOLE_NAME_FLAG
from dynamo.util.tuples import list_appended


class TableDescriptions:
    """Keeps the latest list, and extends it when tables are created."""

    def __init__(self) -> None:
        self._tables: tuple[TableConfig, ...] = ()
        self._shadowed: tuple[int, ...] = ()
        self._described: tuple[Mapping[str, object], ...] = ()

    def describe(
        self, tables: tuple[TableConfig, ...], shadowed: tuple[int, ...]
    ) -> tuple[Mapping[str, object], ...]:
        """`shadowed`: see `Schema`."""
        added = list_appended(self._tables, tables)
        if added is None or shadowed != self._shadowed:
            added, self._described = tables, ()
        self._tables, self._shadowed = tables, shadowed
        self._described += tuple(map(self._describe_table, added))
        return self._described

    def _describe_table(self, table: TableConfig) -> Mapping[str, object]:
        if table.id not in self._shadowed and table.name.startswith(ITEMS_PREFIX):
            return {**table.wire_fields, SOLE_NAME_FLAG: True}
        return table.wire_fields
