"""Finds the tables that were written, so that tests can share a cluster and replace only those."""

from collections.abc import Iterable

from dynamo.model.keys import is_register_key, item_of_register, table_of_key
from dynamo.replica.change_reader import CHANGES_AT_ONCE, FOREIGN_POSITION
from dynamo_node.runtime.node import Node


class WrittenTables:
    """Follows the nodes' change indexes, which also show deletes and writes that have expired."""

    def __init__(self) -> None:
        self._positions: dict[Node, int] = {}

    def take(self, nodes: Iterable[Node]) -> set[str] | None:
        """Return the tables written since the last call, or None if the nodes cannot tell."""
        before, self._positions = self._positions, dict.fromkeys(nodes, FOREIGN_POSITION)
        names, is_complete = set(), before.keys() == self._positions.keys()
        for node in self._positions:
            state, position, left = node.kernel.state, before.get(node, FOREIGN_POSITION), 1
            while left:
                keys, position, left, reaches = state.store.changed(position, CHANGES_AT_ONCE)
                is_complete &= reaches
                items = (item_of_register(key) if is_register_key(key) else key for key in keys)
                ids = {table_of_key(item) for item in items}
                names |= {state.tables[id].name for id in ids if id in state.tables}
            self._positions[node] = position
        return names if is_complete else None
