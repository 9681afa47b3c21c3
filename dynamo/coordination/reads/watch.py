"""Coordination of change streams: one page of changed keys, collected from all members.

With regions, the members of a local table are those of the region that serves it.

    Watch -> long-poll every member from its position in the cursor
      -> shortly after the first reports changes, ask the rest to respond immediately
      -> WatchResponse with the distinct keys and the next cursor (dynamo.model.cursors)

Any node can coordinate, and no state is kept between pages. A page has keys, not values. The
consumer reads those with blocking repair, so successive values never go back
(design/requests.md#blocking-read-repair, design/strong-tables.md#change-streams).
"""

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from itertools import repeat
from typing import Any

from dynamo.component import Component, Decision, Handler
from dynamo.config import TableConfig
from dynamo.coordination.admission import overloaded
from dynamo.coordination.failures import ARRIVED_LATE, RING_CHANGED
from dynamo.coordination.reads.region_cursors import (
    LogEndSampler,
    carry_standbys,
    enter_region,
    find_settled,
    find_stream_region,
    includes_every_write,
)
from dynamo.coordination.request_ids import STREAMS, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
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
    NUMBER_MAX,
    Cursor,
    CursorProblem,
    Handover,
    MemberChanges,
    Standbys,
    TableOwnership,
    advance_cursor,
    decode_cursor,
    encode_cursor,
    find_least_majority,
    find_position,
    has_same_owners,
    node_of,
    retire_positions,
)
from dynamo.model.restores import Restores
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.model.workers import count_nodes
from dynamo.ports import LOG_START
from dynamo.ring.history import RingHistory
from dynamo.ring.joint import is_bulk_change
from dynamo.ring.quorums import count_needed
from dynamo.ring.ring import Region, Ring
from dynamo.util.timers import TimerWheel

LINGER_MS = 10.0
"""Wait for other members after the first reports a change. Raising it: later, larger pages;
lowering it: more keys are reported twice."""
ANSWER_MS = 100
"""Timeout for a member that was asked to respond immediately, beyond the round trip."""
HANDOVER_POLL_MS = 250
"""The longest poll while several nodes join or leave, so that an idle stream is handed over too."""
UNMARKED = (0, 0, "")
"""Placeholder ballot for items of tables that are not strong."""
WATCHES_MAX = 1024
"""Open watches per node. Each holds a long poll on every member."""
SMALL_CLUSTER_NODES = 2
"""So few nodes cannot report the writes of those that join them."""
_BEFORE_RESTORE = Failure(
    Code.CURSOR_TOO_OLD,
    "the cursor is too old: the cluster was lost or restored since; take a new cursor and rescan",
)


class _PendingWatch:
    def __init__(self, source: Source, request: Watch, cursor: Cursor) -> None:
        self.source, self.request, self.cursor = source, request, cursor
        self.answers: dict[NodeId, ChangesResponse] = {}
        self.pending: set[NodeId] = set()
        self.due_ms = 0.0
        self.until_ms = 0.0
        """When the members' long polls end."""
        self.lingers = False
        """A member reported changes; the rest will be asked to respond after LINGER_MS."""
        self.asked_all = False
        self.began_in_handover = False
        self.region: Region | None = None
        self.standbys: Standbys = {}
        """Positions in other regions, valid once this page has drained the members."""
        self.settled: AbstractSet[NodeId] = frozenset()
        """The members that were owed no hint after those positions were sampled."""


