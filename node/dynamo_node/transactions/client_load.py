"""Tells whether clients are using a node. The core's own counts include the requests of upkeep."""

from dynamo.model.keys import is_register_key, item_of_register, table_of_key
from dynamo.model.system_tables import is_internal
from dynamo.replica.change_reader import CHANGES_AT_ONCE, FOREIGN_POSITION
from dynamo.toolkit.process import real_time as time
from dynamo_node.runtime.node import Node

REQUESTS_PER_S = 20
"""The rate from which upkeep limits its effect on latency. Lowering it lets a polling client delay
backfills."""
WINDOW_S = 0.25


class ClientLoad:
    def __init__(self, node: Node) -> None:
        self._node, self._position = node, FOREIGN_POSITION
        self._requests, self._reads, self._measured_s, self._is_present = 0, 0, 0.0, False

    def is_present(self) -> bool:
        """Return whether clients send requests here, or to other owners of this node's data."""
        node, now_s = self._node, time.monotonic()
        if (elapsed_s := now_s - self._measured_s) >= WINDOW_S:
            links = [link for source, link in node.links().items() if isinstance(source, int)]
            requests = sum(link.messages_in for link in links) + node.api_requests
            reads = node.metrics.replica_get_ok.count
            # A direct read is in both counts.
            recent = max(abs(requests - self._requests), reads - self._reads)
            recent += self._sample_plain_writes()
            self._is_present = recent > REQUESTS_PER_S * elapsed_s
            self._requests, self._reads, self._measured_s = requests, reads, now_s
        return self._is_present

    def _sample_plain_writes(self) -> int:
        """Count those among the first writes since the last call."""
        state = self._node.kernel.state
        keys = state.store.changed(self._position, CHANGES_AT_ONCE).keys
        self._position = state.store.changed(FOREIGN_POSITION, 0).upto
        items = (item_of_register(key) if is_register_key(key) else key for key in keys)
        tables = (state.tables.get(table_of_key(item)) for item in items)
        return sum(table is not None and not is_internal(table.name) for table in tables)
