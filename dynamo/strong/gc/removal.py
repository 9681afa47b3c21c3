"""Removes deleted registers from all their owners (Rystsov 2018, section 3.1).

    TombstoneCheck ─▶ every owner ─▶ TombstonesHeld ─▶ RemoveTombstones ─▶ raise the floor, delete

Invariant: a register is removed only after every owner has durably accepted the same tombstone, so
none has an older value that could win over an absent one. An owner that has accepted anything since
keeps its register. Any of these messages may therefore be lost, late or repeated.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import Handler
from dynamo.exchanges import Ask, Exchanges, Task
from dynamo.messages.events import Broadcast, Effect, Send
from dynamo.messages.strong import (
    REMOVE_TOMBSTONES,
    TOMBSTONE_CHECK,
    TOMBSTONES_HELD,
    BallotFields,
    RemoveTombstones,
    Tombstone,
    TombstoneCheck,
    TombstonesHeld,
)
from dynamo.metrics import Metrics
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.strong.acceptor_store import AcceptorStore

CHECKS_MAX = 1024
"""Checks that wait for responses. The oldest is abandoned, and its items are retried later."""
TIMEOUT_MS = 60_000.0


class TombstoneRemoval(Exchanges):
    """Both sides of the removal: the sweeping node's and each owner's."""

    def __init__(
        self,
        epoch: int,
        acceptors: AcceptorStore,
        next_id: Callable[[], int],
        rewrite: Callable[[ItemKey, float, BallotFields], None],
        metrics: Metrics,
    ) -> None:
        """`rewrite` schedules a round that gives all owners the same value of an item.

        It must do nothing once the local ballot has changed. Owners that sweep at the same time
        would otherwise fail each other's checks for ever, and recreate a removed tombstone.
        """
        super().__init__()
        self._epoch, self._acceptors, self._next_id = epoch, acceptors, next_id
        self._rewrite, self._metrics = rewrite, metrics

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            TombstoneCheck: self._on_check,
            TombstonesHeld: self.on_response,
            RemoveTombstones: self._on_remove,
        }

    def remove(self, owners: tuple[NodeId, ...], tombstones: tuple[Tombstone, ...]) -> Task:
        """Remove tombstones that have the same owners."""
        if len(self.tasks) == CHECKS_MAX:
            self.time_out_oldest(self.now_ms)
        check = TombstoneCheck(TOMBSTONE_CHECK, self._next_id(), self._epoch, tombstones)
        yield (ask := Ask([Broadcast(owners, check)], TIMEOUT_MS))
        held = [
            {*each.message.keys} for each in ask.replies if type(each.message) is TombstonesHeld
        ]
        if len(held) < len(owners):
            return
        everywhere = set.intersection(*held)
        for key, ballot in tombstones:
            if key not in everywhere:
                self._rewrite(key, self.now_ms, ballot)
        if agreed := tuple(each for each in tombstones if each[0] in everywhere):
            yield Broadcast(owners, RemoveTombstones(REMOVE_TOMBSTONES, self._epoch, agreed))

    def _on_check(self, source: NodeId, message: TombstoneCheck, now: Instant) -> list[Effect]:
        held = self._acceptors.find_tombstones(message.epoch, message.tombstones)
        return [Send(source, TombstonesHeld(TOMBSTONES_HELD, message.id, tuple(held)))]

    def _on_remove(self, source: NodeId, message: RemoveTombstones, now: Instant) -> list[Effect]:
        held = self._acceptors.find_tombstones(message.epoch, message.tombstones)
        self._acceptors.remove(held)
        self._metrics.tombstones_removed += len(held)
        return []
