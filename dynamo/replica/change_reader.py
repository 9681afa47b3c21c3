"""Serves change streams: the keys of a table that became durable here after a log position.

Requests are long polls. The replica keeps no other state about consumers.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from dynamo.component import Component, Handler
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.stream import CHANGES_RESPONSE, LOG_END, ChangesRequest, ChangesResponse
from dynamo.messages.strong import BallotFields
from dynamo.metrics import Metrics
from dynamo.model.keys import is_register_key, item_of_register, table_of_key
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, TableId
from dynamo.ports import RecordStore
from dynamo.protocol import V_REJOIN_KEYS, ProtocolVersions

CHANGES_AT_ONCE = 256
"""Keys per response. Raising it lets consumers catch up in fewer requests; lowering it shortens
event loop pauses and repeats fewer keys after a consumer fails."""
PAGES_AT_ONCE = 16
"""Log pages scanned per response, since most writes may belong to other tables."""
POLL_MS = 10.0
"""Raising it delays notifications; lowering it reads the log more often."""
IDLE_POLL_MS = 320.0
"""The interval doubles up to this while nothing is written. A node that syncs at intervals makes
changes durable later than it reports them; raising it delays those."""
WAITING_MAX = 1024
"""Pending long polls. Further requests get an empty response at once."""
FOREIGN_POSITION = -1
"""Stands for a position of another incarnation, for which the store returns only its log end."""


class _LongPoll:
    __slots__ = ("request", "until_ms", "upto")

    def __init__(self, request: ChangesRequest, upto: int, until_ms: float) -> None:
        self.request, self.until_ms = request, until_ms
        self.upto = upto
        """The log has no matching change up to this position."""


class ChangeReader(Component):
    def __init__(
        self,
        store: RecordStore,
        name_actor: Callable[[TableId], Actor],
        metrics: Metrics,
        strong: Collection[TableId],
        accepted: Callable[[ItemKey], BallotFields],
        watched_ms: dict[int, float],
        versions: ProtocolVersions,
    ) -> None:
        """`accepted` returns the last accepted ballot of an item in one of the `strong` tables.
        `watched_ms` gets the time of each table's latest request."""
        self._watched_ms = watched_ms
        self._versions = versions
        self._store, self._name_actor, self._metrics = store, name_actor, metrics
        self._strong, self._accepted = strong, accepted
        self._waiting: dict[tuple[Source, int], _LongPoll] = {}
        self._polled_ms, self.interval_ms = 0.0, POLL_MS

    def handlers(self) -> dict[type[Any], Handler]:
        return {ChangesRequest: self._on_request}

    def _on_request(self, source: Source, request: ChangesRequest, now: Instant) -> list[Effect]:
        """Respond at once if there are changes; otherwise start a long poll."""
        previous = self._waiting.pop((source, request.id), None)
        is_own = request.actor == self._name_actor(request.table)
        position = request.position if is_own else FOREIGN_POSITION
        response = self._read_changes(request, previous.upto if previous else position)
        if request.table != LOG_END:
            self._metrics.change_stream_lag_writes.observe(response.left)
            self._watched_ms[request.table] = now.monotonic_ms
        if _should_respond(response) or request.wait_ms <= 0 or len(self._waiting) >= WAITING_MAX:
            return [Send(source, response)]
        if not self._waiting:
            self._polled_ms, self.interval_ms = now.monotonic_ms, POLL_MS
        until_ms = now.monotonic_ms + request.wait_ms
        self._waiting[source, request.id] = _LongPoll(request, response.upto, until_ms)
        return []

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Check all long polls. Those at the same position share one read."""
        self._polled_ms, self.interval_ms = now_ms, min(2 * self.interval_ms, IDLE_POLL_MS)
        effects: list[Effect] = []
        responses: dict[tuple[TableId, int], ChangesResponse] = {}
        for (source, id), poll in list(self._waiting.items()):
            cursor = poll.request.table, poll.upto
            if (response := responses.get(cursor)) is None:
                response = responses[cursor] = self._read_changes(poll.request, poll.upto)
            if _should_respond(response) or now_ms >= poll.until_ms:
                del self._waiting[source, id]
                effects.append(Send(source, response._replace(id=id)))
            else:
                poll.upto = response.upto
        return effects

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        for poll_id in [poll_id for poll_id in self._waiting if poll_id[0] == node]:
            del self._waiting[poll_id]
        return []

    def deadline(self) -> float | None:
        if not self._waiting:
            return None
        if self.interval_ms == POLL_MS:
            return self._polled_ms + POLL_MS
        first_end_ms = min([poll.until_ms for poll in self._waiting.values()])
        return min(self._polled_ms + self.interval_ms, max(first_end_ms, self._polled_ms + POLL_MS))

    def record_write(self) -> None:
        """Record that the log has grown. That matters only while `interval_ms` is above POLL_MS."""
        self.interval_ms = POLL_MS

    def status(self, now_ms: float) -> dict[str, Any]:
        return {"changes_awaited": len(self._waiting)}

    def _read_changes(self, request: ChangesRequest, position: int) -> ChangesResponse:
        table = request.table
        read = self._store.changed if table == LOG_END else partial(self._store.watch, table)
        found: dict[ItemKey, None] = {}
        for _ in range(PAGES_AT_ONCE):
            changed = read(position, CHANGES_AT_ONCE)
            position = changed.upto
            # Hint keys match no table.
            keys = (item_of_register(k) if is_register_key(k) else k for k in changed.keys)
            found |= {key: None for key in keys if table_of_key(key) == table}
            if not changed.left or len(found) >= CHANGES_AT_ONCE:
                break
        if not changed.reaches and self._versions.active < V_REJOIN_KEYS:
            found = {}  # an older coordinator would deliver them even to a new stream
        marks = tuple(map(self._accepted, found)) if table in self._strong else ()
        return ChangesResponse(
            CHANGES_RESPONSE,
            request.id,
            tuple(found),
            self._name_actor(table),
            position,
            changed.left,
            changed.reaches,
            marks,
        )


def _should_respond(response: ChangesResponse) -> bool:
    return bool(response.keys) or response.left > 0 or not response.reaches
