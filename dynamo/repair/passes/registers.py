"""Passes over the registers of strong tables (design/repair.md#repair-of-strong-items).

A node pulls from every co-owner, in its own region too, and copies the registers that have a higher
ballot there. No round runs for an item in use, so a pass competes with no writer and ends under any
load.

The messages are those of the other passes, wrapped in `RegisterPass`.
"""

from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Protocol

from dynamo.component import Handler
from dynamo.errors import CorruptData, ProtocolViolation
from dynamo.exchanges import Pause, Reply, Steps
from dynamo.merkle.tree import leaf_of
from dynamo.messages.anti_entropy import ReadSketch, TreeSketch
from dynamo.messages.events import Effect, Send
from dynamo.messages.passes import (
    REGISTER_PASS,
    VECTORS,
    ComparePass,
    FetchItems,
    PassDeclined,
    PassDiffers,
    PulledItems,
    PullItems,
    RegisterPass,
)
from dynamo.messages.registry import Message, parse
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import DISK_FULL, MEMORY_FULL
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.passes.backlog import LocalBacklog
from dynamo.repair.passes.pages import ITEM
from dynamo.repair.passes.puller import (
    SLICE_NODES,
    SLICE_ROWS,
    WAIT_MS,
    Puller,
    Rows,
)
from dynamo.repair.passes.responder import SAVING_BYTES_MIN, PassResponder
from dynamo.repair.passes.service import INTERVALS, LocalNode, Passes
from dynamo.repair.passes.tasks import RunningPass
from dynamo.repair.state import RegisterState

LOCAL_PULLS = 2
"""Trees pulled at once without regions, and requests in flight to a peer in this region.
Raising it speeds up a catch-up and raises client p99."""
OVERDUE_DELAY_MS = 50.0
"""The delay of an epoch's first pass if none has finished for an exchange interval. The peer needs
a moment to adopt the epoch."""
UNSYNCED_WAITS = 8
"""Pauses for a local register that is being written, before its tree is left to the next pass."""


class Registers(Protocol):
    """Implemented by `dynamo.strong.catch_up`."""

    def build_header(self, record: bytes) -> bytes: ...

    def is_newer(self, key: ItemKey, record: bytes) -> bool: ...

    def is_pending(self, key: ItemKey, record: bytes) -> bool: ...

    def record_catch_up(self, matched_ms: float, now_ms: float, stamp: int) -> None: ...

    def count_removals(self, partition: PartitionId) -> int: ...

    def copy(self, key: ItemKey, record: bytes, removals: int) -> bool: ...


