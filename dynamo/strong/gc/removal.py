"""Removes deleted registers from all their owners (Rystsov 2018, section 3.1).

    TombstoneCheck ─▶ every owner ─▶ TombstonesHeld ─▶ RemoveTombstones ─▶ raise the floor, delete

Invariant: a register is removed only after every owner has durably accepted the same tombstone, so
none has an older value that could win over an absent one. An owner that has accepted anything since
keeps its register. Any of these messages may therefore be lost, late or repeated.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component, Handler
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


class _Check:
    __slots__ = ("held", "owners", "tombstones", "waiting")

    def __init__(self, owners: tuple[NodeId, ...], tombstones: tuple[Tombstone, ...]) -> None:
        self.owners, self.tombstones, self.waiting = owners, tombstones, set(owners)
        self.held = {key for key, _ in tombstones}
        """The items that all responses so far have confirmed."""


class TombstoneRemoval(Component):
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
        self._epoch, self._acceptors, self._next_id = epoch, acceptors, next_id
        self._rewrite, self._metrics = rewrite, metrics
        self._checks: dict[int, _Check] = {}

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            TombstoneCheck: self._on_check,
            TombstonesHeld: self._on_held,
            RemoveTombstones: self._on_remove,
        }

    def begin(self, owners: tuple[NodeId, ...], tombstones: tuple[Tombstone, ...]) -> Effect:
        """Start removing tombstones that have the same owners."""
        if len(self._checks) == CHECKS_MAX:
            del self._checks[next(iter(self._checks))]
        id = self._next_id()
        self._checks[id] = _Check(owners, tombstones)
        return Broadcast(owners, TombstoneCheck(TOMBSTONE_CHECK, id, self._epoch, tombstones))

    def _on_check(self, source: NodeId, message: TombstoneCheck, now: Instant) -> list[Effect]:
        held = self._acceptors.find_tombstones(message.epoch, message.tombstones)
        return [Send(source, TombstonesHeld(TOMBSTONES_HELD, message.id, tuple(held)))]

    def _on_held(self, source: NodeId, message: TombstonesHeld, now: Instant) -> list[Effect]:
        check = self._checks.get(message.id)
        if check is None or source not in check.waiting:
            return []
        check.waiting.remove(source)
        check.held.intersection_update(message.keys)
        if check.waiting:
            return []
        del self._checks[message.id]
        for key, ballot in check.tombstones:
            if key not in check.held:
                self._rewrite(key, now.monotonic_ms, ballot)
        agreed = tuple(each for each in check.tombstones if each[0] in check.held)
        removal = RemoveTombstones(REMOVE_TOMBSTONES, self._epoch, agreed)
        return [Broadcast(check.owners, removal)] if agreed else []

    def _on_remove(self, source: NodeId, message: RemoveTombstones, now: Instant) -> list[Effect]:
        held = self._acceptors.find_tombstones(message.epoch, message.tombstones)
        self._acceptors.remove(held)
        self._metrics.tombstones_removed += len(held)
        return []
