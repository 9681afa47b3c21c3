"""Coordination of gets (Dynamo paper, sections 4.5 and 5).

    read locally -> ask the R-1 best peers, which return `same` or their record
      -> hedge to the next peer after an adaptive delay -> merge -> respond
      -> start read repair if the records differed

A replica that is rebuilding the partition never counts towards R. The read fails as soon as the
quorum is unreachable. On a sloppy table fallbacks replace missing owners, but count only if they
hold a hint for the item. If owners are catching up, the read may ask further ones (`freshness`).

With blocking repair (Attiya, Bar-Noy and Dolev, "Sharing memory robustly", 1995; decision 024):

    read durable records from max(R, W) owners -> respond if W of them hold the merge
      -> otherwise write the merge to the other owners and respond once W hold it
"""

from typing import Final, NamedTuple

from dynamo.component import Component, Decision, NeedsRepair
from dynamo.coordination.failures import (
    UNEXPECTED_SAME,
    UNREACHABLE,
    quorum_error_code,
    read_failure,
)
from dynamo.coordination.peers import SUSPECT_AFTER_MS
from dynamo.coordination.reads.freshness import WAIT_SHARE
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.reads.shared_records import SHARED_BYTES_MIN, SharedRecords
from dynamo.coordination.request_ids import DURABLE_GETS, GETS, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes.non_owner import HintStore
from dynamo.errors import Code, CorruptData
from dynamo.messages.events import Broadcast, Send, Source
from dynamo.messages.kv import (
    EVERY_OWNER,
    GET_RESPONSE,
    REPLICA_GET,
    REPLICA_PUT,
    Get,
    GetResponse,
    ReplicaGet,
    ReplicaPut,
    failed,
)
from dynamo.model.keys import partition_of_key
from dynamo.model.load import READ, Wait
from dynamo.model.types import Instant, ItemKey, NodeId, Stamp
from dynamo.ports import CORRUPT
from dynamo.records.codec import DIGEST_BYTES, encode_context, encode_record, live_payloads
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.record import Record, reader_context
from dynamo.ring.quorums import OwnerQuorum
from dynamo.util.timers import TimerWheel

ROUND_TRIPS_BEFORE_HEDGE: Final = 1.25
"""Added to the hedge delay for another region. Lowering it hedges on the link's jitter."""


class _BlockingRepair(NamedTuple):
    holders: OwnerQuorum
    """The owners that must hold the result durably."""
    until_ms: float


class _PendingGet:
    __slots__ = (
        "candidates",
        "damaged",
        "fallbacks_added",
        "hedged",
        "key",
        "local",
        "partial_r",
        "patience_ms",
        "read",
        "repair",
        "request_id",
        "sent_ms",
        "shares_record",
        "sloppy",
        "source",
        "started_ms",
        "table",
        "wall_ms",
    )

    def __init__(
        self,
        source: Source,
        request: Get,
        read: QuorumRead,
        key: ItemKey,
        now: Instant,
        sloppy: bool,
    ) -> None:
        """`sloppy`: whether fallbacks with hints may answer for owners."""
        self.source, self.request_id, self.table = source, request.id, request.table
        self.read, self.key = read, key
        self.started_ms, self.wall_ms = now
        self.sent_ms: dict[NodeId, float] = {}
        """Send times of the requests made after the start."""
        self.local: bytes | None = None
        self.candidates: list[NodeId] = []
        self.hedged = self.damaged = self.fallbacks_added = self.shares_record = False
        self.sloppy = sloppy
        self.partial_r, self.patience_ms = 0, 0.0
        """R if the read may have to wait for a current owner, and until when it does."""
        self.repair: _BlockingRepair | None = None
        """None for an ordinary read, and once the write-back has started."""