class RegisterPasses(Passes):
    """Without a strong table it sends nothing."""

    pace = Passes.pace._replace(kind="registers")

    def __init__(
        self,
        node: LocalNode,
        state: RegisterState,
        ready: AbstractSet[PartitionId],
        registers: Registers,
        next_id: Callable[[], int],
        now: Callable[[], Instant],
        round_trip_ms: Callable[[NodeId], float],
        previous: RegisterPasses | None = None,
        *,
        is_unclean_start: bool = False,
        has_restarted: bool = False,
    ) -> None:
        """`ready` are the partitions in which this node is a complete owner."""
        backlog = previous.backlog if previous else LocalBacklog()
        super().__init__(
            node, state, ready, lambda key, record: False, next_id, now, round_trip_ms, backlog
        )
        self._unmet = set(self._agendas if has_restarted and previous is None else ())
        """After a restart, the peers that have yet to link. This node's passes go before theirs,
        which would fetch its old values."""
        self.registers = registers
        waiting = previous._waiting_since_ms if previous else {}
        self._waiting_since_ms: dict[NodeId, float] = {
            peer: waiting[peer] for peer in self._agendas if peer in waiting
        }
        """By linked peer, the start of the first epoch that has not finished a pass with it."""
        self._responder = _RegisterResponder(state, ready, registers)
        self.far, self.remote = self.remote, frozenset()
        for agenda in self._agendas.values():  # nothing is shipped, so there is no backlog to await
            agenda.is_remote, agenda.behind = False, set()
        self.tables_changed()
        self._pulls_max = self._pulls_max if self.far else LOCAL_PULLS
        self.uncompared: set[tuple[NodeId, TreeName]] = set()
        """After an unclean start, the trees that have yet to be pulled from each co-owner."""
        if is_unclean_start:
            shared = {(peer, name) for peer in self._agendas for name in self.list_shared(peer)}
            self.uncompared = shared & previous.uncompared if previous else shared

    def is_uncompared(self, peer: NodeId, key: ItemKey) -> bool:
        return (peer, self.state.trees.name_of(key)) in self.uncompared

    def list_shared(self, peer: NodeId) -> list[TreeName]:
        """Return the trees with a strong table that a co-owner has too."""
        return self._agendas[peer].names if peer in self._agendas else []

    def handlers(self) -> dict[type[Any], Handler]:
        return {RegisterPass: self._on_message}

    def tables_changed(self) -> None:
        used = set(self.state.trees.copies.values())
        for peer, agenda in self._agendas.items():
            names = [name for name in self.state.in_sync.names(peer) if name[1] in used]
            if names != agenda.names:
                agenda.names, agenda.wanted, agenda.regular_ms = names, {}, 0.0

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        for peer, agenda in self._agendas.items():
            if peer in up and agenda.linked_ms is None:
                delay_ms = self._first_delay_ms / (2 if peer in self._unmet else 1)
                self._unmet.discard(peer)
                if agenda.names:
                    waited_ms = now_ms - self._waiting_since_ms.setdefault(peer, now_ms)
                    if waited_ms >= self._node.timing.exchange_interval_ms:
                        delay_ms = min(delay_ms, OVERDUE_DELAY_MS)
                agenda.due_ms = agenda.regular_ms = now_ms + delay_ms
        return super().advance(up, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._waiting_since_ms.pop(node, None)
        return super().lost(node, reason, now_ms)

    def _end(self, running: RunningPass, now_ms: float) -> None:
        if running.is_over() and not running.puller.failed:
            self._waiting_since_ms.pop(running.puller.peer, None)
            matches = (
                self.state.in_sync.matched_ms(peer, name)
                for peer, agenda in self._agendas.items()
                for name in agenda.names
            )
            matched_ms = min(matches, default=0.0)
            # No write stays in flight for half of the time for which its tombstone would be kept.
            age_ms = int(now_ms - matched_ms) + self._node.timing.tombstone_age_ms // 2
            stamp = (self.wall_ms() - age_ms) << LOGICAL_BITS if matched_ms else 0
            self.registers.record_catch_up(matched_ms, now_ms, stamp)
        super()._end(running, now_ms)

    def _yield_to_backlog(self, running: RunningPass, now_ms: float) -> None:
        """Give up the priority at the backlog's time limit: under load, every pass fetches."""
        super()._yield_to_backlog(running, now_ms)
        if now_ms >= self.backlog.peer_pass_ms:
            self._fetching = None

    def _match_when_durable(self, puller: Puller, names: Sequence[TreeName]) -> None:
        """A pass that copied nothing causes no sync: no collection rests on its matches."""
        self.uncompared.difference_update((puller.peer, name) for name in names)
        if puller.fetched:
            super()._match_when_durable(puller, names)
        else:
            self._match(puller, names, self._now().monotonic_ms)

    def _count_intervals(self, peer: NodeId) -> int:
        return INTERVALS if peer in self.far else 1

    def _build_puller(self, peer: NodeId, now_ms: float, in_flight_ms: float) -> Puller:
        return _RegisterPuller(self, peer, now_ms, in_flight_ms)

    def _run(self, running: RunningPass, reply: Reply | None, now_ms: float) -> list[Effect]:
        return _wrap(super()._run(running, reply, now_ms))

    def _on_message(self, source: NodeId, wrapper: RegisterPass, now: Instant) -> list[Effect]:
        message = parse(wrapper.message)
        if isinstance(message, PassDiffers | PulledItems | PassDeclined | TreeSketch):
            return self.on_response(source, message, now)
        if isinstance(message, ReadSketch):
            return _wrap([Send(source, self._responder.read_sketch(source, message))])
        is_comparison = isinstance(message, ComparePass) and message.wanted != VECTORS
        if not (is_comparison or isinstance(message, PullItems | FetchItems)):
            raise ProtocolViolation(f"{type(message).__name__} is no part of a register pass")
        request: Any = message
        return _wrap(self._respond(source, request, now))


class _RegisterPuller(Puller):
    nodes_at_once = SLICE_NODES

    def __init__(
        self, host: RegisterPasses, peer: NodeId, began_ms: float, in_flight_ms: float
    ) -> None:
        super().__init__(host, peer, began_ms, in_flight_ms)
        self._registers = host.registers
        self.requests_max = self.requests_max if peer in host.far else LOCAL_PULLS

    def _pack_item(self, key: ItemKey, record: bytes) -> bytes:
        return ITEM.pack(leaf_of(key), self._trees.hash_item(key, record), 0)

    def _pull_tree(self, name: TreeName, leaves: bytes) -> Steps[None]:
        if self._trees.refusal() == DISK_FULL:  # nothing could be copied
            self.failed.add(name)
        else:
            yield from super()._pull_tree(name, leaves)

    def _fetch(self, name: TreeName, encoded: Iterable[tuple[ItemKey, bytes]]) -> Steps[None]:
        keys = sorted(key for key, header in encoded if self._is_newer(name, key, header))
        yield from self._fetch_keys(name, keys)

    def _merge(self, name: TreeName, request: Message) -> Steps[PulledItems]:
        while self._trees.refusal() == MEMORY_FULL:
            yield Pause(WAIT_MS)
        removals, metrics = self._registers.count_removals(name[0]), self._host.metrics
        page = yield from self.ask(self.peer, request, PulledItems)
        self._check_losses(name, page.losses)
        metrics.exchange_bytes += sum(len(record) for _, record in page.items)
        rows: Rows = []
        for first in range(0, len(page.items), SLICE_ROWS):
            yield from self._rest()
            rows += self._copy(name, page.items[first : first + SLICE_ROWS], removals)
        # A hot item is always unsynced and a little behind, but soon overtakes this page's value.
        for _ in range(UNSYNCED_WAITS):
            if not rows:
                break
            yield self._in_flight
            rows = self._copy(name, rows, removals)
        if rows:
            self.failed.add(name)
        return page

    def _copy(self, name: TreeName, rows: Iterable[tuple[ItemKey, bytes]], removals: int) -> Rows:
        """Copy the newer registers, and return those that must wait for a sync or a round."""
        pending: Rows = []
        for key, record in rows:
            if not self._is_newer(name, key, record):
                continue
            if self._registers.copy(key, record, removals):
                self.fetched += 1
                self._host.metrics.keys_repaired += 1
            elif self._registers.is_pending(key, record):
                pending.append((key, record))
            else:
                self.failed.add(name)
        return pending

    def _is_newer(self, name: TreeName, key: ItemKey, record: bytes) -> bool:
        return self._trees.covers(name, key) and self._registers.is_newer(key, record)


class _RegisterResponder(PassResponder):
    def __init__(
        self, state: RegisterState, ready: AbstractSet[PartitionId], registers: Registers
    ) -> None:
        super().__init__(state, ready)
        self._registers = registers

    def _abridge(self, record: bytes, after_ms: float, before_ms: float) -> bytes | None:
        """Send only a header if the peer has another version, which may be the newer one."""
        if after_ms < 0 or len(record) < 2 * SAVING_BYTES_MIN:
            return None
        try:
            return self._registers.build_header(record)
        except CorruptData:
            return None


def _wrap(effects: Sequence[Effect]) -> list[Effect]:
    return [
        Send(each.to, RegisterPass(REGISTER_PASS, each.message[:]))
        if isinstance(each, Send)
        else each
        for each in effects
    ]
