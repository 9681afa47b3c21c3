"""Hinted handoff: delivers stored hints when their owner is reachable (paper, section 4.6).

    keep          stores a coordinator's hint (`hints`)
    advance       starts a delivery when the hint's owner is linked
    _fill_window  sends the owner its hints in key order, in batches (`receiver`)
    _confirm      deletes the hints that the owner has stored

Each owner has a send window, which grows while its acknowledgements are fast and halves when one is
slow (AIMD). A returning node is therefore not overloaded. The window also shrinks while background
work delays this node's own clients (`dynamo.pacing`), and the owner asks for pauses for the sake of
its clients. After a refusal or timeout, delivery pauses and restarts from the first remaining hint.

An owner may have got the writes by other means. While it reports that, it is offered digests, and
is sent only the records that it lacks. A node of the last release gets single replica writes.

Invariant: a hint is deleted only after the owner's durable acknowledgement. Delivery is a merge, so
repeating it after a crash is harmless.

A co-owner that was disconnected while the hint waited may have lost its disk, and been rebuilt
without the write. The hint then also goes to W-1 co-owners before it is deleted. If one of them
does not store it, this node keeps a hint for that one (design/repair.md#hinted-handoff).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Any, NamedTuple

from dynamo.component import Handler, PacedComponent
from dynamo.due.index import PREFIX_BYTES
from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.hints import HINT_BATCH, HINT_BATCH_STORED, HintBatch, HintBatchStored
from dynamo.messages.kv import REPLICA_PUT, HintPut, ReplicaPut
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.pacing import BULK_DUTY, Pace
from dynamo.protocol import V_HINT_BATCHES
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.handoff.hints import Hint, HintStore

WINDOW_MIN, WINDOW_MAX = 4, 256
"""Hints in flight per owner. Raising them speeds up handoff at the expense of the owner's clients;
lowering them leaves the owner stale longer."""
WINDOW_BYTES_MAX = 1 << 20
"""Bytes in flight per owner. One hint is always allowed."""
BUSY_WINDOW = 64
"""The largest window of an owner that has clients, whose requests wait while it merges a batch."""
OFFER_SHARE = 1 / 8
"""If the owner already had more than this share of a batch, the next batch has only digests.
Raising it sends more records twice; lowering it takes more round trips."""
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


class _Copy(NamedTuple):
    """A hint on its way to its owner or to a co-owner."""

    hint: Hint
    next_nodes: tuple[NodeId, ...] = ()
    """The co-owners that get it afterwards. They are chosen when the owner has stored it."""


class _Request(NamedTuple):
    node: NodeId
    copies: list[_Copy]
    sent_ms: float


class _Delivery:
    """The cursor and send window for one owner."""

    __slots__ = (
        "after",
        "began_ms",
        "bytes",
        "cut_ms",
        "failed",
        "in_flight",
        "is_idle",
        "keys",
        "offers",
        "page",
        "resume_ms",
        "window",
    )

    def __init__(self, resume_ms: float) -> None:
        self.resume_ms = self.began_ms = resume_ms
        self.window = float(WINDOW_MIN)
        self.cut_ms = resume_ms
        self.in_flight: dict[int, _Request] = {}
        self.keys: set[ItemKey] = set()
        """The keys of the hints in flight."""
        self.bytes = 0
        self.is_idle = False
        """Whether the owner has reported that it has no clients."""
        self.offers = False
        """Whether the owner is offered digests first."""
        self.failed: set[NodeId] = set()
        """The nodes that refused a hint or timed out. Such a co-owner is not tried again."""
        self.restart()

    def restart(self) -> None:
        """Rewind to the first hint."""
        self.after = ItemKey(b"")
        self.page: Iterator[Hint] = iter(())

    def reset(self) -> None:
        self.in_flight.clear()
        self.keys.clear()
        self.bytes = 0
        self.restart()

    def add(self, hint: Hint) -> None:
        self.keys.add(hint.key)
        self.bytes += len(hint.record)

    def remove(self, hint: Hint) -> None:
        self.keys.remove(hint.key)
        self.bytes -= len(hint.record)

    def count_room(self, share: float) -> int:
        """Return how many more hints the throttled window takes. It always allows one."""
        return max(1, int(self.window * share)) - len(self.keys)

    def adjust_window(self, request: _Request, now_ms: float) -> None:
        """Apply AIMD, or double the window for an idle owner.

        Hints sent before the last decrease do not cause another.
        """
        sent_ms = request.sent_ms
        if now_ms - sent_ms <= FAST_ACK_MS:
            growth = len(request.copies) / (1 if self.is_idle else self.window)
            self.window += growth
        elif sent_ms >= self.cut_ms:
            self.window = max(WINDOW_MIN, self.window / 2)
            self.cut_ms = now_ms
        self.window = min(self.window, WINDOW_MAX if self.is_idle else BUSY_WINDOW)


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
        versions: Mapping[NodeId, int],
    ) -> None:
        """`tag` is that of the ids from `next_id`. `up` is the live set of linked peers, and
        `versions` has their protocols. `absorb` merges a hint for an item that this node owns."""
        self.tag = tag
        self._hints, self._next_id, self._up = hints, next_id, up
        self._absorb = absorb
        self._versions = versions
        self._readdress_ms: float | None = None
        self._deliveries: dict[NodeId, _Delivery] = {}
        self._oldest_ms: dict[NodeId, float] = {}
        """By owner, since when its oldest hint may have waited in this epoch."""
        self._linked: set[NodeId] = set()
        self._always_linked: dict[NodeId, set[NodeId]] = {}
        """By owner, the peers whose links have stayed open for as long as it has had hints."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {HintPut: self.keep, HintBatchStored: self._on_stored}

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
        room = delivery.count_room(self.job.governor.find_share(self.pace))
        copies: list[_Copy] = []
        while now_ms >= delivery.resume_ms and len(copies) < room:
            if delivery.bytes >= WINDOW_BYTES_MAX:
                break
            hint = self._next_hint(owner, delivery)
            if hint is None:
                if not delivery.keys:
                    self._end_scan(owner, delivery, now_ms)
                break
            delivery.add(hint)
            copies.append(_Copy(hint))
        return self._send(owner, copies, delivery, now_ms, is_offer=delivery.offers)

    def _next_hint(self, owner: NodeId, delivery: _Delivery) -> Hint | None:
        """Return the next hint that is not already in flight."""
        while True:
            hint = next(delivery.page, None)
            if hint is None:
                page = self._hints.page(owner, delivery.after)
                if not page:
                    return None
                delivery.after, delivery.page = page[-1].key, iter(page)
            elif hint.key not in delivery.keys:
                return hint

    def _send(
        self,
        node: NodeId,
        copies: list[_Copy],
        delivery: _Delivery,
        now_ms: float,
        *,
        is_offer: bool,
    ) -> list[Effect]:
        takes_batches = self._versions.get(node, 0) >= V_HINT_BATCHES
        size = ITEMS_AT_ONCE_MAX if takes_batches else 1
        effects: list[Effect] = []
        for first in range(0, len(copies), size):
            id = self._next_id()
            batch = copies[first : first + size]
            delivery.in_flight[id] = _Request(node, batch, now_ms)
            items = [(hint.key, hint.owner_record) for hint, _ in batch]
            if not takes_batches:
                effects.append(Send(node, ReplicaPut(REPLICA_PUT, id, *items[0], b"")))
                continue
            if is_offer:
                items = [(key, record[:DIGEST_BYTES]) for key, record in items]
            effects.append(Send(node, HintBatch(HINT_BATCH, id, tuple(items), is_offer)))
        return effects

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
        return self._on_response(node, HintBatchStored(HINT_BATCH_STORED, id), now_ms)

    def _on_stored(self, node: NodeId, response: HintBatchStored, now: Instant) -> list[Effect]:
        return self._on_response(node, response, now.monotonic_ms)

    def _on_response(self, node: NodeId, response: HintBatchStored, now_ms: float) -> list[Effect]:
        """Confirm what a node has stored, and send it what it lacks and the next hints."""
        delivery = self._find_delivery(node, response.id)
        if delivery is None:
            return []
        request = delivery.in_flight.pop(response.id)
        owner = request.copies[0].hint.owner
        if node == owner:
            delivery.is_idle = response.is_idle
            delivery.offers = response.known > OFFER_SHARE * len(request.copies)
        delivery.adjust_window(request, now_ms)
        if response.pause_ms:
            pause_ms = min(response.pause_ms, PAUSE_MS)
            delivery.resume_ms = max(delivery.resume_ms, now_ms + pause_ms)
        stored: list[_Copy] = []
        lacking: list[_Copy] = []
        for index, copy in enumerate(request.copies):
            if index in response.refused:
                delivery.remove(copy.hint)
            else:
                (lacking if index in response.lacking else stored).append(copy)
        if response.refused:
            self._back_off(node, delivery, now_ms)
        effects = self._send(node, lacking, delivery, now_ms, is_offer=False)
        effects += self._confirm(node, stored, delivery, now_ms)
        return effects + self._fill_window(owner, delivery, now_ms)

    def _confirm(
        self, node: NodeId, stored: list[_Copy], delivery: _Delivery, now_ms: float
    ) -> list[Effect]:
        """Delete each hint once its owner, and any co-owners that need it, have it on disk."""
        chosen: dict[bytes, tuple[NodeId, ...]] = {}  # by partition and table
        onward: dict[NodeId, list[_Copy]] = {}
        for hint, co_owners in stored:
            if node == hint.owner:
                prefix = hint.key[:PREFIX_BYTES]
                if prefix not in chosen:
                    chosen[prefix] = self._choose_co_owners(hint, delivery)
                co_owners = chosen[prefix]
            if co_owners and (left := self._copy_locally(hint, co_owners, delivery, now_ms)):
                onward.setdefault(left[0], []).append(_Copy(hint, left[1:]))
            else:
                delivery.remove(hint)
                self._hints.delivered(hint)
        effects: list[Effect] = []
        for co_owner, copies in onward.items():  # Its response calls this method again.
            effects += self._send(co_owner, copies, delivery, now_ms, is_offer=True)
        return effects

    def _choose_co_owners(self, hint: Hint, delivery: _Delivery) -> tuple[NodeId, ...]:
        """Return W-1 co-owners, usable ones first; none if no co-owner can have lost its disk."""
        co_owners, needed = self._hints.list_co_owners(hint)
        if self._always_linked.get(hint.owner, set()).issuperset(co_owners):
            return ()
        usable = {self._hints.me, *self._up} - delivery.failed
        return tuple(sorted(co_owners, key=lambda node: node not in usable)[:needed])

    def _copy_locally(
        self, hint: Hint, co_owners: tuple[NodeId, ...], delivery: _Delivery, now_ms: float
    ) -> tuple[NodeId, ...]:
        """Store the co-owners' copies in turn, until one must be sent. Return those left."""
        for at, node in enumerate(co_owners):
            if node == self._hints.me:
                self._absorb(hint.key, hint.owner_record)
            elif node in self._up and node not in delivery.failed:
                return co_owners[at:]
            else:  # It becomes a hint for that co-owner.
                self._hints.take(hint._replace(owner=node), b"", None, bounded=False)
                self._schedule(node, now_ms)
        return ()

    # Failures

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Effect]:
        if (delivery := self._find_delivery(node, id)) is not None:
            for hint, _ in delivery.in_flight.pop(id).copies:
                delivery.remove(hint)
            self._back_off(node, delivery, now_ms)
        return []

    def _back_off(self, node: NodeId, delivery: _Delivery, now_ms: float) -> None:
        """Shrink the window and restart after a pause."""
        delivery.failed.add(node)
        delivery.window = float(WINDOW_MIN)
        delivery.resume_ms = now_ms + PAUSE_MS
        delivery.restart()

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
        return sum(len(delivery.keys) for delivery in self._deliveries.values())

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
            hints = [hint for sent in delivery.in_flight.values() for hint, _ in sent.copies]
            assert len(hints) <= WINDOW_MAX, "too many hints in flight"
            assert sorted(delivery.keys) == sorted(hint.key for hint in hints), "wrong keys"
            assert delivery.bytes == _bytes(hints), "wrong count of bytes in flight"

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


def _find_timed_out(delivery: _Delivery, now_ms: float) -> _Request | None:
    oldest = next(iter(delivery.in_flight.values()), None)
    return oldest if oldest is not None and now_ms - oldest.sent_ms >= ACK_TIMEOUT_MS else None


def _due_ms(delivery: _Delivery) -> float:
    """Return the end of the pause, or the timeout of the oldest hint in flight."""
    oldest = next(iter(delivery.in_flight.values()), None)
    return delivery.resume_ms if oldest is None else oldest.sent_ms + ACK_TIMEOUT_MS


def _bytes(hints: Iterable[Hint]) -> int:
    return sum(len(hint.record) for hint in hints)
