"""Which of this node's partitions may lack writes, for health checks.

Invariant: a partition is *confirmed* against a co-owner if a comparison has merged everything that
the co-owner had, and began after the last event through which this node could have missed a write:
the epoch began, their link opened, a record was found corrupt, or a write was refused.

Constant writes thus leave a partition confirmed. It is *unequal* if its hashes differed in the last
comparison, and *diverged* if repair has failed to change that. This module only observes: it sends
nothing and schedules nothing.

Owners in different regions are compared a third as often as those in one.

Refusing a Paxos message or a CRDT patch is normal when writers compete. It counts as a missed write
only if no competing write follows within the request timeout.

See design/security.md#safe-stops.
"""

from collections.abc import Callable, Collection, Mapping
from math import inf
from typing import Any

from dynamo.component import Component, Decision
from dynamo.config import TableConfig
from dynamo.limits import Timing
from dynamo.model.keys import partition_of_key
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.state import PassState

AWAITED_MAX = 4096
"""Rejected writes whose replacement is awaited. Beyond this, the oldest counts as missed."""
DIVERGED_INTERVALS = 6
"""Exchange intervals after which an unchanged difference is reported: two passes between regions.
Raising it reports a fault later; lowering it reports a slow repair as one."""


class CopyLedger:
    """The events and comparisons of one kind of tree: records or registers."""

    def __init__(
        self,
        state: PassState,
        now: Callable[[], Instant],
        timing: Timing,
        previous: CopyLedger | None,
        *,
        list_behind: Callable[[NodeId], Collection[TreeName]],
    ) -> None:
        self._trees, self._in_sync = state.trees, state.in_sync
        self._now = now
        self._patience_ms = timing.request_timeout_ms
        """How long the replacement of a rejected write may take."""
        self._diverged_ms = DIVERGED_INTERVALS * timing.exchange_interval_ms
        self.list_behind = list_behind
        """Returns the trees that are known to need a catch-up from another region."""
        self.awaited: dict[ItemKey, float] = {}
        """When writes were rejected, oldest first. The writer of a replacement removes its key."""
        self._missed_ms: dict[PartitionId, float] = {}
        self.last_missed_ms = 0.0
        """When this node last refused a write in this epoch."""
        owned = {partition for partition, _ in self._trees.names()}
        swept = previous._swept_ms if previous else {}
        self._swept_ms: dict[PartitionId, float] = {at: swept[at] for at in owned & swept.keys()}
        self._forget, self._trees.lost = self._trees.lost, self._record_loss
        self._trees.swept = self._record_sweep

    def record_refusal(self, key: ItemKey) -> None:
        """Record that this node did not store a write that its co-owners may have."""
        self._missed_ms[partition_of_key(key)] = self.last_missed_ms = self._now().monotonic_ms

    def has_merged_all(self, peer: NodeId, since_ms: float) -> bool:
        """Return whether every shared tree with a table was merged after `since_ms`."""
        used = set(self._trees.copies.values())
        names = (name for name in self._in_sync.names(peer) if name[1] in used)
        return all(self._in_sync.merged_ms(peer, name) > since_ms for name in names)

    def await_replacement(self, key: ItemKey) -> None:
        """Record a rejection that a later write of the item normally follows at once."""
        self.awaited.setdefault(key, self._now().monotonic_ms)
        if len(self.awaited) > AWAITED_MAX:
            self._give_up(next(iter(self.awaited)))

    def describe(
        self, tables: list[TableConfig], doubted_ms: Mapping[NodeId, float], now_ms: float
    ) -> list[dict[str, Any]]:
        """Return an entry for each group of `tables` that share trees.

        `doubted_ms` has, for each linked peer, the last event that concerns all partitions.
        """
        for key, rejected_ms in list(self.awaited.items()):
            if now_ms - rejected_ms >= self._patience_ms:
                self._give_up(key)
        groups: dict[int, list[str]] = {}
        for table in tables:
            groups.setdefault(self._trees.place(table), []).append(table.name)
        entries = [
            {"tables": sorted(names), **self._describe_trees(placement, doubted_ms, now_ms)}
            for placement, names in sorted(groups.items())
        ]
        return [entry for entry in entries if entry["partitions"]]

    def _describe_trees(
        self, placement: int, doubted_ms: Mapping[NodeId, float], now_ms: float
    ) -> dict[str, Any]:
        owned = [partition for partition, n in self._trees.names() if n == placement]
        unconfirmed: dict[NodeId, list[PartitionId]] = {}
        unequal: dict[NodeId, list[PartitionId]] = {}
        diverged: dict[NodeId, list[PartitionId]] = {}
        compared_ms: list[float] = []
        for peer in self._in_sync.co_owners():
            shared = [name for name in self._in_sync.names(peer) if name[1] == placement]
            behind, since_ms = self.list_behind(peer), doubted_ms.get(peer, inf)
            for name in shared:
                merged_ms = self._in_sync.merged_ms(peer, name)
                compared_ms.append(merged_ms)
                if merged_ms <= max(since_ms, self._missed_ms.get(name[0], 0.0)) or name in behind:
                    unconfirmed.setdefault(peer, []).append(name[0])
                elif (age_ms := self._in_sync.differences.measure_ms(peer, name)) is not None:
                    found = diverged if age_ms >= self._diverged_ms else unequal
                    found.setdefault(peer, []).append(name[0])
        return {
            "partitions": len(owned),
            "unconfirmed": unconfirmed,
            "unequal": unequal,
            "diverged": diverged,
            "not_compared": [],  # documented, and read by the last release's `dynamo repair`
            "compared_age_ms": _measure_age_ms(compared_ms, now_ms),
            "swept_age_ms": _measure_age_ms([self._swept_ms.get(at, 0.0) for at in owned], now_ms),
        }

    def _give_up(self, key: ItemKey) -> None:
        partition = partition_of_key(key)
        self._missed_ms[partition] = max(self.awaited.pop(key), self._missed_ms.get(partition, 0.0))

    def _record_loss(self, partition: PartitionId) -> None:
        self._missed_ms[partition] = self._now().monotonic_ms
        self._forget(partition)

    def _record_sweep(self, partition: PartitionId) -> None:
        self._swept_ms[partition] = self._now().monotonic_ms


class CopyStatus(Component):
    """Follows the links, and reports both ledgers as `copies` in the node's status."""

    def __init__(
        self, records: CopyLedger, registers: CopyLedger, tables: Mapping[TableId, TableConfig]
    ) -> None:
        """`tables` is updated in place."""
        self.records, self.registers, self._tables = records, registers, tables
        self._doubted_ms: dict[NodeId, float] = {}

    def doubt_everything(self, now_ms: float) -> None:
        """Record that writes were refused before their items were known."""
        self._doubted_ms = dict.fromkeys(self._doubted_ms, now_ms)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Having no deadline, this runs only when a link opens or the epoch begins."""
        self._doubted_ms = dict.fromkeys(up, now_ms) | self._doubted_ms
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        self._doubted_ms.pop(node, None)
        return []

    def status(self, now_ms: float) -> dict[str, Any]:
        entries: list[dict[str, Any]] = []
        for ledger, is_strong in (self.records, False), (self.registers, True):
            tables = [table for table in self._tables.values() if table.is_strong == is_strong]
            entries += ledger.describe(tables, self._doubted_ms, now_ms)
        return {"copies": entries}


def _measure_age_ms(times_ms: list[float], now_ms: float) -> int | None:
    """Return the age of the oldest time; None if there is none, or if one is 0 for never."""
    oldest_ms = min(times_ms, default=0.0)
    return round(now_ms - oldest_ms) if oldest_ms else None
