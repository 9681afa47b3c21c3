"""Coordinates gets (Dynamo paper, sections 4.5 and 5).

The coordinator reads its own copy, and asks as many of the fastest other owners as it needs for R
answers. It merges their records, returns all siblings with their context, and repairs the item if
the records differed. A replica that is rebuilding does not count, and one that fails is replaced.

`begin`, `answered` and `_respond` are that algorithm. The rare cases are named steps:

    too few owners answer               sloppy_read: fallback nodes answer in their place
    an owner is slow or catching up     further_reads: ask another one
    the caller wants blocking repair    `_write_back`

Blocking repair keeps a later read from returning an older value (Attiya, Bar-Noy and Dolev,
"Sharing memory robustly", 1995; design/requests.md#blocking-read-repair). The get reads durable
records from max(R, W) owners, and responds only once W owners hold their merge.
"""

from dynamo.component import Component, Decision, NeedsRepair
from dynamo.coordination.failures import (
    UNEXPECTED_SAME,
    UNREACHABLE,
    quorum_error_code,
    read_failure,
)
from dynamo.coordination.peers import SUSPECT_AFTER_MS
from dynamo.coordination.reads.further_reads import await_current, hedge, prefer_current
from dynamo.coordination.reads.pending_get import PendingGet
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.reads.shared_records import SHARED_BYTES_MIN, SharedRecords
from dynamo.coordination.reads.sloppy_read import ReadVerdict, SloppyRead
from dynamo.coordination.request_ids import DURABLE_GETS, GETS, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes.non_owner import HintStore
from dynamo.errors import Code, CorruptData
from dynamo.messages.events import Broadcast, Send, Source
from dynamo.messages.factories import replica_put
from dynamo.messages.kv import (
    EVERY_OWNER,
    GET_RESPONSE,
    PARTIAL_GET_RESPONSE,
    Get,
    GetResponse,
    failed,
)
from dynamo.model.load import READ
from dynamo.model.types import Instant, NodeId, Stamp
from dynamo.ports import CORRUPT
from dynamo.records.codec import encode_context, encode_record, live_payloads
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.hidden_values import build_shown_context
from dynamo.records.record import Record
from dynamo.ring.quorums import OwnerQuorum
from dynamo.util.timers import TimerWheel


