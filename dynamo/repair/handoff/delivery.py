"""Hinted handoff: delivers stored hints when their owner is reachable (paper, section 4.6).

    keep          stores a coordinator's hint (`hints`)
    advance       starts a delivery when the hint's owner is linked
    _fill_window  sends the owner its hints in key order, as ordinary replica writes
    acknowledged  deletes a hint when the owner has responded, and sends the next

Each owner has a send window, which grows while its acknowledgements are fast and halves when one is
slow (AIMD). A returning node is therefore not overloaded. The window also shrinks while background
work delays this node's own clients (`dynamo.pacing`). After a refusal or timeout, delivery pauses
and restarts from the first remaining hint.

Invariant: a hint is deleted only after the owner's durable acknowledgement. Delivery is a merge, so
repeating it after a crash is harmless.

A co-owner that was disconnected while the hint waited may have lost its disk, and been rebuilt
without the write. The hint then also goes to W-1 co-owners before it is deleted. If one of them
does not store it, this node keeps a hint for that one (design/repair.md#hinted-handoff).
"""

from collections.abc import Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import Any

from dynamo.component import Handler, PacedComponent
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import REPLICA_PUT, HintPut, ReplicaPut
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.pacing import BULK_DUTY, Pace
from dynamo.repair.handoff.hints import Hint, HintStore

WINDOW_MIN, WINDOW_MAX = 4, 64
"""Hints in flight per owner. Raising them speeds up handoff at the expense of the owner's clients;
lowering them leaves the owner stale longer."""
WINDOW_BYTES_MAX = 1 << 20
"""Bytes in flight per owner. One hint is always allowed."""
FAST_ACK_MS = 50.0
"""An acknowledgement within this time grows the window; a slower one halves it."""
ACK_TIMEOUT_MS = 5000.0
PAUSE_MS = 1000.0
"""Pause after a refusal or timeout. A full owner needs time for a checkpoint."""
NEXT_SCAN_MS = 200.0
"""Pause between scans of an owner's hints. The next one finds those stored behind the cursor."""

READDRESS_MS = 5.0
"""Pause between pages when readdressing hints after a ring change. Raising it delays delivery;
lowering it takes more time from clients."""


class _SentHint:
    __slots__ = ("hint", "next_nodes", "node", "sent_ms")

    def __init__(self, hint: Hint, node: NodeId, next_nodes: list[NodeId], sent_ms: float) -> None:
        """`node` is the hint's owner or a co-owner; `next_nodes` are the remaining co-owners."""
        self.hint, self.node, self.next_nodes, self.sent_ms = hint, node, next_nodes, sent_ms


class _Delivery:
    """The cursor and send window for one owner."""

    __slots__ = (
        "after",
        "began_ms",
        "bytes",
        "cut_ms",
        "failed",
        "in_flight",
        "page",
        "resume_ms",
        "window",
    )

    def __init__(self, resume_ms: float) -> None:
        self.resume_ms = self.began_ms = resume_ms
        self.window = float(WINDOW_MIN)
        self.cut_ms = resume_ms
        self.in_flight: dict[int, _SentHint] = {}
        self.bytes = 0
        self.failed: set[NodeId] = set()
        """The nodes that refused a hint or timed out. Such a co-owner is not tried again."""
        self.restart()

    def restart(self) -> None:
        """Rewind to the first hint."""
        self.after = ItemKey(b"")
        self.page: Iterator[Hint] = iter(())

    def reset(self) -> None:
        self.in_flight.clear()
        self.bytes = 0
        self.restart()

    def pop(self, id: int) -> _SentHint:
        sent = self.in_flight.pop(id)
        self.bytes -= len(sent.hint.record)
        return sent

    def may_send(self, share: float) -> bool:
        """Return whether the throttled window has room. It always allows one hint."""
        if len(self.in_flight) >= max(1, int(self.window * share)):
            return False
        return self.bytes < WINDOW_BYTES_MAX

    def adjust_window(self, sent_ms: float, now_ms: float) -> None:
        """Apply AIMD. Hints sent before the last decrease do not cause another."""
        if now_ms - sent_ms <= FAST_ACK_MS:
            self.window = min(WINDOW_MAX, self.window + 1 / self.window)
        elif sent_ms >= self.cut_ms:
            self.window = max(WINDOW_MIN, self.window / 2)
            self.cut_ms = now_ms


