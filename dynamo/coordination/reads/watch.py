"""Coordination of who follows the changes of a table: one page of them from all members.

    Watch ─▶ every member: what is behind its number in the cursor?    each waits until it has some
               │ the first has some ─▶ a moment later: the others, now?
               ▼
          all keys, each once ─▶ WatchResponse with the next cursor (dynamo.model.cursors)

Any node does it, and keeps nothing between two pages. It tells which items were written, not what
is in them: whoever asked reads them with blocking repair, which never shows less than such a read
before (decisions 024, 031).
"""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from itertools import repeat
from typing import Any

from dynamo.component import Component, Handler
from dynamo.config import TableConfig
from dynamo.coordination.admission import RETRY_AFTER_MS
from dynamo.coordination.decisions import STREAMS, TIMER_GRAIN_MS, Decision, RequestIds
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.stream import (
    CHANGES_REQUEST,
    WATCH_RESPONSE,
    ChangesRequest,
    ChangesResponse,
    Watch,
    WatchResponse,
)
from dynamo.messages.strong import BallotFields
from dynamo.model.cursors import (
    Cursor,
    MemberChanges,
    Missing,
    Owning,
    advanced,
    decode_cursor,
    encode_cursor,
    number_in,
)
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ring.ring import Ring
from dynamo.util.timers import TimerWheel

LINGER_MS = 10.0
"""After the first member has told something, the others are given so long to have it too. Raising
it: later news, and more of it at once; lowering it: more items are told twice."""
ANSWER_MS = 100
"""A member that says nothing for so long when it is asked for an answer now has none."""
UNMARKED = (0, 0, "")
"""The mark of an item that is not strong."""
WATCHES_MAX = 1024
"""Pages that wait for changes at one node. Each costs a question at every member."""


class _Watch:
    """One page in the making."""

    __slots__ = (
        "answers",
        "asked_all",
        "cursor",
        "due_ms",
        "lingers",
        "pending",
        "request",
        "source",
        "until_ms",
    )

    def __init__(self, source: Source, request: Watch, cursor: Cursor) -> None:
        self.source, self.request, self.cursor = source, request, cursor
        self.answers: dict[NodeId, ChangesResponse] = {}
        self.pending: set[NodeId] = set()
        self.due_ms = self.until_ms = 0.0
        """When it goes on by itself, and how long members may wait."""
        self.lingers = False
        """Something was told; the others are soon asked for an answer at once."""
        self.asked_all = False


