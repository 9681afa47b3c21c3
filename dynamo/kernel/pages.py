"""Pages of other owners' records come to whoever asked for them.

ReplicaPage ─▶ asked by ─┬─ an exchange ──────▶ compared there
                         ├─ a change of members ─┬─▶ merged here · the next page is asked for
                         └─ a rebuild ───────────┘
Its floors (dynamo.repair.gc.stable_vectors) are in the log before the partition can count here.
"""

from typing import Any

from dynamo.component import ComponentSet
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import CorruptData
from dynamo.messages.events import Disconnect
from dynamo.messages.kv import ReplicaPage
from dynamo.model.keys import is_register_key, item_of_register, table_of_key
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.repair.anti_entropy.service import AntiEntropy
from dynamo.repair.gc.dropped_tables import DroppedTableCleanup
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.repair.handoff.transfers import Transfers
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.replica.replica import Replica
from dynamo.strong.acceptor_store import Acceptors


class PageRouter:
    """Takes them in."""

    def __init__(
        self,
        scope: CoordinatorState,
        settled: StableVectors,
        replica: Replica,
        acceptors: Acceptors,
        background: ComponentSet,
        exchange: AntiEntropy,
        rebuild: Rebuild,
        transfers: Transfers | None,
        dropped: DroppedTableCleanup,
    ) -> None:
        self._scope, self._settled = scope, settled
        self._replica, self._acceptors = replica, acceptors
        self._background = background
        self._exchange, self._rebuild, self._transfers = exchange, rebuild, transfers
        self._dropped = dropped

    def take(self, source: NodeId, message: ReplicaPage, now: Instant) -> list[Any]:
        """The next records of a partition, from one of its owners."""
        if self._exchange.waits_for(source, message.id):
            return self._background.telling(self._exchange).answer(source, message, now)
        copying: Rebuild = self._background.telling(self._rebuild)
        if self._transfers is not None and self._transfers.waits_for(source, message.id):
            copying = self._transfers
        if copying.waits_for(source, message.id):
            self._settled.learn(message.floors)
            try:
                for key, record in message.items:
                    if not self._dropped.covers(key):
                        self._scope.metrics.rebuilt_records += self._copied(key, record)
            except CorruptData as error:
                return [Disconnect(source, str(error))]
        now_ms, up = now.monotonic_ms, self._scope.peers.up
        return copying.page(source, message, now_ms) + copying.advance(up, now_ms)

    def _copied(self, key: ItemKey, record: bytes) -> bool:
        """Another owner's record, or register; whether it said anything new. A page has all
        tables, also those whose N leaves this node out: no delete would ever reach such a copy."""
        if is_register_key(key):
            return self._acceptors.copy(item_of_register(key), record)
        if table_of_key(key) in self._scope.tables and not self._scope.owns(key):
            return False
        return self._replica.absorb(key, record, copied=True)