class HintDelivery(PacedComponent):
    """Runs one delivery per linked owner that has hints."""

    pace = Pace("handoff", share_min=0.125, duty=BULK_DUTY)

    def __init__(
        self,
        hints: HintStore,
        tag: int,
        next_id: Callable[[], int],
        up: AbstractSet[NodeId],
        absorb: Callable[[ItemKey, bytes], object],
    ) -> None:
        """`tag` is that of the ids from `next_id`. `up` is the live set of linked peers. `absorb`
        merges a hint for an item that this node now owns."""
        self.tag = tag
        self._hints, self._next_id, self._up = hints, next_id, up
        self._absorb = absorb
        self._readdress_ms: float | None = None
        self._deliveries: dict[NodeId, _Delivery] = {}
        self._oldest_ms: dict[NodeId, float] = {}
        """By owner, since when its oldest hint may have waited in this epoch."""
        self._linked: set[NodeId] = set()
        self._always_linked: dict[NodeId, set[NodeId]] = {}
        """By owner, the peers whose links have stayed open for as long as it has had hints."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {HintPut: self.keep}

    # The life of a hint

    def keep(self, source: Source, message: HintPut, now: Instant) -> list[Effect]:
        """Store a hint. If its owner is linked (so only slow or full), schedule delivery."""
        self._note_waiting(now.monotonic_ms)
        effects = self._hints.keep(source, message, now.monotonic_ms)
        self._schedule(message.owner, now.monotonic_ms)
        return effects

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Start a delivery for each linked owner that has hints, and continue the others."""
        self._readdress_ms = None
        self._note_waiting(now_ms)
        if self._hints.needs_readdressing():  # The ring has changed, and with it some owners.
            self._hints.readdress(self._absorb)
            self._readdress_ms = now_ms + READDRESS_MS
            return []
        self._linked = set(up)
        for owner in sorted(self._hints.kept()):
            if owner in up and owner not in self._deliveries:
                self._deliveries[owner] = _Delivery(now_ms)
        effects: list[Effect] = []
        for owner, delivery in list(self._deliveries.items()):
            late = _find_timed_out(delivery, now_ms)
            if late is not None:
                delivery.failed.add(late.node)
                self._pause(delivery, now_ms)
            effects += self._fill_window(owner, delivery, now_ms)
        return effects

    def _fill_window(self, owner: NodeId, delivery: _Delivery, now_ms: float) -> list[Effect]:
        """Send hints until the window is full or the scan ends."""
        effects: list[Effect] = []
        share = self.job.governor.find_share(self.pace)
        while now_ms >= delivery.resume_ms and delivery.may_send(share):
            hint = self._next_hint(owner, delivery)
            if hint is None:
                if not delivery.in_flight:
                    self._end_scan(owner, delivery, now_ms)
                break
            effects.append(self._send(_SentHint(hint, owner, [], now_ms), delivery))
        return effects

    def _next_hint(self, owner: NodeId, delivery: _Delivery) -> Hint | None:
        """Return the next hint that is not already in flight."""
        in_flight = {sent.hint.key for sent in delivery.in_flight.values()}
        while True:
            hint = next(delivery.page, None)
            if hint is None:
                page = self._hints.page(owner, delivery.after)
                if not page:
                    return None
                delivery.after, delivery.page = page[-1].key, iter(page)
            elif hint.key not in in_flight:
                return hint

    def _send(self, sent: _SentHint, delivery: _Delivery) -> Send:
        id = self._next_id()
        hint = sent.hint
        delivery.in_flight[id] = sent
        delivery.bytes += len(hint.record)
        return Send(sent.node, ReplicaPut(REPLICA_PUT, id, hint.key, hint.owner_record, b""))

    def _end_scan(self, owner: NodeId, delivery: _Delivery, now_ms: float) -> None:
        """End the delivery, or restart it if hints were stored or changed behind its cursor."""
        if owner in self._hints.kept() and not self._hints.page(owner, ItemKey(b"")):
            self._hints.drop_corrupt(owner)
        if owner in self._hints.kept():
            delivery.restart()
            self._oldest_ms[owner] = delivery.began_ms
            delivery.resume_ms = delivery.began_ms = now_ms + NEXT_SCAN_MS
        else:
            self._note_waiting(now_ms)
            del self._deliveries[owner]

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> list[Effect]:
        """Delete a hint once its owner, and any co-owners that need it, have it on disk."""
        delivery = self._find_delivery(node, id)
        if delivery is None:
            return []
        sent = delivery.pop(id)
        delivery.adjust_window(sent.sent_ms, now_ms)
        hint = sent.hint
        is_owner = node == hint.owner
        co_owners = self._choose_co_owners(hint, delivery) if is_owner else sent.next_nodes
        copy = self._copy_to_co_owners(hint, co_owners, delivery, now_ms)
        if copy is not None:
            return [copy]  # Its acknowledgement calls this method again.
        self._hints.delivered(hint)
        return self._fill_window(hint.owner, delivery, now_ms)

    def _choose_co_owners(self, hint: Hint, delivery: _Delivery) -> list[NodeId]:
        """Return W-1 co-owners, usable ones first; none if no co-owner can have lost its disk."""
        co_owners, needed = self._hints.list_co_owners(hint)
        if self._always_linked.get(hint.owner, set()).issuperset(co_owners):
            return []
        usable = {self._hints.me, *self._up} - delivery.failed
        return sorted(co_owners, key=lambda node: node not in usable)[:needed]

    def _copy_to_co_owners(
        self, hint: Hint, co_owners: list[NodeId], delivery: _Delivery, now_ms: float
    ) -> Send | None:
        """Give the hint to the co-owners in turn. Return the first copy that must be sent."""
        for at, node in enumerate(co_owners):
            if node == self._hints.me:
                self._absorb(hint.key, hint.owner_record)
            elif node in self._up and node not in delivery.failed:
                return self._send(_SentHint(hint, node, co_owners[at + 1 :], now_ms), delivery)
            else:  # It becomes a hint for that co-owner.
                self._hints.take(hint._replace(owner=node), b"", None, bounded=False)
                self._schedule(node, now_ms)
        return None

    # Failures

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Effect]:
        """Shrink the window and restart after a pause."""
        if (delivery := self._find_delivery(node, id)) is not None:
            delivery.pop(id)
            delivery.failed.add(node)
            delivery.window = float(WINDOW_MIN)
            delivery.resume_ms = now_ms + PAUSE_MS
            delivery.restart()
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._deliveries.pop(node, None)
        for linked in (self._linked, *self._always_linked.values()):
            linked.discard(node)
        for delivery in self._deliveries.values():
            if any(sent.node == node for sent in delivery.in_flight.values()):
                self._pause(delivery, now_ms)
        return []

    def _pause(self, delivery: _Delivery, now_ms: float) -> None:
        delivery.reset()
        delivery.window = float(WINDOW_MIN)
        delivery.resume_ms = now_ms + PAUSE_MS

    # Bookkeeping

    def deadline(self) -> float | None:
        due = [_due_ms(delivery) for delivery in self._deliveries.values()]
        if self._readdress_ms is not None:
            due.append(self._readdress_ms)
        return min(due, default=None)

    def in_flight(self) -> int:
        """Hints sent and not yet acknowledged."""
        return sum(len(delivery.in_flight) for delivery in self._deliveries.values())

    def status(self, now_ms: float) -> dict[str, Any]:
        kept = self._hints.kept()
        oldest_ms = min([now_ms, *(self._oldest_ms.get(owner, now_ms) for owner in kept)])
        return {
            "hint_lag_ms": int(now_ms - oldest_ms),
            "hints": {owner: kept[owner].hints for owner in sorted(kept)},
            "hints_bytes": self._hints.bytes_held(),
            "hints_under_way": self.in_flight(),
        }

    def validate(self) -> None:
        for delivery in self._deliveries.values():
            assert WINDOW_MIN <= delivery.window <= WINDOW_MAX, "a window out of its bounds"
            assert len(delivery.in_flight) <= WINDOW_MAX, "too many hints in flight"
            in_flight = _bytes(sent.hint for sent in delivery.in_flight.values())
            assert delivery.bytes == in_flight, "wrong count of bytes in flight"

    def _note_waiting(self, now_ms: float) -> None:
        """Keep `_oldest_ms` and `_always_linked` for exactly the owners that have hints."""
        owners = self._hints.kept().keys()
        if owners != self._oldest_ms.keys():
            self._oldest_ms = {owner: self._oldest_ms.get(owner, now_ms) for owner in owners}
            known = self._always_linked
            self._always_linked = {owner: known.get(owner, {*self._linked}) for owner in owners}

    def _schedule(self, owner: NodeId, now_ms: float) -> None:
        """Begin a delivery soon if the owner of a hint that was just stored is linked."""
        self._note_waiting(now_ms)
        if owner in self._up and owner in self._hints.kept() and owner not in self._deliveries:
            self._deliveries[owner] = _Delivery(now_ms + NEXT_SCAN_MS)

    def _find_delivery(self, node: NodeId, id: int) -> _Delivery | None:
        """Return the delivery that awaits this response."""
        for delivery in self._deliveries.values():
            if id in delivery.in_flight and delivery.in_flight[id].node == node:
                return delivery
        return None


def _find_timed_out(delivery: _Delivery, now_ms: float) -> _SentHint | None:
    oldest = next(iter(delivery.in_flight.values()), None)
    return oldest if oldest is not None and now_ms - oldest.sent_ms >= ACK_TIMEOUT_MS else None


def _due_ms(delivery: _Delivery) -> float:
    """Return the end of the pause, or the timeout of the oldest hint in flight."""
    oldest = next(iter(delivery.in_flight.values()), None)
    return delivery.resume_ms if oldest is None else oldest.sent_ms + ACK_TIMEOUT_MS


def _bytes(hints: Iterable[Hint]) -> int:
    return sum(len(hint.record) for hint in hints)
