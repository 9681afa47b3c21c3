"""A member's answer about its changes: which items of a table it made durable behind a position.

    ChangesRequest ─▶ anything there? ─▶ ChangesResponse
                      └─ no: it waits here, looked at each LOOK_MS, for as long as it said

Nothing is known of who follows but the question that waits.
"""

from collections.abc import Callable, Collection
from typing import Any

from dynamo.component import Component, Handler
from dynamo.messages.events import Send, Source
from dynamo.messages.stream import CHANGES_RESPONSE, ChangesRequest, ChangesResponse
from dynamo.messages.strong import BallotFields
from dynamo.metrics import Metrics
from dynamo.model.keys import is_register_key, item_of_register, table_of_key
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, TableId
from dynamo.ports import RecordStore

CHANGES_AT_ONCE = 256
"""Raising it: fewer questions of who is behind; lowering it: shorter pauses of event loops, and
fewer items told again if a reader fails in the middle."""
PAGES_AT_ONCE = 16
"""So many times as many writes are looked at for one answer; most may be of other tables."""
LOOK_MS = 10.0
"""How late a change is noticed while somebody waits for it. Raising it: later news; lowering it:
more wake-ups of a node that has nothing else to do."""
WAITING_MAX = 1024
"""Questions that wait; beyond, they are answered at once with nothing."""
OF_ANOTHER_LIFE = -1
"""A position of which only the end can be told."""


class _Waiting:
    """A question without an answer yet."""

    __slots__ = ("asked", "until_ms", "upto")

    def __init__(self, asked: ChangesRequest, upto: int, until_ms: float) -> None:
        self.asked, self.until_ms = asked, until_ms
        self.upto = upto
        """Up to there is nothing to tell."""


class ChangeReader(Component):
    """Reads the order in which this node's store became durable."""

    def __init__(
        self,
        store: RecordStore,
        actor: Actor,
        metrics: Metrics,
        strong: Collection[TableId],
        accepted: Callable[[ItemKey], BallotFields],
    ) -> None:
        """`strong`: the strong tables; `accepted`: under which ballot this node has accepted an
        item of theirs last."""
        self._store, self._actor, self._metrics = store, actor, metrics
        self._strong, self._accepted = strong, accepted
        self._waiting: dict[tuple[Source, int], _Waiting] = {}
        self._look_ms = 0.0

    def handlers(self) -> dict[type[Any], Handler]:
        """What coordinators ask."""
        return {ChangesRequest: self.ask}

    def ask(self, source: Source, asked: ChangesRequest, now: Instant) -> list[Any]:
        """Answer now, or when there is something to tell."""
        waited = self._waiting.pop((source, asked.id), None)
        position = asked.position if asked.actor == self._actor else OF_ANOTHER_LIFE
        answer = self._answer(asked, waited.upto if waited else position)
        self._metrics.changes_left.observe(answer.left)
        if _is_news(answer) or asked.wait_ms <= 0 or len(self._waiting) >= WAITING_MAX:
            return [Send(source, answer)]
        if not self._waiting:
            self._look_ms = now.monotonic_ms + LOOK_MS
        until_ms = now.monotonic_ms + asked.wait_ms
        self._waiting[source, asked.id] = _Waiting(asked, answer.upto, until_ms)
        return []

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """Look again for all who wait: most of them at one place, behind all that was written."""
        self._look_ms = now_ms + LOOK_MS
        made: list[Any] = []
        answers: dict[tuple[TableId, int], ChangesResponse] = {}
        for (source, id), waiting in list(self._waiting.items()):
            place = waiting.asked.table, waiting.upto
            if (answer := answers.get(place)) is None:
                answer = answers[place] = self._answer(waiting.asked, waiting.upto)
            if _is_news(answer) or now_ms >= waiting.until_ms:
                del self._waiting[source, id]
                made.append(Send(source, answer._replace(id=id)))
            else:
                waiting.upto = answer.upto
        return made

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Any]:
        """A coordinator is gone, and its questions with it."""
        for asker in [asker for asker in self._waiting if asker[0] == node]:
            del self._waiting[asker]
        return []

    def deadline(self) -> float | None:
        """When to look again."""
        return self._look_ms if self._waiting else None

    def status(self, now_ms: float) -> dict[str, Any]:
        """How many questions wait for changes."""
        return {"changes_awaited": len(self._waiting)}

    def _answer(self, asked: ChangesRequest, position: int) -> ChangesResponse:
        table = asked.table
        found: dict[ItemKey, None] = {}
        for _ in range(PAGES_AT_ONCE):
            changed = self._store.changed(position, CHANGES_AT_ONCE)
            position = changed.upto
            # Hints for others have keys of no table.
            keys = (item_of_register(k) if is_register_key(k) else k for k in changed.keys)
            found |= {key: None for key in keys if table_of_key(key) == table}
            if not changed.left or len(found) >= CHANGES_AT_ONCE:
                break
        marks = tuple(map(self._accepted, found)) if table in self._strong else ()
        told = (self._actor, position, changed.left, changed.reaches, marks)
        return ChangesResponse(CHANGES_RESPONSE, asked.id, tuple(found), *told)


def _is_news(answer: ChangesResponse) -> bool:
    """Whether it is worth an answer at once."""
    return bool(answer.keys) or answer.left > 0 or not answer.reaches
