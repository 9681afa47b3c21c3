"""What clients ask of a node: refused at once, begun here, or passed on to an owner.

Put · Get · OutcomeRequest ─▶ in time, by this ring? ─┬─ an owner is asked ─▶ puts · gets · outcomes
                                                  ├─ others own it ─────▶ forwards
                                                  └─ none is reached ───▶ puts · gets, as away
"""

from typing import Any, Final

from dynamo.coordination.decisions import Decision
from dynamo.coordination.forwarding import Forwarder
from dynamo.coordination.reads.get import GetCoordinator
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.fence_guard import find_fence_holders
from dynamo.coordination.writes.keyed_puts import KeyedPuts
from dynamo.coordination.writes.outcomes import OutcomeCoordinator
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.errors import Code, Failure
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import Get, OutcomeRequest, Put, failed
from dynamo.model.types import Instant, PartitionId
from dynamo.protocol import PROTOCOL_10
from dynamo.records.idempotency import KEYS_NEED_UPGRADE, is_keyed
from dynamo.repair.recovery.rebuild import Rebuild

NO_PARTITION: Final[frozenset[PartitionId]] = frozenset()


class ReadablePartitions:
    """The partitions whose copies here count for reads."""

    __slots__ = ("ready", "unconfirmed")

    def __init__(self, whole: frozenset[PartitionId], waits: bool) -> None:
        """`whole`: those that miss nothing. `waits`: the disk may be an old copy, which only a peer
        can tell."""
        self.unconfirmed = whole if waits else NO_PARTITION
        """What counts once a peer has spoken to this start."""
        self.ready: set[PartitionId] = set() if waits else set(whole)

    def confirm(self) -> None:
        """A peer has spoken to this start, so it remembers no later one."""
        self.ready |= self.unconfirmed
        self.unconfirmed = NO_PARTITION


class RequestRouter:
    """Who works on what a client asks for."""

    def __init__(
        self,
        scope: CoordinatorState,
        counting: ReadablePartitions,
        rebuild: Rebuild,
        puts: PutCoordinator,
        gets: GetCoordinator,
        outcomes: OutcomeCoordinator,
        forwards: Forwarder,
        keyed_puts: KeyedPuts,
    ) -> None:
        self._scope, self._counting, self._rebuild = scope, counting, rebuild
        self._puts, self._gets, self._outcomes = puts, gets, outcomes
        self._forwards, self._keyed_puts = forwards, keyed_puts
        self._owners_change = scope.rings.target is not None or any(
            table.extra for table in scope.tables.values()
        )
        self._owning_all = frozenset(
            table.id for table in scope.tables.values() if scope.rings.owns_all(scope.me, table.n)
        )

    def handlers(self) -> dict[type[Any], Any]:
        """Who takes which message: (source, message, now) -> decisions."""
        return {Put: self._put, Get: self._get, OutcomeRequest: self._ask_outcome}

    def is_recovering(self) -> bool:
        """Return whether some local partitions do not count yet, after a restart or disk loss."""
        return bool(self._counting.unconfirmed) or self._rebuild.missing() > 0

    def _put(self, source: Source, message: Put, now: Instant) -> list[Decision]:
        if (elsewhere := self._elsewhere(source, message, now)) is not None:
            return elsewhere
        if self._counting.unconfirmed and self._scope.peers.up:
            # An old copy would issue its dots again.
            early = Failure(Code.NOT_SERVING, "no peer has spoken to this start yet")
            return [Send(source, failed(message.id, early))]
        if self._owners_change or self.is_recovering():
            holders = find_fence_holders(self._scope, self._counting.ready, message)
            if holders:
                # A write that another holder forwarded goes no further, so it cannot loop.
                relay = source not in holders
                return [
                    *self._forwards.begin(source, message, holders, now.monotonic_ms, relay=relay)
                ]
        if is_keyed(message.operation):
            return self._keyed_puts.begin(source, message, now)
        return self._puts.begin(source, message, now)

    def _get(self, source: Source, message: Get, now: Instant) -> list[Decision]:
        if (elsewhere := self._elsewhere(source, message, now)) is not None:
            return elsewhere
        return self._gets.begin(source, message, now, self._counts(message))

    def _ask_outcome(self, source: Source, message: OutcomeRequest, now: Instant) -> list[Decision]:
        if (elsewhere := self._elsewhere(source, message, now)) is not None:
            return elsewhere
        return self._outcomes.begin(source, message, now, self._counts(message))

    def _counts(self, message: Get | OutcomeRequest) -> bool:
        """Whether this node's own copy of the item counts."""
        all_do = not self._rebuild.missing() and not self._counting.unconfirmed
        if all_do or message.table not in self._scope.tables:
            return True
        return self._scope.place(message.table, message.key, b"")[0] in self._counting.ready

    def _elsewhere(
        self, source: Source, message: Put | Get | OutcomeRequest, now: Instant
    ) -> list[Decision] | None:
        """Answer or forward what this node does not coordinate; None if it does."""
        scope = self._scope
        if (missed := scope.misses(message.deadline_ms, message.epoch)) is not None:
            return [Send(source, failed(message.id, missed))]
        if (
            not isinstance(message, Get)
            and is_keyed(message.operation)
            and scope.protocol < PROTOCOL_10
        ):
            return [Send(source, failed(message.id, KEYS_NEED_UPGRADE))]
        table = scope.tables.get(message.table)
        if table is None or table.id in self._owning_all:
            return None
        partition, _ = scope.place(message.table, message.key, b"")
        owners = scope.owners(partition, table)
        if scope.me in owners or self._forwards.none_reached(source, message, owners, table):
            return None
        return [*self._forwards.begin(source, message, owners, now.monotonic_ms)]
