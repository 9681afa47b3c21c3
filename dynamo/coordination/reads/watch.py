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
from dataclasses import dataclass, field
from functools import partial
from itertools import repeat
from typing import Any, cast

from dynamo.component import Decision, Handler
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
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.exchanges import Ask, Exchanges, Interrupted, Pause, Reply, Steps, Task
from dynamo.messages.events import Broadcast, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.stream import (
    CHANGES_REQUEST,
    REPAIR_QUERY,
    WATCH_RESPONSE,
    ChangesRequest,
    ChangesResponse,
    RepairAnswer,
    RepairQuery,
    Watch,
    WatchResponse,
)
from dynamo.messages.strong import BallotFields
from dynamo.model import workers
from dynamo.model.cursor_progress import (
    CursorProblem,
    Handover,
    MemberChanges,
    TableOwnership,
    advance_cursor,
    find_least_majority,
)
from dynamo.model.cursors import (
    NUMBER_MAX,
    UNPLACED,
    Cursor,
    Standbys,
    add_former_logs,
    decode_cursor,
    encode_cursor,
    find_position,
    node_of,
    retire_positions,
)
from dynamo.model.restores import Restores
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import LOG_START
from dynamo.protocol import V_EXPOSED_CURSORS
from dynamo.ring.history import RingHistory
from dynamo.ring.joint import is_bulk_change
from dynamo.ring.quorums import count_needed
from dynamo.ring.ring import Region, Ring

LINGER_MS = 10.0
"""Wait for other members after the first reports a change. Raising it: later, larger pages;
lowering it: more keys are reported twice."""
ANSWER_MS = 100
"""Timeout for a member that was asked to respond immediately, beyond the round trip."""
HANDOVER_POLL_MS = 250
"""The longest poll while several nodes join or leave, or the cursor is exposed, so that an idle
stream's cursor advances too."""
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


@dataclass(slots=True)
class _Page:
    request: Watch
    cursor: Cursor
    region: Region | None
    members: tuple[NodeId, ...]
    answers: dict[NodeId, ChangesResponse] = field(default_factory=dict)
    began_in_handover: bool = False
    is_repaired: bool = False
    standbys: Standbys = field(default_factory=dict)
    """Positions in other regions, valid once this page has drained the members."""
    settled: AbstractSet[NodeId] = frozenset()
    """The members that were owed no hint after those positions were sampled."""