class WatchCoordinator(Component):
    """All pages of changes that this node puts together."""

    tag = STREAMS
    serves = frozenset((Watch,))

    def __init__(self, scope: CoordinatorState) -> None:
        self._scope = scope
        self._ids = RequestIds(STREAMS, scope.identity.first_request())
        self._open: dict[int, _Watch] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)
        self._owning: dict[TableId, Owning] = {}
        """Of the tables that were asked for."""

    def handlers(self) -> dict[type[Any], Handler]:
        """What clients ask, and members answer."""
        return {Watch: self.begin, ChangesResponse: self._told}

    def begin(self, source: Source, request: Watch, now: Instant) -> list[Decision]:
        """A client asks for what has changed."""
        failure = self._refusal(request)
        try:
            cursor = decode_cursor(request.cursor)
        except InvalidRequest as error:
            failure = Failure(Code.INVALID_REQUEST, str(error))
        else:
            if cursor.epoch > self._scope.ring.epoch:
                failure = Failure(Code.WRONG_RING, "this node does not know the cursor's ring yet")
        if failure is not None:
            return [Send(source, failed(request.id, failure))]
        id, now_ms, scope = self._ids.next(), now.monotonic_ms, self._scope
        watch = self._open[id] = _Watch(source, request, cursor)
        awake = [node for node in scope.peers.up if node not in scope.peers.silent]
        watch.pending = {node for node in scope.rings.members if node in awake or node == scope.me}
        wait_ms = (
            max(0, scope.timeout_ms(request.deadline_ms) - 2 * ANSWER_MS) if cursor.numbers else 0
        )
        watch.until_ms = now_ms + wait_ms
        self._wake(id, watch, watch.until_ms + ANSWER_MS)
        return self._ask(id, watch, wait_ms) if watch.pending else self._finish(id, watch)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        """The link to a member is gone: its number stays as it is."""
        made: list[Decision] = []
        for id, watch in list(self._open.items()):
            if node in watch.pending:
                watch.pending.remove(node)
                made += self._finish_if_told(id, watch, now_ms)
        return made

    def gone(self, client: int) -> None:
        """A client's connection is closed."""
        for id in [id for id, watch in self._open.items() if watch.source == client]:
            del self._open[id]

    def give_up(self, now_ms: float) -> list[Decision]:
        """Another ring is in force: who asked asks again, by that one."""
        changed = Failure(Code.WRONG_RING, "the ring has changed")
        return [made for id in list(self._open) for made in self._fail(id, changed)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Ask for answers at once, or do without them."""
        made: list[Decision] = []
        for id in self._timers.due(now_ms):
            watch = self._open.get(id)
            if watch is None or now_ms < watch.due_ms:
                continue
            if watch.lingers and not watch.asked_all:
                watch.asked_all = True
                self._wake(id, watch, now_ms + ANSWER_MS)
                made += self._ask(id, watch, 0)
            else:
                made += self._finish(id, watch)
        return made

    def deadline(self) -> float | None:
        """When `advance` has something to do."""
        return self._timers.deadline()

    def validate(self) -> None:
        """Assert that no page waits without reason."""
        for watch in self._open.values():
            assert watch.pending or watch.answers, "a page waits for nobody"

    def _refusal(self, request: Watch) -> Failure | None:
        """Why it cannot be begun here."""
        if request.deadline_ms < 0:
            return Failure(Code.DEADLINE_EXCEEDED, "its time was over when it arrived")
        if len(self._open) >= WATCHES_MAX:
            full = Failure(Code.OVERLOADED, f"{WATCHES_MAX} wait for changes at this node")
            return full._replace(retry_after_ms=RETRY_AFTER_MS)
        table = self._scope.tables.get(request.table)
        return self._scope.no_quorum(request.table, 0, strong=table is not None and table.is_strong)

    def _ask(self, id: int, watch: _Watch, wait_ms: int) -> list[Decision]:
        table = watch.request.table
        return [
            Send(
                node,
                ChangesRequest(CHANGES_REQUEST, id, table, *number_in(watch.cursor, node), wait_ms),
            )
            for node in sorted(watch.pending)
        ]

    def _told(self, source: NodeId, told: ChangesResponse, now: Instant) -> list[Decision]:
        """A member's changes."""
        watch = self._open.get(told.id)
        if watch is None or source not in watch.pending:
            return []
        watch.pending.remove(source)
        watch.answers[source] = told
        if (told.keys or told.left) and not watch.lingers:
            watch.lingers = True
            self._wake(told.id, watch, now.monotonic_ms + LINGER_MS)
        return self._finish_if_told(told.id, watch, now.monotonic_ms)

    def _wake(self, id: int, watch: _Watch, due_ms: float) -> None:
        watch.due_ms = due_ms
        self._timers.add(due_ms, id)

    def _finish_if_told(self, id: int, watch: _Watch, now_ms: float) -> list[Decision]:
        """Once nobody is waited for. Where all members have too many questions that wait, none of
        them has told anything: who heard so at once would ask again at once."""
        if watch.pending:
            return []
        goes_on = watch.answers and all(told.reaches for told in watch.answers.values())
        is_early = now_ms < watch.until_ms and not watch.lingers
        return [] if goes_on and is_early else self._finish(id, watch)

    def _finish(self, id: int, watch: _Watch) -> list[Decision]:
        """Who can has answered: tell the client."""
        scope, request = self._scope, watch.request
        if not watch.answers:
            return self._fail(id, Failure(Code.NOT_SERVING, Missing.UNREACHED.value))
        told = {node: MemberChanges(*answer[3:7]) for node, answer in watch.answers.items()}
        if (owning := self._owning.get(request.table)) is None:
            owning = _owning(scope.ring, scope.tables[request.table])
            self._owning[request.table] = owning
        next_ = advanced(watch.cursor, told, scope.rings.members, owning)
        if isinstance(next_, Missing):
            too_old = next_ is Missing.TOO_OLD
            code = Code.CURSOR_TOO_OLD if too_old else Code.NOT_SERVING
            return self._fail(id, Failure(code, next_.value))
        del self._open[id]
        found = _marked(watch.answers.values())
        marks = tuple(found.values()) if scope.tables[request.table].is_strong else ()
        left = max(answer.left for answer in watch.answers.values())
        done = WatchResponse(
            WATCH_RESPONSE, request.id, tuple(found), encode_cursor(next_), left, marks
        )
        return [Send(watch.source, done)]

    def _fail(self, id: int, failure: Failure) -> list[Decision]:
        watch = self._open.pop(id)
        return [Send(watch.source, failed(watch.request.id, failure))]


def _marked(answers: Iterable[ChangesResponse]) -> dict[ItemKey, BallotFields]:
    """All items in the order of their keys, and of strong ones the highest mark."""
    marks: dict[ItemKey, BallotFields] = {}
    for answer in answers:
        for key, mark in zip(answer.keys, answer.marks or repeat(UNMARKED), strict=False):
            marks[key] = max(mark, marks.get(key, mark))
    return dict(sorted(marks.items()))


def _owning(ring: Ring, table: TableConfig) -> Owning:
    """By this ring, in which many partitions have the same owners."""
    lists = [ring.preference_list(PartitionId(each), table.n) for each in range(ring.partitions)]
    groups = set(map(frozenset, lists))

    def fewest(nodes: AbstractSet[NodeId]) -> int:
        return min(len(nodes & owners) for owners in groups)

    n = len(lists[0])
    quorum = table.r_whole + table.extra
    return Owning(ring.epoch, n, quorum, fewest, quorum if table.is_strong else 1)