class GetCoordinator(Component):
    """Coordinates single gets. Also receives the responses tagged DURABLE_GETS."""

    tag = GETS

    def __init__(self, state: CoordinatorState, hints: HintStore) -> None:
        self._state = state
        self._hints = hints
        self._ids = RequestIds(GETS, state.identity.first_request())
        self._durable_ids = RequestIds(DURABLE_GETS, state.identity.first_request())
        self._open: dict[int, PendingGet] = {}
        self._shared = SharedRecords()
        self._deadlines: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS, state.alarm)
        self._hedges: TimerWheel[int] = TimerWheel(1.0, state.alarm)

    def begin(self, source: Source, request: Get, now: Instant, ready: bool) -> list[Decision]:
        """Start a client's read. `ready`: whether the local copy counts for reads."""
        state = self._state
        now_ms = now.monotonic_ms
        r = 0 if state.region is not None and request.r == EVERY_OWNER else request.r
        failure = state.refusal(request.table, request.key, request.sort_key, r)
        if failure := failure or state.admission.enter(source):
            state.metrics.get_failed.observe(0.0)
            state.count_refusal(failure)
            return [Send(source, failed(request.id, failure))]
        state.peers.earn_hedge()
        get = self._prepare(source, request, now, ready)
        get.id = id = (self._durable_ids if request.blocking_repair else self._ids).next()
        self._open[id] = get
        decisions = prefer_current(state, get, now_ms) if get.partial_r else []
        decisions += self._proceed(get, now_ms)
        if id in self._open:
            self._deadlines.add(now_ms + state.timeout_ms(request.deadline_ms), id)
            self._hedges.add(now_ms + state.peers.hedge_delay_ms(), id)
        return decisions

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        if (get := self._open.get(id)) is None:
            return []
        self._state.peers.answered(node, now_ms - get.sent_ms.get(node, get.started_ms))
        get.read.answer(node, record)
        if get.read.reached:
            return self._respond(get, now_ms)
        return [] if get.sloppy is None else self._proceed(get, now_ms)

    def _respond(self, get: PendingGet, now_ms: float) -> list[Decision]:
        """Merge the R records, respond, and request read repair if they differ."""
        state = self._state
        table = state.tables[get.request.table]
        may_be_stale = get.partial_r and state.freshness.behind
        if may_be_stale and (more := await_current(state, get, self._hedges, now_ms)) is not None:
            return more
        try:
            record, behind = get.read.merged(table.conflict_rule, state.window)
        except CorruptData as error:
            return self._fail(get, Code.CORRUPT_DATA, now_ms, str(error))
        if get.holders is not None and not get.holders.is_met(held := self._holders(get, behind)):
            return self._write_back(get, QuorumRead(get.holders), record, held, now_ms)
        payloads = live_payloads(record, table.conflict_rule, get.wall_ms)
        if get.shares_record:
            payloads = self._shared.share_payloads(get.key, payloads)
        self._close(get, now_ms, has_failed=False)
        state.metrics.get_ok.observe(now_ms - get.started_ms)
        state.metrics.siblings.observe(len(payloads))
        seen = build_shown_context(record, table.conflict_rule, get.wall_ms)
        context = encode_context(get.key, seen)
        stamp = Stamp(seen.stamp)
        expires_ms = find_last_expiry_ms(record) if payloads else 0
        response = GetResponse(GET_RESPONSE, get.request.id, payloads, context, stamp, expires_ms)
        sloppy = get.sloppy
        if sloppy is not None and sloppy.report_partial(get.read):
            response = response._replace(kind=PARTIAL_GET_RESPONSE)
        if (behind or get.is_damaged) and (sloppy is None or state.me in sloppy.owners):
            return [Send(get.source, response), NeedsRepair(get.key)]
        return [Send(get.source, response)]

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Decision]:
        """Count a replica that has the record of this node."""
        if (get := self._open.get(id)) is None or get.local is None:
            return self.refused(node, id, UNEXPECTED_SAME, now_ms)
        return self.answered(node, id, get.local, now_ms)

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> list[Decision]:
        """Count an owner's acknowledgement of a blocking repair's write-back."""
        get = self._open.get(id)
        if get is not None and get.read.answer(node, get.local):
            return self._respond(get, now_ms)
        return []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        """Try another replica, or fail if there is none."""
        get = self._open.get(id)
        if get is None or not get.read.refuse(node, cause):
            return []
        return self._proceed(get, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        for get in self._open.values():
            if node in get.candidates:
                get.candidates.remove(node)
                get.read.causes.append((node, reason))
        waiting = [id for id, get in self._open.items() if node in get.read.pending]
        return [each for id in waiting for each in self.refused(node, id, reason, now_ms)]

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        gets = list(self._open.values())
        return [each for get in gets for each in self._fail(get, Code.WRONG_RING, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Hedge slow reads and fail those that timed out."""
        decisions: list[Decision] = []
        for id in self._hedges.due(now_ms):
            if (get := self._open.get(id)) is not None and not get.read.reached:
                decisions += hedge(self._state, self._hints, get, self._hedges, now_ms)
            if get is not None and (get.read.reached or get.sloppy is not None):
                decisions += self._proceed(get, now_ms)
        for id in self._deadlines.due(now_ms):
            if (get := self._open.get(id)) is not None and get.read.reached:
                decisions += self._respond(get, now_ms)
            elif get is not None:
                decisions += self._fail(get, Code.DEADLINE_EXCEEDED, now_ms)
        return decisions

    def deadline(self) -> float | None:
        one = self._hedges.deadline()
        other = self._deadlines.deadline()
        return min(one, other) if one is not None and other is not None else one or other

    def admitted(self) -> int:
        return len(self._open)

    def validate(self) -> None:
        for get in self._open.values():
            assert get.partial_r or not get.read.reached, "a read with R answers was not answered"
            assert get.read.pending, "a read has no pending replica"

    def _prepare(self, source: Source, request: Get, now: Instant, ready: bool) -> PendingGet:
        """Choose the quorum, read the local copy and rank the other owners."""
        state = self._state
        table = state.tables[request.table]
        partition, key = state.place(request.table, request.key, request.sort_key)
        owners = state.owners(partition, table)
        me = state.me
        r = request.r or table.r
        read = QuorumRead(state.rings.quorum(partition, table, table.serving, r))
        get = PendingGet(source, request, key, read, now)
        if state.region is not None and request.r == EVERY_OWNER:
            owners = state.all_owners(partition, table)
            read.quorum = OwnerQuorum(len(owners))
        elif table.sloppy and not (request.strict or request.blocking_repair):
            get.may_add_fallbacks = True
        others = list(owners)
        if me in owners:
            others.remove(me)
            self._read_local(get, ready)
        if request.blocking_repair:
            get.holders = state.quorum(partition, table, table.w)
            if get.holders.needed > read.quorum.needed:
                read.quorum = get.holders
        elif current_needed := state.rings.count_current_needed(table, r):
            is_current = read.answers and me not in state.freshness.behind
            if current_needed > 1 or not is_current or now.monotonic_ms >= state.freshness.check_ms:
                get.partial_r = r
            elif r == 1 and read.reached:
                return get
        get.candidates = state.peers.by_preference(others, now.monotonic_ms)
        if len(get.candidates) < len(others):
            read.causes[:0] = [(at, UNREACHABLE) for at in others if at not in state.peers.up]
        return get

    def _read_local(self, get: PendingGet, ready: bool) -> None:
        state = self._state
        get.read.ask(state.me)
        if not ready:
            get.read.refuse(state.me, "rebuilding")
            return
        try:
            get.local = state.store.get(get.key)
        except CorruptData:
            state.metrics.corrupt_records += 1
            get.read.refuse(state.me, CORRUPT)
            get.is_damaged = True
            return
        if get.local is not None and len(get.local) >= SHARED_BYTES_MIN:
            get.local = self._shared.acquire(get.key, get.local)
            get.shares_record = True
        get.read.answer(state.me, get.local)

    def _proceed(self, get: PendingGet, now_ms: float) -> list[Decision]:
        """Respond, ask as many candidates as the quorum lacks, or fail if there are too few."""
        if get.read.reached:
            return self._respond(get, now_ms)
        missing = get.read.select(get.candidates)
        if get.sloppy is not None and get.sloppy.is_relaxed:
            return self._proceed_relaxed(get, get.sloppy, missing, now_ms)
        if missing <= len(get.candidates):
            return get.ask(self._state.peers, missing, now_ms)
        if not get.may_add_fallbacks:
            return self._fail(get, quorum_error_code(get.read.causes), now_ms)
        get.add_fallbacks(self._state, self._hints, now_ms)
        return self._proceed(get, now_ms)

    def _proceed_relaxed(
        self, get: PendingGet, sloppy: SloppyRead, missing: int, now_ms: float
    ) -> list[Decision]:
        """Look for R owners or hints among all candidates, and only then settle for PR."""
        requests = get.ask(self._state.peers, min(missing, len(get.candidates)), now_ms)
        if get.candidates:
            return requests
        verdict = sloppy.conclude(get.read, now_ms)
        if verdict is ReadVerdict.PARTIAL:
            return requests + self._respond(get, now_ms)
        if verdict is ReadVerdict.FAIL:
            return self._fail(get, quorum_error_code(get.read.causes), now_ms)
        self._hedges.add(now_ms + SUSPECT_AFTER_MS + 1, get.id)  # a fallback node may fall silent
        return requests

    def _holders(self, get: PendingGet, behind: tuple[NodeId, ...]) -> list[NodeId]:
        """Return the responders that hold the merged record durably.

        Peers returned only durable records, but the local read may have seen an unsynced one.
        """
        holders = [node for node, _ in get.read.answers if node not in behind]
        if self._state.me in holders and not self._state.store.is_durable(get.key):
            holders.remove(self._state.me)
        return holders

    def _write_back(
        self, get: PendingGet, read: QuorumRead, record: Record, held: list[NodeId], now_ms: float
    ) -> list[Decision]:
        """Write the merged record to the other owners, and count their acknowledgements in `read`.

        A new request id keeps late responses to the first read from being counted.
        """
        state = self._state
        del self._open[get.id]
        get.id = self._durable_ids.next()
        self._open[get.id] = get
        self._deadlines.add(get.started_ms + state.timeout_ms(get.request.deadline_ms), get.id)
        data = encode_record(record)
        get.local = data
        get.read = read
        get.holders = None
        get.candidates = []
        for node in get.list_owners(state):
            read.ask(node)
            if node in held:
                read.answer(node, data)
            elif node != state.me and node not in state.peers.up:
                read.refuse(node, UNREACHABLE)
        if read.short_by > 0:
            return self._fail(get, quorum_error_code(read.causes), now_ms)
        state.metrics.read_repairs += 1
        return [Broadcast(tuple(read.pending), replica_put(get.id, get.key, data, base=b""))]

    def _fail(
        self, get: PendingGet, code: Code, now_ms: float, message: str = ""
    ) -> list[Decision]:
        self._close(get, now_ms, has_failed=True)
        self._state.metrics.get_failed.observe(now_ms - get.started_ms)
        if code is Code.QUORUM_NOT_REACHED and get.sloppy is not None:
            code, message = get.sloppy.explain_failure()
        return [Send(get.source, failed(get.request.id, read_failure(get.read, code, message)))]

    def _close(self, get: PendingGet, now_ms: float, *, has_failed: bool) -> None:
        del self._open[get.id]
        self._state.admission.leave(get.source)
        if get.shares_record:
            self._shared.release(get.key)
        if (load := self._state.load).time(READ, get.key, get.started_ms, now_ms):
            wait = get.describe_wait(now_ms, has_failed=has_failed)
            sender = get.source, get.request.id
            load.log_slow(READ, get.key, sender, get.started_ms, now_ms, wait, failed=has_failed)