class WatchCoordinator(Component):
    """Coordinates pages of change streams."""

    tag = STREAMS

    def __init__(
        self,
        state: CoordinatorState,
        restores: Restores,
        joined: Callable[[NodeId], int],
        *,
        is_handing_over: Callable[[], bool],
        history: RingHistory,
        copy_epoch: int,
        has_former_regions: bool,
    ) -> None:
        """`joined` returns the epoch in which a member joined, or 0 for a founder. `copy_epoch` is
        the one in which the change under way began to copy."""
        self._joined = joined
        self._is_handing_over, self._has_former_regions = is_handing_over, has_former_regions
        self._history, self._copy_epoch = history, copy_epoch
        target = state.rings.target
        self._bulk_target = target if is_bulk_change(state.ring, target) else None
        self._state, self._restores = state, restores
        self._ids = RequestIds(STREAMS, state.identity.first_request())
        self._open: dict[int, _PendingWatch] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)
        self._ownership: dict[tuple[TableId, bool], TableOwnership] = {}
        """Cached replica layout of each watched table, in the ring and in the target."""
        self._sampler = LogEndSampler(state)

    def handlers(self) -> dict[type[Any], Handler]:
        return {Watch: self.begin, ChangesResponse: self._receive_changes}

    def begin(self, source: Source, request: Watch, now: Instant) -> list[Decision]:
        """Start collecting the changes after the request's cursor."""
        failure = self._check_request(request)
        try:
            cursor = retire_positions(decode_cursor(request.cursor), self._joined)
        except InvalidRequest as error:
            failure = Failure(Code.INVALID_REQUEST, str(error))
        else:
            failure = self._check_cursor(cursor, request.table) or failure
        if failure is not None:
            return [Send(source, failed(request.id, failure))]
        now_ms, state, table = now.monotonic_ms, self._state, self._state.tables[request.table]
        if (region := find_stream_region(state, table)) is not None:
            if isinstance(entered := enter_region(cursor, region.name), Failure):
                return [Send(source, failed(request.id, entered))]
            cursor = entered
        id = self._ids.next()
        watch = self._open[id] = _PendingWatch(source, request, cursor)
        watch.region = region
        responsive = [node for node in state.peers.up if node not in state.peers.silent]
        watch.pending = {
            node for node in self._list_members(watch) if node in responsive or node == state.me
        }
        if region is not None:
            settled_ms = NUMBER_MAX  # a new cursor need not deliver earlier writes
            if cursor.numbers:
                watch.settled, settled_ms = find_settled(state, watch.pending)
            watch.standbys = {
                name: {state.rewinds.name_actor(actor, table.id): at for actor, at in ends.items()}
                for name, ends in self._sampler.find_arrived(table, settled_ms).items()
            }
        # A consumer that abandons its polls early must still get a cursor for each ring.
        waits = cursor.numbers and cursor.epoch == state.ring.epoch
        answer_ms = self._compute_answer_ms(watch)
        wait_ms = max(0, state.timeout_ms(request.deadline_ms) - 2 * answer_ms) if waits else 0
        if self._bulk_target is not None:
            watch.began_in_handover = self._is_handing_over()
            is_due = watch.began_in_handover and cursor.whole < state.ring.epoch
            wait_ms = min(wait_ms, int(LINGER_MS) if is_due else HANDOVER_POLL_MS)
        watch.until_ms = now_ms + wait_ms
        self._set_timer(id, watch, watch.until_ms + answer_ms)
        return self._ask(id, watch, wait_ms) if watch.pending else self._finish(id, watch)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        """Stop waiting for a member; its position in the cursor stays unchanged."""
        decisions: list[Decision] = []
        for id, watch in list(self._open.items()):
            if node in watch.pending:
                watch.pending.remove(node)
                decisions += self._finish_if_complete(id, watch, now_ms)
        return decisions

    def client_disconnected(self, client: int) -> None:
        for id in [id for id, watch in self._open.items() if watch.source == client]:
            del self._open[id]

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        return [each for id in list(self._open) for each in self._fail(id, RING_CHANGED)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """End the members' long polls, or respond without the members that timed out."""
        decisions: list[Decision] = []
        if self._sampler.is_due(now_ms):
            decisions += self._sampler.sample(self._ids.next(), now_ms)
        for id in self._timers.due(now_ms):
            watch = self._open.get(id)
            if watch is None or now_ms < watch.due_ms:
                continue
            if watch.lingers and not watch.asked_all:
                watch.asked_all = True
                self._set_timer(id, watch, now_ms + self._compute_answer_ms(watch))
                decisions += self._ask(id, watch, 0)
            else:
                decisions += self._finish(id, watch)
        return decisions

    def deadline(self) -> float | None:
        deadlines = self._timers.deadline(), self._sampler.deadline()
        return min((each for each in deadlines if each is not None), default=None)

    def tables_changed(self) -> None:
        self._sampler.tables_changed()

    def validate(self) -> None:
        for watch in self._open.values():
            assert watch.pending or watch.answers, "a page has no pending replica"

    def _list_members(self, watch: _PendingWatch) -> tuple[NodeId, ...]:
        rings = self._state.rings
        return rings.members if watch.region is None else rings.members_in([watch.region.slot])

    def _compute_answer_ms(self, watch: _PendingWatch) -> int:
        state = self._state
        if not state.crosses_regions(watch.request.table):
            return ANSWER_MS
        return ANSWER_MS + int(state.peers.round_trips.to_farthest_ms(watch.pending))

    def _check_request(self, request: Watch) -> Failure | None:
        if request.deadline_ms < 0:
            return ARRIVED_LATE
        if len(self._open) >= WATCHES_MAX:
            return overloaded(f"{WATCHES_MAX} watches are open at this node")
        table = self._state.tables.get(request.table)
        return self._state.check_table(
            request.table, 0, strong=table is not None and table.is_strong
        )

    def _check_cursor(self, cursor: Cursor, table: TableId) -> Failure | None:
        """A cursor from a later epoch that does not name this node may be a lost cluster's, which
        the members' responses will show."""
        state, restores = self._state, self._restores
        if cursor.numbers and restores.has_created(table) and cursor.epoch < restores.epoch:
            return _BEFORE_RESTORE
        actor = state.rewinds.name_actor(state.stream_actor, table)
        if cursor.epoch > state.ring.epoch and actor in cursor.numbers:
            return _build_behind(cursor)
        return None

    def _ask(self, id: int, watch: _PendingWatch, wait_ms: int) -> list[Decision]:
        table = watch.request.table
        return [
            Send(
                node,
                ChangesRequest(
                    CHANGES_REQUEST, id, table, *find_position(watch.cursor, node), wait_ms
                ),
            )
            for node in sorted(watch.pending)
        ]

    def _receive_changes(
        self, source: NodeId, changes: ChangesResponse, now: Instant
    ) -> list[Decision]:
        watch = self._open.get(changes.id)
        if watch is None:
            self._sampler.record(source, changes, now.wall_ms)
            return []
        if source not in watch.pending:
            return []
        watch.pending.remove(source)
        watch.answers[source] = changes
        if (changes.keys or changes.left) and not watch.lingers:
            watch.lingers = True
            self._set_timer(changes.id, watch, now.monotonic_ms + LINGER_MS)
        return self._finish_if_complete(changes.id, watch, now.monotonic_ms)

    def _set_timer(self, id: int, watch: _PendingWatch, due_ms: float) -> None:
        watch.due_ms = due_ms
        self._timers.add(due_ms, id)

    def _finish_if_complete(self, id: int, watch: _PendingWatch, now_ms: float) -> list[Decision]:
        """Respond once no member is pending.

        Members at their long-poll limit return empty responses immediately. Such a page is held
        until its deadline, or the client would poll in a busy loop.
        """
        if watch.pending:
            return []
        cursor_valid = watch.answers and all(changes.reaches for changes in watch.answers.values())
        is_early = now_ms < watch.until_ms and not watch.lingers
        return [] if cursor_valid and is_early else self._finish(id, watch)

    def _finish(self, id: int, watch: _PendingWatch) -> list[Decision]:
        state, request = self._state, watch.request
        if not watch.answers:
            return self._fail(id, Failure(Code.NOT_SERVING, CursorProblem.UNREACHED.value))
        newcomers = self._list_newcomers(watch)
        if starts := {each.actor: LOG_START for n, each in watch.answers.items() if n in newcomers}:
            del self._open[id]
            numbers = {**watch.cursor.numbers, **starts}
            grown = encode_cursor(watch.cursor._replace(numbers=numbers, epoch=state.ring.epoch))
            return [Send(watch.source, WatchResponse(WATCH_RESPONSE, request.id, (), grown, 1))]
        changes = {node: MemberChanges(*answer[3:7]) for node, answer in watch.answers.items()}
        owning, handover = self._discount_eviction(self._find_ownership(request.table), watch), None
        if self._bulk_target is not None:
            target = self._find_ownership(request.table, self._bulk_target)
            handover = Handover(target, watch.began_in_handover, self._copy_epoch)
        cursor = advance_cursor(watch.cursor, changes, self._list_members(watch), owning, handover)
        if watch.cursor.epoch > state.ring.epoch:
            is_known = any(each.actor in watch.cursor.numbers for each in changes.values())
            is_void = cursor is CursorProblem.TOO_OLD and not is_known
            return self._fail(id, _BEFORE_RESTORE if is_void else _build_behind(watch.cursor))
        if isinstance(cursor, CursorProblem):
            cursor = CursorProblem.UNREACHED if newcomers else cursor
            too_old = cursor is CursorProblem.TOO_OLD
            code = Code.CURSOR_TOO_OLD if too_old else Code.NOT_SERVING
            return self._fail(id, Failure(code, cursor.value))
        del self._open[id]
        if watch.region is not None:
            is_new = not watch.cursor.numbers
            drained = {
                n for n, each in changes.items() if is_new or (each.reaches and not each.left)
            }
            is_whole = is_new or includes_every_write(
                state.tables[request.table], self._list_members(watch), drained & watch.settled
            )
            newer = watch.standbys if is_whole and owning.fewest(drained) >= owning.quorum else {}
            standbys = carry_standbys(watch.cursor, cursor.epoch, newer)
            cursor = cursor._replace(region=watch.region.name, standbys=standbys)
        found = _merge_changes(watch.answers.values())
        marks = tuple(found.values()) if state.tables[request.table].is_strong else ()
        left = max(answer.left for answer in watch.answers.values())
        response = WatchResponse(
            WATCH_RESPONSE, request.id, tuple(found), encode_cursor(cursor), left, marks
        )
        return [Send(watch.source, response)]

    def _find_ownership(self, id: TableId, target: Ring | None = None) -> TableOwnership:
        state, key = self._state, (id, target is not None)
        if key not in self._ownership:
            table = state.tables[id]
            owning = _build_ownership(target or state.ring, table, state.evicted)
            # The members of a region leave together, but own nothing by then.
            if not (self._has_former_regions and table.is_global):
                owning = owning._replace(bulk_epoch=self._history.bulk_epoch)
            since, previous_since, endangered, *_ = self._history
            self._ownership[key] = owning._replace(
                resized=state.resized.get(id, ()),
                since=since,
                safe_since=since if id in endangered else previous_since,
                previous_since=previous_since,
                removed=self._history.removed,
            )
        return self._ownership[key]

    def _list_newcomers(self, watch: _PendingWatch) -> set[NodeId]:
        """Return the members that have joined since the cursor was drained, if it needs them.

        All their writes are after the cursor, so it continues at the start of their logs.
        """
        cursor, members = watch.cursor, set(self._list_members(watch))
        known = set(map(node_of, cursor.numbers))
        owning = self._find_ownership(watch.request.table)
        if has_same_owners(cursor.whole, owning.safe_since, owning.resized):
            known &= members
        if not known or not known < members or cursor.gone or cursor.epoch > self._state.ring.epoch:
            return set()
        joined = {node for node in members if self._joined(node) >= max(1, cursor.whole)}
        resumes = all(each.reaches for node, each in watch.answers.items() if node in known)
        is_small = count_nodes(members - joined) <= SMALL_CLUSTER_NODES
        is_needed = is_small or not owning.covered(known)
        return joined - known if resumes and is_needed and watch.region is None else set()

    def _discount_eviction(self, owning: TableOwnership, watch: _PendingWatch) -> TableOwnership:
        """Require more of the remaining owners instead of the evicted ones, if that suffices."""
        state, whole = self._state, watch.cursor.whole
        if whole < state.survivors_since.get(watch.request.table, NUMBER_MAX):
            return owning
        copies = find_least_majority(owning.resized, whole + 1, owning.n)
        needed = max(owning.needed, owning.n - copies + 1)
        return owning._replace(needed=needed, resized=())

    def _fail(self, id: int, failure: Failure) -> list[Decision]:
        watch = self._open.pop(id)
        return [Send(watch.source, failed(watch.request.id, failure))]


def _build_behind(cursor: Cursor) -> Failure:
    message = f"this node has not reached the cursor's epoch {cursor.epoch}; retry"
    return Failure(Code.WRONG_RING, message)


def _merge_changes(answers: Iterable[ChangesResponse]) -> dict[ItemKey, BallotFields]:
    """Return the changed keys in order, each with its highest ballot."""
    marks: dict[ItemKey, BallotFields] = {}
    for answer in answers:
        for key, mark in zip(answer.keys, answer.marks or repeat(UNMARKED), strict=False):
            marks[key] = max(mark, marks.get(key, mark))
    return dict(sorted(marks.items()))


def _build_ownership(
    ring: Ring, table: TableConfig, evicted: AbstractSet[NodeId]
) -> TableOwnership:
    """Summarize a table's replica sets; many partitions share the same one."""
    lists = [
        ring.preference_list(PartitionId(each), table.serving) for each in range(ring.partitions)
    ]
    groups = set(map(frozenset, lists))

    def fewest(nodes: AbstractSet[NodeId]) -> int:
        return min(len(nodes & owners) for owners in groups)

    n = len(lists[0])
    quorum = count_needed(table, table.r_overlapping)
    if not table.is_strong:
        return TableOwnership(ring.epoch, n, quorum, fewest)
    return TableOwnership(ring.epoch, n, quorum, fewest, quorum, evicted=evicted)
