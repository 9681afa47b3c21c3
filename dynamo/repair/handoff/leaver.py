"""Lets a leaving node go although the owner of some of its hints is down.

The leaver copies those hints to members that stay. Any of them may have the write already, so it
takes W different nodes to keep the write's W copies. The leave waits while fewer are reachable.
The copies may exceed `hints_bytes_max`, because a long outage fills the hints of every member.

Invariant: the leaver keeps its own hint until the owner has it. Tombstone GC, outcome lookups and
snapshots ask the members of one epoch one by one, and would miss a hint that moved between two
answers. They find the leaver's in the joint epoch, and the copies in the final one.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from dynamo.component import Decision, PacedComponent
from dynamo.exchanges import Ask, Exchanges, Pause, Steps, Task
from dynamo.messages.events import Send
from dynamo.messages.kv import HINT_HANDOVER, HintPut
from dynamo.model.types import ItemKey, NodeId
from dynamo.model.workers import one_per_node
from dynamo.repair.handoff.delivery import ACK_TIMEOUT_MS, PAUSE_MS, WINDOW_BYTES_MAX, HintDelivery
from dynamo.repair.handoff.hints import Hint, HintStore
from dynamo.ring.joint import Rings


class LeaverHandover(Exchanges, PacedComponent):
    """Runs only on a leaving member."""

    pace = HintDelivery.pace

    def __init__(
        self,
        hints: HintStore,
        rings: Rings,
        tag: int,
        next_id: Callable[[], int],
        up: AbstractSet[NodeId],
    ) -> None:
        """`tag` is that of the ids from `next_id`. `up` is the live set of linked peers."""
        super().__init__()
        self.tag = tag
        self._hints = hints
        self._next_id = next_id
        self._up = up
        self._staying = frozenset(rings.members).difference(*rings.outsiders)
        """Hints for a joining node hold nothing up: no change ends while a new owner is down."""

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        if self.tasks:
            return super().advance(up, now_ms)
        return self.start(self._repeat_passes(), now_ms)

    def deadline(self) -> float | None:
        return super().deadline() or 0.0

    def _repeat_passes(self) -> Task:
        while True:
            for owner in self._hints.list_owed():
                if self._is_absent(owner) and not self._hints.needs_readdressing():
                    yield from self._hand_over(owner)
            yield Pause(PAUSE_MS)

    def _is_absent(self, owner: NodeId) -> bool:
        return owner in self._staying and owner not in self._up

    def _hand_over(self, owner: NodeId) -> Steps[None]:
        self._hints.begin_handover(owner)
        after = ItemKey(b"")
        failed: set[NodeId] = set()
        while self._is_absent(owner):
            page = self._read_page(owner, after)
            if not page:
                self._hints.finish_handover(owner)
                return
            requests = self._build_requests(page, failed)
            if requests is None:
                failed.clear()
                yield Pause(PAUSE_MS)
                continue
            ask = Ask(requests, ACK_TIMEOUT_MS)
            yield ask
            if ask.has_failed():
                failed.update(ask.list_silent())
                failed.update(reply.node for reply in ask.replies if reply.cause)
            else:
                after = page[-1].key
            yield Pause(0)

    def _read_page(self, owner: NodeId, after: ItemKey) -> list[Hint]:
        page: list[Hint] = []
        size = 0
        for hint in self._hints.page(owner, after):
            if size >= WINDOW_BYTES_MAX:
                break
            page.append(hint)
            size += len(hint.record)
        return page

    def _build_requests(self, page: list[Hint], failed: set[NodeId]) -> list[Send] | None:
        """Return None if too few members are left to take one of the hints."""
        requests = []
        for hint in page:
            candidates, needed = self._hints.list_successors(hint)
            linked = one_per_node(node for node in candidates if node in self._up)
            chosen = [node for node in linked if node not in failed][:needed]
            if len(chosen) < needed:
                return None
            for node in chosen:
                id = self._next_id()
                put = HintPut(HINT_HANDOVER, id, hint.key, hint.record, b"", hint.owner)
                requests.append(Send(node, put))
        return requests
