"""Lets open tables outlive the loss and restore of their cluster.

Invariant: an id that this client has seen stands for tables of one name and conflict rule only. It
leads to another id only after the cluster was restored, rewound or founded again. A table that was
merely dropped and created again is another table.

See design/backups.md#table-ids-after-a-restore.
"""

from dynamo.model.table_config import TableConfig
from dynamo.model.types import TableId
from dynamo_client._cluster.view import View

FORMER_MAX = 4096
"""Tables that are remembered after they are gone, at about 300 bytes each. The handle of a
forgotten one raises UnknownTable."""
_ENGINE_PREFIXES = ("tx.", "tx-")
"""The transaction engine must not follow: it starts again instead (`Store.renew`)."""


class TableHistory:
    """The tables that one client has seen."""

    def __init__(self) -> None:
        self._current: dict[TableId, TableConfig] = {}
        self._former: dict[TableId, TableConfig] = {}
        self._lost: set[TableId] = set()

    def link(self, view: View, *, is_new_cluster: bool = False) -> View:
        """Record the next view, and return it with the successors of the tables that are gone."""
        if not self._former and self._current.items() <= view.tables.items():
            self._current = view.tables
            return view
        # After an edit of cluster.yml, a new cluster may give a known id to another table.
        known = self._former | self._current
        tables = {
            id: table for id, table in view.tables.items() if _is_same(table, known.get(id, table))
        }
        by_name = {table.name: table for table in tables.values()}
        gone = self._current.keys() - tables.keys()
        former = [(id, table) for id, table in known.items() if id not in tables]
        self._current, self._former = tables, dict(former[-FORMER_MAX:])
        self._lost = (self._lost | gone if is_new_cluster else self._lost) & self._former.keys()
        successors: dict[TableId, TableConfig] = {}
        lost: dict[TableId, str] = {}
        for id, table in self._former.items():
            successor = by_name.get(table.name)
            if table.name.startswith(_ENGINE_PREFIXES):
                continue
            if successor is not None and _is_same(successor, table):
                if successor.id in view.restored or id in self._lost:
                    successors[id] = successor
            elif id in self._lost and not view.restored:
                lost[id] = table.name
        return view._replace(tables=tables, by_name=by_name, successors=successors, lost=lost)


def _is_same(one: TableConfig, other: TableConfig) -> bool:
    return one is other or (one.name, one.conflict_rule) == (other.name, other.conflict_rule)