class WatchCoordinator(Exchanges):
    """Coordinates pages of change streams."""

    def __init__(
        self,
        state: CoordinatorState,
        restores: Restores,
        sampler: LogEndSampler,
        joined: Callable[[NodeId], int],
        *,
        is_handing_over: Callable[[], bool],
        history: RingHistory,
        copy_epoch: int,
        has_former_regions: bool,
    ) -> None:
        """`joined` returns the epoch in which a member joined, or 0 for a founder. `copy_epoch` is
        the one in which the change under way began to copy."""
        super().__init__()
        self._joined, self._sampler = joined, sampler
        self._is_handing_over, self._has_former_regions = is_handing_over, has_former_regions
        self._history, self._copy_epoch = history, copy_epoch
        target = state.rings.target
        self._bulk_target = target if is_bulk_change(state.ring, target) else None
        self._state, self._restores = state, restores
        self._open: dict[int, tuple[Source, Task]] = {}
        self._ownership: dict[tuple[TableId, bool], TableOwnership] = {}
        """Cached replica layout of each watched table, in the ring and in the target."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            Watch: self.begin,
            ChangesResponse: self.intercept(self._sampler.record),
            RepairAnswer: self.on_response,
        }

    def begin(self, source: Source, request: Watch, now: Instant) -> list[Decision]:
        """Start collecting the changes after the request's cursor."""
        if isinstance(page := self._open_page(request), Failure):
            return [Send(source, failed(request.id, page))]
        id = self._state.shared_ids.next()
        task = self._serve(id, source, page)
        self._open[id] = source, task
        return self.start(task, now.monotonic_ms)

    def client_disconnected(self, client: int) -> None:
        for task in [task for source, task in self._open.values() if source == client]:
            self.interrupt(task, self.now_ms)  # its response is dropped

    def _open_page(self, request: Watch) -> _Page | Failure:
        try:
            cursor = retire_positions(decode_cursor(request.cursor), self._joined)
        except InvalidRequest as error:
            return Failure(Code.INVALID_REQUEST, str(error))
        failure = self._check_cursor(cursor, request.table) or self._check_request(request)
        if failure is not None:
            return failure
        state, former = self._state, self._history.former or ()
        if (region := find_stream_region(state, state.tables[request.table])) is None:
            return _Page(request, add_former_logs(cursor, former), None, state.rings.members)
        if isinstance(entered := enter_region(cursor, region.name), Failure):
            return entered
        members = state.rings.members_in([region.slot])
        return _Page(request, add_former_logs(entered, former), region, members)

    def _serve(self, id: int, source: Source, page: _Page) -> Task:
        state = self._state
        responsive = {node for node in state.peers.up if node not in state.peers.silent}
        asked = {node for node in page.members if node in responsive or node == state.me}
        if page.region is not None:
            self._choose_standbys(page, asked)
        page.began_in_handover = self._bulk_target is not None and self._is_handing_over()
        try:
            if page.cursor.exposure and asked.issuperset(page.members):
                page.is_repaired = yield from self._ask_if_repaired(page)
            yield from self._poll_members(id, page, asked)
            result = self._build_response(page)
        except Interrupted:
            result = RING_CHANGED
        del self._open[id]
        yield Send(
            source, failed(page.request.id, result) if isinstance(result, Failure) else result
        )

    def _ask_if_repaired(self, page: _Page) -> Steps[bool]:
        """Return whether every member has repaired what the exposed cursor has skipped."""
        if self._state.protocol < V_EXPOSED_CURSORS:
            return False
        query = RepairQuery(REPAIR_QUERY, self._state.shared_ids.next(), page.cursor.exposure)
        ask = Ask([Broadcast(page.members, query)], self._compute_answer_ms(page, {*page.members}))
        yield ask
        return not ask.has_failed() and all(
            cast(RepairAnswer, each.message).is_repaired for each in ask.replies
        )

    def _poll_members(self, id: int, page: _Page, asked: AbstractSet[NodeId]) -> Steps[None]:
        """Fill `page.answers`. A member without one keeps its position in the cursor."""
        answer_ms = self._compute_answer_ms(page, asked)
        wait_ms = self._compute_wait_ms(page, answer_ms)
        until_ms = self.now_ms + wait_ms
        poll = Ask(_build_requests(id, page, asked, wait_ms), wait_ms + answer_ms, _has_changes)
        yield poll
        if has_changes := any(map(_has_changes, poll.replies)):
            yield poll.extend(LINGER_MS)
        replies = list(poll.replies)
        if has_changes and (rest := set(poll.list_silent())):
            # The same id ends the members' polls, and an answer that is on its way still counts.
            last = Ask(_build_requests(id, page, rest, 0), self._compute_answer_ms(page, rest))
            yield last
            replies += last.replies
        page.answers = {
            each.node: cast(ChangesResponse, each.message) for each in replies if not each.cause
        }
        is_resumable = page.answers and all(each.reaches for each in page.answers.values())
        if is_resumable and not has_changes and self.now_ms < until_ms:
            # Members at their long-poll limit answer at once. Hold the page until its deadline, or
            # the client would poll in a busy loop.
            yield Pause(until_ms + answer_ms - self.now_ms)

    def _choose_standbys(self, page: _Page, asked: AbstractSet[NodeId]) -> None:
        state, table = self._state, self._state.tables[page.request.table]
        settled_ms = NUMBER_MAX  # a new cursor need not deliver earlier writes
        if page.cursor.numbers:
            page.settled, settled_ms = find_settled(state, asked)
        page.standbys = {
            name: {state.rewinds.name_actor(actor, table.id): at for actor, at in ends.items()}
            for name, ends in self._sampler.find_arrived(table, settled_ms).items()
        }

    def _compute_wait_ms(self, page: _Page, answer_ms: int) -> int:
        """Return how long the members may wait for a change."""
        state, cursor = self._state, page.cursor
        # A consumer that abandons its polls early must still get a cursor for each ring.
        if not cursor.numbers or cursor.epoch != state.ring.epoch:
            return 0
        wait_ms = max(0, state.timeout_ms(page.request.deadline_ms) - 2 * answer_ms)
        if self._bulk_target is None and not cursor.exposure:
            return wait_ms
        is_due = page.began_in_handover and cursor.whole < state.ring.epoch
        return min(wait_ms, int(LINGER_MS) if is_due else HANDOVER_POLL_MS)

    def _compute_answer_ms(self, page: _Page, asked: AbstractSet[NodeId]) -> int:
        state = self._state
        if not state.crosses_regions(page.request.table):
            return ANSWER_MS
        return ANSWER_MS + int(state.peers.round_trips.to_farthest_ms(asked))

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

    def _build_response(self, page: _Page) -> WatchResponse | Failure:
        state, request = self._state, page.request
        if not page.answers:
            return Failure(Code.NOT_SERVING, CursorProblem.UNREACHED.value)
        newcomers = self._list_newcomers(page)
        if starts := {each.actor: LOG_START for n, each in page.answers.items() if n in newcomers}:
            numbers = {**page.cursor.numbers, **starts}
            standbys = carry_standbys(page.cursor, state.ring.epoch, {})
            grown = page.cursor._replace(numbers=numbers, epoch=state.ring.epoch, standbys=standbys)
            return WatchResponse(WATCH_RESPONSE, request.id, (), encode_cursor(grown), 1)
        changes = {node: MemberChanges(*answer[3:7]) for node, answer in page.answers.items()}
        owning, handover = self._discount_eviction(self._find_ownership(request.table), page), None
        whole = page.cursor.whole  # A change that was handed over in that epoch does not count.
        first_epoch = whole + 1 if whole == owning.previous_since else whole
        owning = owning._replace(joined=self._select_joined(page, max(1, first_epoch)))
        if self._bulk_target is not None:
            target = self._find_ownership(request.table, self._bulk_target)
            handover = Handover(target, page.began_in_handover, self._copy_epoch)
        cursor = advance_cursor(
            page.cursor, changes, page.members, owning, handover, is_repaired=page.is_repaired
        )
        if page.cursor.epoch > state.ring.epoch:
            is_known = any(each.actor in page.cursor.numbers for each in changes.values())
            is_void = cursor is CursorProblem.TOO_OLD and not is_known
            return _BEFORE_RESTORE if is_void else _build_behind(page.cursor)
        if isinstance(cursor, CursorProblem):
            if newcomers and all(each.reaches for each in changes.values()):
                cursor = CursorProblem.UNREACHED
            too_old = cursor is CursorProblem.TOO_OLD
            code = Code.CURSOR_TOO_OLD if too_old else Code.NOT_SERVING
            return Failure(code, cursor.value)
        if state.protocol < V_EXPOSED_CURSORS and not page.cursor.exposure:
            cursor = cursor._replace(exposure=0)
        if page.region is not None:
            is_new = not page.cursor.numbers
            drained = {
                n for n, each in changes.items() if is_new or (each.reaches and not each.left)
            }
            is_whole = is_new or includes_every_write(
                state.tables[request.table], page.members, drained & page.settled
            )
            has_quorum = owning.fewest(drained) >= owning.quorum
            newer = page.standbys if is_whole and has_quorum and not cursor.exposure else {}
            standbys = carry_standbys(page.cursor, cursor.epoch, newer)
            cursor = cursor._replace(region=page.region.name, standbys=standbys)
        reported, unplaced = self._sort_answers(page, cursor)
        cursor = cursor._replace(numbers={**cursor.numbers, **dict.fromkeys(unplaced, UNPLACED)})
        found = _merge_changes(reported)
        marks = tuple(found.values()) if state.tables[request.table].is_strong else ()
        left = max(len(unplaced), *(answer.left for answer in page.answers.values()))
        return WatchResponse(
            WATCH_RESPONSE, request.id, tuple(found), encode_cursor(cursor), left, marks
        )

    def _sort_answers(
        self, page: _Page, after: Cursor
    ) -> tuple[list[ChangesResponse], list[Actor]]:
        """Return the answers whose keys the consumer must read, and the actors to mark UNPLACED.

        A member that rejoins reports its newest strong items, and reading them settles the writes
        under way. If the page's cursor does not name the member, those reads would also return
        versions from before the cursor, so it rejoins one page later. A member that joined the
        cluster after the cursor has no such versions, and rejoins at once.
        """
        named = set(map(node_of, page.cursor.numbers))
        reported: list[ChangesResponse] = []
        unplaced: list[Actor] = []
        for node, answer in page.answers.items():
            if answer.reaches:
                reported.append(answer)
            elif named and answer.keys and answer.actor in after.numbers:
                if node in named or self._joined(node) > page.cursor.whole:
                    reported.append(answer)
                else:
                    unplaced.append(answer.actor)
        return reported, unplaced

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
                joining={*state.rings.members} - {*state.ring.names},
            )
        return self._ownership[key]

    def _list_newcomers(self, page: _Page) -> set[NodeId]:
        """Return the members that have joined since the cursor was drained, and that it lacks.

        All their writes are after the cursor, so it continues at the start of their logs. One that
        was joining at that time may have earlier writes, and is read so only if it is needed.
        """
        cursor, members = page.cursor, set(page.members)
        known = set(map(node_of, cursor.numbers))
        is_ahead = cursor.epoch > self._state.ring.epoch
        if not known or is_ahead or cursor.exposure or cursor.gone > len(cursor.gone_nodes):
            return set()
        lacking = {n for n in members - known if workers.node_of(n) not in cursor.gone_nodes}
        if not lacking:
            return set()
        owning = self._find_ownership(page.request.table)
        since = cursor.whole
        if since < owning.since:  # it may have been drained mid-change, while a joiner was silent
            since = min(since, owning.previous_since + 1)
        joined = self._select_joined(page, max(1, since))
        is_small = workers.count_nodes(members - joined) <= SMALL_CLUSTER_NODES
        if is_small or not owning.covered(known):
            return lacking & joined
        return lacking & self._select_joined(page, cursor.whole + 1)

    def _select_joined(self, page: _Page, first_epoch: int) -> set[NodeId]:
        return {node for node in page.members if self._joined(node) >= first_epoch}

    def _discount_eviction(self, owning: TableOwnership, page: _Page) -> TableOwnership:
        """Require more of the remaining owners instead of the evicted ones, if that suffices."""
        state, whole = self._state, page.cursor.whole
        if whole < state.survivors_since.get(page.request.table, NUMBER_MAX):
            return owning
        copies = find_least_majority(owning.resized, whole + 1, owning.n)
        needed = max(owning.needed, owning.n - copies + 1)
        return owning._replace(needed=needed, resized=())


def _build_requests(id: int, page: _Page, nodes: AbstractSet[NodeId], wait_ms: int) -> list[Send]:
    build = partial(ChangesRequest, CHANGES_REQUEST, id, page.request.table)
    return [Send(node, build(*find_position(page.cursor, node), wait_ms)) for node in sorted(nodes)]


def _has_changes(reply: Reply) -> bool:
    changes = reply.message
    if not isinstance(changes, ChangesResponse):
        return False
    return changes.reaches and bool(changes.keys or changes.left)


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
