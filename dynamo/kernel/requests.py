"""Routing of single-item client requests (Put, Get, OutcomeRequest).

late, or routed by another ring  -> reject
this node is an owner            -> coordinate
an owner is reachable            -> forward to it
none is, and the table is sloppy -> coordinate as a fallback
"""

from typing import Any, Final

from dynamo.component import Decision, Handler
from dynamo.coordination.forwarding import Forwarder
from dynamo.coordination.reads.get import GetCoordinator
from dynamo.coordination.region_health import describe_health
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.fence_guard import build_fence_rejection, find_fence_holders
from dynamo.coordination.writes.keyed_puts import KeyedPuts
from dynamo.coordination.writes.outcomes import OutcomeCoordinator
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.errors import Code, Failure
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import Get, OutcomeRequest, Put, failed
from dynamo.messages.region_health import RegionProbe
from dynamo.model.types import Instant, PartitionId
from dynamo.records.idempotency import is_keyed
from dynamo.repair.recovery.rebuild import Rebuild

NO_PARTITION: Final[frozenset[PartitionId]] = frozenset()


class ReadablePartitions:
    """The partitions whose local copies count for reads."""

    __slots__ = ("ready", "unconfirmed")

    def __init__(self, complete: frozenset[PartitionId], may_be_rolled_back: bool) -> None:
        """`may_be_rolled_back`: the disk may be an old image, which only a peer can detect."""
        self.unconfirmed = complete if may_be_rolled_back else NO_PARTITION
        """Partitions that count as soon as the reachable peers have accepted this boot."""
        self.ready: set[PartitionId] = set() if may_be_rolled_back else set(complete)

    def confirm(self) -> None:
        """Record that the peers accepted this boot, and so know of no later state of the disk."""
        self.ready |= self.unconfirmed
        self.unconfirmed = NO_PARTITION


class RequestRouter:
    def __init__(
        self,
        state: CoordinatorState,
        readable: ReadablePartitions,
        rebuild: Rebuild,
        puts: PutCoordinator,
        gets: GetCoordinator,
        outcomes: OutcomeCoordinator,
        forwards: Forwarder,
        keyed_puts: KeyedPuts,
    ) -> None:
        self._state, self._readable, self._rebuild = state, readable, rebuild
        self._puts, self._gets, self._outcomes = puts, gets, outcomes
        self._forwards, self._keyed_puts = forwards, keyed_puts
        self._owners_change = state.rings.target is not None or any(
            table.extra for table in state.tables.values()
        )
        self._owning_all: frozenset[int] = frozenset()
        self.tables_changed()

    def tables_changed(self) -> None:
        """Find the tables of which this node owns every partition."""
        state = self._state
        factors = {table.serving for table in state.tables.values()}
        whole = {n for n in factors if state.rings.owns_all(state.me, n)}
        self._owning_all = frozenset(
            id for id, table in state.tables.items() if table.serving in whole
        )

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            Put: self._put,
            Get: self._get,
            OutcomeRequest: self._look_up_outcome,
            RegionProbe: self._probe,
        }

    def is_recovering(self) -> bool:
        """Return whether some local partitions do not count yet, after a restart or disk loss."""
        return bool(self._readable.unconfirmed) or self._rebuild.missing() > 0

    def _put(self, source: Source, message: Put, now: Instant) -> list[Decision]:
        if (decisions := self._reject_or_forward(source, message, now)) is not None:
            return decisions
        if self._readable.unconfirmed and any(map(self._state.can_vouch, self._state.peers.up)):
            # A rolled-back disk would reissue dots.
            early = Failure(Code.NOT_SERVING, "no peer has confirmed this restart yet; retry")
            return [Send(source, failed(message.id, early))]
        if self._owners_change or self.is_recovering():
            holders = find_fence_holders(self._state, self._readable.ready, message)
            if holders:
                # A write that another holder forwarded goes no further, so it cannot loop.
                relay = source not in holders
                rejection = build_fence_rejection(self._state, source, holders)
                effects = self._forwards.begin(
                    source, message, holders, now.monotonic_ms, relay=relay, rejection=rejection
                )
                return [*effects]
        if is_keyed(message.operation):
            return self._keyed_puts.begin(source, message, now)
        return self._puts.begin(source, message, now)

    def _get(self, source: Source, message: Get, now: Instant) -> list[Decision]:
        if (decisions := self._reject_or_forward(source, message, now)) is not None:
            return decisions
        return self._gets.begin(source, message, now, self._is_readable(message))

    def _look_up_outcome(
        self, source: Source, message: OutcomeRequest, now: Instant
    ) -> list[Decision]:
        if (decisions := self._reject_or_forward(source, message, now)) is not None:
            return decisions
        return self._outcomes.begin(source, message, now, self._is_readable(message))

    def _probe(self, source: Source, message: RegionProbe, now: Instant) -> list[Decision]:
        return [Send(source, describe_health(self._state, message, not self.is_recovering()))]

    def _is_readable(self, message: Get | OutcomeRequest) -> bool:
        """Return whether the local copy of the item counts for reads."""
        if not self.is_recovering() or message.table not in self._state.tables:
            return True
        return self._state.place(message.table, message.key, b"")[0] in self._readable.ready

    def _reject_or_forward(
        self, source: Source, message: Put | Get | OutcomeRequest, now: Instant
    ) -> list[Decision] | None:
        """Return None if this node should coordinate the request."""
        state = self._state
        if (
            failure := state.check_deadline_and_epoch(message.deadline_ms, message.epoch)
        ) is not None:
            return [Send(source, failed(message.id, failure))]
        if message.table in self._owning_all or (table := state.tables.get(message.table)) is None:
            return None
        partition, _ = state.place(message.table, message.key, b"")
        owners = state.owners(partition, table)
        if state.me in owners or self._forwards.should_coordinate(source, message, owners, table):
            return None
        return [*self._forwards.begin(source, message, owners, now.monotonic_ms)]