class GetCoordinator(Component):
    """Coordinates single gets. Also receives the responses tagged DURABLE_GETS."""

    tag = GETS

    def __init__(self, state: CoordinatorState, hints: HintStore) -> None:
        self._state, self._hints = state, hints
        self._ids = RequestIds(GETS, state.identity.first_request())
        self._durable_ids = RequestIds(DURABLE_GETS, state.identity.first_request())
        self._open: dict[int, _PendingGet] = {}
        self._shared = SharedRecords()
        self._deadlines: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)
        self._hedges: TimerWheel[int] = TimerWheel(1.0)

    def begin(self, source: Source, request: Get, now: Instant, ready: bool) -> list[Decision]:
        """Start a client's read. `ready`: whether the local copy counts for reads."""
        state, now_ms = self._state, now.monotonic_ms
        r = request.r
        if state.region is not None and r == EVERY_OWNER:
            r = 0
        failure = state.refusal(request.table, request.key, request.sort_key, r)
        failure = failure or state.admission.enter(source)
        if failure is not None:
            state.metrics.get_failed.observe(0.0)
            state.count_refusal(failure)
            return [Send(source, failed(request.id, failure))]
        state.peers.earn_hedge()
        get = self._prepare(source, request, now, ready)
        ids = (
            self._enable_blocking_repair(get, request, now_ms)
            if request.blocking_repair
            else self._ids
        )
        id = ids.next()
        self._open[id] = get
        if get.partial_r:
            return self._begin_partial(id, get, state.timeout_ms(request.deadline_ms), now_ms)
        if get.read.reached:
            return self._respond(id, get, now_ms)
        decisions = self._ask_more(id, get, now_ms)
        if id in self._open:
            self._deadlines.add(now_ms + state.timeout_ms(request.deadline_ms), id)
            self._hedges.add(now_ms + state.peers.hedge_delay_ms(), id)
        return decisions

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Decision]:
        get = self._open.get(id)
        if get is None:
            return []
        if get.local is None:
            return self.refused(node, id, UNEXPECTED_SAME, now_ms)
        return self.answered(node, id, get.local, now_ms)

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        get = self._open.get(id)
        if get is None:
            return []
        requested_ms = get.sent_ms.get(node, get.started_ms)
        self._state.peers.answered(node, now_ms - requested_ms)
        if get.read.answer(node, record) or (get.partial_r and get.read.reached):
            return self._respond(id, get, now_ms)
        return []

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> list[Decision]:
        """Count an owner's acknowledgement of a blocking repair's write-back."""
        get = self._open.get(id)
        if get is not None and get.read.answer(node, get.local):
            return self._respond(id, get, now_ms)
        return []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        """Try another replica, or fail if there is none."""
        get = self._open.get(id)
        if get is None or not get.read.refuse(node, cause):
            return []
        return self._ask_more(id, get, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        for get in self._open.values():
            if node in get.candidates:
                get.candidates.remove(node)
                get.read.causes.append((node, reason))
        waiting = [id for id, get in self._open.items() if node in get.read.pending]
        return [each for id in waiting for each in self.refused(node, id, reason, now_ms)]

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        pending = list(self._open.items())
        return [
            each for id, get in pending for each in self._fail(id, get, Code.WRONG_RING, now_ms)
        ]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Hedge slow reads and fail those that timed out."""
        decisions: list[Decision] = []
        for id in self._hedges.due(now_ms):
            if (get := self._open.get(id)) is not None:
                decisions += self._hedge(id, get, now_ms)
        for id in self._deadlines.due(now_ms):
            if (get := self._open.get(id)) is not None and get.read.reached:
                decisions += self._respond(id, get, now_ms)
            elif get is not None:
                decisions += self._fail(id, get, Code.DEADLINE_EXCEEDED, now_ms)
        return decisions

    def deadline(self) -> float | None:
        one, other = self._hedges.deadline(), self._deadlines.deadline()
        return min(one, other) if one is not None and other is not None else one or other

    def admitted(self) -> int:
        return len(self._open)

    def validate(self) -> None:
        for get in self._open.values():
            assert get.partial_r or not get.read.reached, "a read with R answers was not answered"
            assert get.read.pending, "a read has no pending replica"

    def _prepare(self, source: Source, request: Get, now: Instant, ready: bool) -> _PendingGet:
        """Choose the candidate replicas and read the local copy."""
        state = self._state
        table = state.tables[request.table]
        partition, key = state.place(request.table, request.key, request.sort_key)
        owners, me, r = state.owners(partition, table), state.me, request.r or table.r
        quorum = state.rings.quorum(partition, table, table.serving, r)
        sloppy = table.sloppy and not request.strict
        if state.region is not None and request.r == EVERY_OWNER:
            owners = state.all_owners(partition, table)
            quorum, sloppy = OwnerQuorum(len(owners)), False
        get = _PendingGet(source, request, QuorumRead(quorum), key, now, sloppy)
        others = list(owners)
        if me in owners:
            others.remove(me)
            get.read.ask(me)
            self._read_local(get, ready)
        current_needed, freshness = state.rings.count_current_needed(table, r), state.freshness
        if current_needed and not request.blocking_repair:
            is_current = get.read.answers and me not in freshness.behind
            if current_needed > 1 or not is_current or now.monotonic_ms >= freshness.check_ms:
                get.partial_r = r
            elif r == 1 and get.read.reached:
                return get
        get.candidates = state.peers.by_preference(others, now.monotonic_ms)
        if len(get.candidates) < len(others):
            get.read.causes[:0] = [(at, UNREACHABLE) for at in others if at not in state.peers.up]
        return get

    def _begin_partial(
        self, id: int, get: _PendingGet, timeout_ms: int, now_ms: float
    ) -> list[Decision]:
        state, freshness = self._state, self._state.freshness
        decisions: list[Decision] = [*freshness.refresh(now_ms)]
        get.patience_ms = now_ms + WAIT_SHARE * timeout_ms
        current_needed = state.rings.count_current_needed(state.tables[get.table], get.partial_r)
        needs_peers = not get.read.answers or freshness.needs_peers(get.table, current_needed)
        if needs_peers:
            decisions += freshness.watch(get.candidates, state.versions)
            freshness.prefer_current(get.candidates, get.table, now_ms)
        if needs_peers or not get.read.reached:
            self._deadlines.add(now_ms + timeout_ms, id)
            self._hedges.add(now_ms + state.peers.hedge_delay_ms(), id)
        return decisions + self._ask_more(id, get, now_ms)

    def _extend(self, id: int, get: _PendingGet, now_ms: float) -> list[Decision] | None:
        """Continue a read whose R answers may be stale. Return None if it should end."""
        state, table = self._state, self._state.tables[get.table]
        more = state.freshness.plan_extension(
            get.read, get.candidates, state.rings, table, get.partial_r, now_ms
        )
        if more is None or now_ms >= get.patience_ms:
            return None
        self._hedges.add(min(now_ms + SUSPECT_AFTER_MS + 1, get.patience_ms), id)
        return [self._ask(id, get, get.candidates.pop(0), now_ms) for _ in range(more)]

    def _enable_blocking_repair(self, get: _PendingGet, request: Get, now_ms: float) -> RequestIds:
        """Require at least W owners and no fallbacks; return ids that request durable reads."""
        state = self._state
        table = state.tables[get.table]
        holders = state.quorum(partition_of_key(get.key), table, table.w)
        get.repair = _BlockingRepair(holders, now_ms + state.timeout_ms(request.deadline_ms))
        get.sloppy = False
        if holders.needed > get.read.quorum.needed:
            get.read.quorum = holders
        return self._durable_ids

    def _read_local(self, get: _PendingGet, ready: bool) -> None:
        state = self._state
        if not ready:
            get.read.refuse(state.me, "rebuilding")
            return
        try:
            get.local = state.store.get(get.key)
        except CorruptData:
            state.metrics.corrupt_records += 1
            get.read.refuse(state.me, CORRUPT)
            get.damaged = True
            return
        if get.local is not None and len(get.local) >= SHARED_BYTES_MIN:
            get.local, get.shares_record = self._shared.acquire(get.key, get.local), True
        get.read.answer(state.me, get.local)

    def _ask_more(self, id: int, get: _PendingGet, now_ms: float) -> list[Decision]:
        """Read from as many candidates as the quorum lacks, or fail if there are too few."""
        if get.partial_r and get.read.reached:
            return self._respond(id, get, now_ms)
        missing = get.read.select(get.candidates)
        if missing > len(get.candidates):
            self._add_fallbacks(get, now_ms)
            if get.read.reached:
                return self._respond(id, get, now_ms)
            missing = get.read.select(get.candidates)
        if missing > len(get.candidates):
            return self._fail(id, get, quorum_error_code(get.read.causes), now_ms)
        return [self._ask(id, get, get.candidates.pop(0), now_ms) for _ in range(missing)]

    def _add_fallbacks(self, get: _PendingGet, now_ms: float) -> None:
        state = self._state
        if get.sloppy and not get.fallbacks_added:
            get.fallbacks_added = True
            order = state.fallbacks(partition_of_key(get.key), state.tables[get.table])
            get.read.quorum = get.read.quorum.with_fallbacks(order)
            others = [node for node in order if node != state.me]
            get.candidates += state.peers.by_preference(others, now_ms)
            if state.me in order:
                self._read_local_hint(get)

    def _read_local_hint(self, get: _PendingGet) -> None:
        """Count a local hint as a response. The absence of one does not count."""
        state = self._state
        owners = state.owners(partition_of_key(get.key), state.tables[get.table])
        try:
            hint = self._hints.held(get.key, owners)
        except CorruptData:
            hint = None
        if hint is not None:
            get.local = hint
            get.read.ask(state.me)
            get.read.answer(state.me, hint)

    def _ask(self, id: int, get: _PendingGet, node: NodeId, now_ms: float) -> Send:
        get.read.ask(node)
        if now_ms != get.started_ms:
            get.sent_ms[node] = now_ms
        self._state.peers.record_request(node, now_ms)
        known = get.local[:DIGEST_BYTES] if get.local else None
        return Send(node, ReplicaGet(REPLICA_GET, id, get.key, known))

    def _hedge(self, id: int, get: _PendingGet, now_ms: float) -> list[Decision]:
        """Read from one more replica, if the budget allows or a pending one is suspect.

        An overdue candidate would be no faster, so it is used only to replace a suspect.
        """
        if get.partial_r and get.read.reached:
            return self._respond(id, get, now_ms)
        peers = self._state.peers
        if peers.remote and (due_ms := self._find_remote_due_ms(get)) > now_ms:
            self._hedges.add(due_ms, id)
            return []
        suspect = any(peers.is_suspect(node, now_ms) for node in get.read.pending)
        if suspect and not get.candidates:
            self._add_fallbacks(get, now_ms)
            if get.read.reached:
                return self._respond(id, get, now_ms)
        may_grow = get.sloppy and not get.fallbacks_added
        if get.candidates or may_grow:
            self._hedges.add(now_ms + 4 * peers.hedge_delay_ms(), id)
        if not get.candidates:
            return []
        get.candidates = peers.by_preference(get.candidates, now_ms)
        if not suspect and (
            get.hedged or peers.is_overdue(get.candidates[0], now_ms) or not peers.may_hedge()
        ):
            return []
        get.hedged = True
        self._state.metrics.hedges += 1
        width = min(get.read.quorum.hedge_width, len(get.candidates))
        return [self._ask(id, get, get.candidates.pop(0), now_ms) for _ in range(width)]

    def _find_remote_due_ms(self, get: _PendingGet) -> float:
        """Return when the first pending response is late, or 0 if one is from this region."""
        peers, pending = self._state.peers, get.read.pending
        if not peers.remote.issuperset(pending):
            return 0.0
        return peers.hedge_delay_ms() + min(
            [
                get.sent_ms.get(node, get.started_ms)
                + ROUND_TRIPS_BEFORE_HEDGE * peers.round_trips.to_node_ms(node)
                for node in pending
            ]
        )

    def _respond(self, id: int, get: _PendingGet, now_ms: float) -> list[Decision]:
        """Merge the R records, respond, and request read repair if they differ."""
        state, table = self._state, self._state.tables[get.table]
        may_be_stale = get.partial_r > 0 and bool(state.freshness.behind)
        if may_be_stale and (requests := self._extend(id, get, now_ms)) is not None:
            return requests
        try:
            record, behind = get.read.merged(table.conflict_rule, state.window)
        except CorruptData as error:
            return self._fail(id, get, Code.CORRUPT_DATA, now_ms, str(error))
        if get.repair is not None:
            holders = self._holders(get, behind)
            if not get.repair.holders.is_met(holders):
                return self._write_back(id, get, get.repair, record, holders, now_ms)
        self._close(id, get)
        state.metrics.get_ok.observe(now_ms - get.started_ms)
        if state.load.time(READ, get.key, get.started_ms, now_ms):
            self._log_slow(get, now_ms, has_failed=False)
        if state.region is not None:
            state.note_latency(get.table, now_ms - get.started_ms)
        payloads = live_payloads(record, table.conflict_rule, get.wall_ms)
        state.metrics.siblings.observe(len(payloads))
        seen = reader_context(record)
        context = encode_context(get.key, seen)
        stamp, expires_ms = Stamp(seen.stamp), find_last_expiry_ms(record) if payloads else 0
        response = GetResponse(GET_RESPONSE, get.request_id, payloads, context, stamp, expires_ms)
        if (behind or get.damaged) and not (get.fallbacks_added and self._is_non_owner(get)):
            return [Send(get.source, response), NeedsRepair(get.key)]
        return [Send(get.source, response)]

    def _log_slow(self, get: _PendingGet, now_ms: float, *, has_failed: bool) -> None:
        """Name the replicas that took at least half of the time; a hedge may have been quick."""
        last = [] if has_failed else [get.read.answers[-1][0]]
        half_ms = (get.started_ms + now_ms) / 2
        nodes = [at for at in last + get.read.pending if get.sent_ms.get(at, 0.0) <= half_ms]
        sender, wait = (get.source, get.request_id), Wait("read", tuple(nodes))
        self._state.load.log_slow(
            READ, get.key, sender, get.started_ms, now_ms, wait, failed=has_failed
        )

    def _holders(self, get: _PendingGet, behind: tuple[NodeId, ...]) -> list[NodeId]:
        """Return the responders that hold the merged record durably.

        Peers returned only durable records, but the local read may have seen an unsynced one.
        """
        holders = [node for node, _ in get.read.answers if node not in behind]
        if self._state.me in holders and not self._state.store.is_durable(get.key):
            holders.remove(self._state.me)
        return holders

    def _write_back(
        self,
        id: int,
        get: _PendingGet,
        repair: _BlockingRepair,
        record: Record,
        holders: list[NodeId],
        now_ms: float,
    ) -> list[Decision]:
        """Write the merged record to the other owners and count their acknowledgements.

        A new request id keeps late responses to the read from being counted.
        """
        state = self._state
        del self._open[id]
        id = self._durable_ids.next()
        self._open[id] = get
        self._deadlines.add(repair.until_ms, id)
        get.local, get.repair, get.candidates = encode_record(record), None, []
        get.read = read = QuorumRead(repair.holders)
        for node in state.owners(partition_of_key(get.key), state.tables[get.table]):
            read.ask(node)
            if node in holders:
                read.answer(node, get.local)
            elif node != state.me and node not in state.peers.up:
                read.refuse(node, UNREACHABLE)
        if read.short_by > 0:
            return self._fail(id, get, quorum_error_code(read.causes), now_ms)
        state.metrics.read_repairs += 1
        put = ReplicaPut(REPLICA_PUT, id, get.key, get.local, b"")
        return [Broadcast(tuple(read.pending), put)]

    def _close(self, id: int, get: _PendingGet) -> None:
        del self._open[id]
        self._state.admission.leave(get.source)
        if get.shares_record:
            self._shared.release(get.key)

    def _is_non_owner(self, get: _PendingGet) -> bool:
        table = self._state.tables[get.table]
        return self._state.me not in self._state.owners(partition_of_key(get.key), table)

    def _fail(
        self, id: int, get: _PendingGet, code: Code, now_ms: float, message: str = ""
    ) -> list[Decision]:
        self._close(id, get)
        self._state.metrics.get_failed.observe(now_ms - get.started_ms)
        if self._state.load.time(READ, get.key, get.started_ms, now_ms):
            self._log_slow(get, now_ms, has_failed=True)
        return [Send(get.source, failed(get.request_id, read_failure(get.read, code, message)))]
