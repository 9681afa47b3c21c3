"""The tables of a kernel, which change in place when one is created or dropped."""

from collections.abc import Iterable

from dynamo.config import TableConfig
from dynamo.model.types import TableId

RETIRED_MS = 120_000.0
"""How long a dropped table's settings are kept, at least: longer than any request lasts."""


class Tables(dict[TableId, TableConfig]):
    """The live tables by id. Indexing also finds a recently dropped table; `get` and `in` do not.

    New requests are validated with `get`. Those already in flight index, and so run to their end.
    """

    def __init__(self, tables: Iterable[TableConfig]) -> None:
        super().__init__((table.id, table) for table in tables)
        self._retired: dict[TableId, tuple[TableConfig, float]] = {}

    def __missing__(self, id: TableId) -> TableConfig:
        return self._retired[id][0]

    def replace(self, tables: Iterable[TableConfig], now_ms: float) -> None:
        """Make `tables` the live ones, and retire the others."""
        self._retired = {
            id: entry for id, entry in self._retired.items() if now_ms - entry[1] < RETIRED_MS
        }
        live = {table.id: table for table in tables}
        for id in [id for id in self if id not in live]:
            self._retired[id] = self.pop(id), now_ms
        self.update(live)
