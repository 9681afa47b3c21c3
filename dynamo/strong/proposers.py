"""The proposer role: one round at a time per item, batching all waiting requests.

    requests ─▶ prepare ─▶ quorum ─▶ accept (all changes applied) ─▶ quorum ─▶ responses
        └── this node won the last round ──▲

Concurrent writers of an item share one sync. Requests that arrive during the accept phase wait for
the next round. That includes reads, because another proposer may already have decided a newer
value. A rejected ballot is retried with randomized exponential backoff. After one rejection the
other voters get only a short time to form a quorum, because one of them may be sick.

Backoff alone would let a busy item's last winner starve the other proposers, so they take turns. A
rejected proposer skips counters, to overtake the ballots that the winner uses meanwhile. A proposer
that sees a rival's promise waits for the rival's round (`_should_yield`).

The requests of different items share messages (`outbox`). Items with large values also share a
budget, because even a small write makes the nodes send each other the old value.

`prepare` runs the first phase before any request waits. To the acceptors, the accept that follows
is merely late, so they reject it if another ballot has intervened
(design/shop.md#the-critical-path-of-a-purchase).

A joining node votes only after a majority of the old owners (`acceptor_store`). A round that needs
its vote therefore takes one more round trip.

A change that was sent in an accept is marked `tried`. A retry recognizes it by its operation id,
and a timeout reports its outcome as unknown.

If full disks prevent a quorum, the changes that add data fail and the rest get a round that may use
the disk reserve (`reserve`).
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from functools import partial, reduce
from operator import attrgetter

from dynamo.component import clear_attributes
from dynamo.errors import Code, CorruptData, Failure
from dynamo.limits import LARGE_WRITE_BYTES
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.strong import (
    ACCEPT_REQUEST,
    AWAITS_OLD_OWNERS,
    JOINER_ACCEPT,
    PREPARE_REQUEST,
    RESERVE_ACCEPT,
    RESERVE_PREPARE,
    AcceptorStateResponse,
    AcceptRequest,
    PrepareRequest,
)
from dynamo.model.hlc import stamp_ms
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.load import Wait
from dynamo.model.rewinds import NO_REWINDS
from dynamo.model.round_trips import RoundTrips
from dynamo.model.system_tables import CATALOG
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import BEHIND, CORRUPT, DISK_FULL, UNKNOWN_TABLE
from dynamo.records.idempotency import is_keyed
from dynamo.records.record import RETRIED_FACTOR, RetryWindow
from dynamo.strong.acceptor import Acceptor, Ballot
from dynamo.strong.ballot_round import VoterSet, WriteRound
from dynamo.strong.edits import decide_edit, forget_removed
from dynamo.strong.increment_pauses import IncrementPauses
from dynamo.strong.increments import decide_increment
from dynamo.strong.outbox import PaxosOutbox
from dynamo.strong.register import (
    NO_OPERATION,
    ChangeOutcome,
    Register,
    Verdict,
    apply_expiry,
    decide,
    decode_register,
    encode_register,
    hide_value,
    mark_deleted,
    merge_absent,
    raise_version,
    resolve_key,
)
from dynamo.strong.reinstatement import keep_written, reinstate
from dynamo.strong.requests import (
    EXPIRY_UNCHECKED,
    CoordinatorView,
    RequestTracker,
    StrongRequest,
    check_value_size,
    read,
)
from dynamo.strong.reserve import NO_ROOM, adds_data, surely_adds_data
from dynamo.util.timers import TimerWheel
from dynamo.util.tuples import new_tuple

GRAIN_MS = 1.0
ROUND_MS = 1000.0
"""Timeout of a phase, beyond the round trip to other regions. Raising it lets a lost response block
an item longer; lowering it causes needless rounds on slow disks."""
NEW_VOTER_MS = 100.0
"""How much longer a phase waits once a voter that was unreachable has connected. Raising it lets a
stalled voter block a healthy quorum; lowering it repeats more rounds after a restart."""
BACKOFF_MS, BACKOFF_DOUBLINGS = 4.0, 5
"""Base of the backoff after a rejected ballot. Raising it slows contended items; lowering it wastes
more rounds."""
CONTESTED_MS = 10.0
"""How long a phase goes on after a voter has rejected its ballot or epoch; it doubles with each
retry. Raising it lets a sick voter delay such rounds longer; lowering it wastes more of them."""
BACKOFF_ROUND_TRIPS = 4
"""Each rejection widens the backoff by a round trip to other regions, up to this many."""
YIELD_MS, YIELDS_MAX = 4.0, 25
"""How often, and how many times, a busy item's proposer checks whether a rival has had its round.
Raising them lets a stalled rival delay the item for longer; lowering them starves a slow one."""
BUSY_MS = 1000
"""An item is busy for this long after a change. It must exceed the skew of the callers' clocks."""
LEAD = 256
"""The counters that a proposer skips for each rejection. Raising it logs the ballot fence more
often; lowering it lets a node that runs many rounds stay ahead of a distant one."""
PREPARED_MAX = 10_000
"""Items whose next ballot is cached. The others need a prepare phase."""
PREPARING_MAX = 1024
"""`prepare` does nothing while this many items have a round in progress."""
LARGE_ROUNDS_BYTES_MAX = 4 << 20
"""The held values, of LARGE_WRITE_BYTES or more, that may be in rounds at once. Raising it: they
can overflow a link's send buffer; lowering it: fewer of them share a round trip."""

LONG_PHASE_SHARE = 0.1
"""A phase can be blamed for a slow request if it takes this share of the slow threshold."""

Timers = TimerWheel[Callable[[float], list[Effect]]]
CheckEntry = Callable[[ItemKey, bytes | None, bytes | None], Failure | None]
"""Returns why a value in the catalog of transactional tables must not replace another, or None."""

_is_open = attrgetter("is_open")


class _ItemQueue:
    """The requests and current round of one item."""

    __slots__ = (
        "early_attempts",
        "key",
        "large_bytes",
        "phase_ms",
        "proposed",
        "rejections",
        "request_id",
        "round",
        "uses_reserve",
        "voter_set",
        "waiting",
        "yields",
    )

    def __init__(self, key: ItemKey, voter_set: VoterSet) -> None:
        self.key, self.voter_set = key, voter_set
        self.waiting: list[StrongRequest] = []
        self.proposed: list[tuple[StrongRequest, ChangeOutcome]] = []
        """Requests in the accept phase, with their outcomes if it succeeds."""
        self.round: WriteRound | None = None
        self.request_id = 0
        """The id of the current phase; 0 during backoff."""
        self.phase_ms = 0.0
        """When that phase began."""
        self.rejections = 0
        """Consecutive rounds lost to other proposers."""
        self.yields = 0
        """Consecutive waits for another proposer's round."""
        self.early_attempts = 0
        """Prepare phases that may still start although no request waits."""
        self.uses_reserve = False
        """Whether full disks refused the last round, so that the next must add no data."""
        self.large_bytes = 0
        """The current round's share of LARGE_ROUNDS_BYTES_MAX."""


class Proposer:
    def __init__(
        self,
        state: CoordinatorView,
        proposer: str,
        held: Callable[[ItemKey], Acceptor],
        requests: RequestTracker,
        timers: Timers,
        next_id: Callable[[], int],
        random_below: Callable[[int], int],
        window: RetryWindow,
        expiry_clock_ms: Callable[[], int],
        check_entry: CheckEntry,
    ) -> None:
        """`proposer` must be unique to this boot of this node. `held` returns the local acceptor
        state. `expiry_clock_ms` is the wall clock against which values expire."""
        self._state, self._me, self._held = state, proposer, held
        self._requests, self._timers, self._next_id = requests, timers, next_id
        self._random_below = random_below
        self._expiry_clock_ms = expiry_clock_ms
        # Callers without slots may all be waiting, as after a failover.
        self._window = window._replace(operations_max=RETRIED_FACTOR * window.operations_max)
        self._check_entry = check_entry
        self._round_trips: RoundTrips = state.peers.round_trips
        self._items: dict[ItemKey, _ItemQueue] = {}
        self._by_request_id: dict[int, _ItemQueue] = {}
        self._phase_timers: TimerWheel[int] = TimerWheel(GRAIN_MS)
        self._prepared: OrderedDict[ItemKey, tuple[Ballot, Ballot]] = OrderedDict()
        """(promised next ballot, accepted ballot) of the last round won, by item."""
        self._prepared_absent: OrderedDict[ItemKey, WriteRound] = OrderedDict()
        """Rounds of absent items that have their promises, and await a request."""
        self._linked: set[NodeId] = set()
        self._local = frozenset([state.me])
        self._voter_sets: dict[tuple[PartitionId, tuple[int, int], int], VoterSet] = {}
        self._large_bytes = 0
        self._deferred: deque[_ItemQueue] = deque()
        """Items that wait for room under LARGE_ROUNDS_BYTES_MAX."""
        self._pauses = IncrementPauses(timers, self._round_trips, self._enqueue)
        self.counter = 0
        self.outbox = PaxosOutbox()

    def voter_set(self, key: ItemKey) -> VoterSet:
        rings, table = self._state.rings, self._state.tables[table_of_key(key)]
        partition, sizes, copies = partition_of_key(key), table.sides, table.w_least
        known = self._voter_sets.get((partition, sizes, copies))
        if known is None:
            sides = zip(rings.counted, sizes, strict=False)
            known = VoterSet([ring.preference_list(partition, n) for ring, n in sides], copies)
            self._voter_sets[partition, sizes, copies] = known
        return known

    def reachable(self, voter_set: VoterSet) -> tuple[NodeId, ...]:
        """Return the voters that are linked or local."""
        unlinked = voter_set.members.difference(self._state.peers.up, self._local)
        if unlinked:
            return tuple([node for node in voter_set.nodes if node not in unlinked])
        return voter_set.nodes

    def must_keep(self, expired: Register) -> bool:
        """Return whether a value has expired only by a clock step that may still be undone."""
        clocks = self._state.peers.clocks
        wall_ms = self._expiry_clock_ms()
        if clocks.may_precede_elsewhere(expired.expires_ms, wall_ms):
            return False  # another node could still serve a value that is only hidden here
        deletion_ms = clocks.limit_deletion_ms(wall_ms)
        return bool(deletion_ms < expired.expires_ms and clocks.is_checked())

    def add(self, request: StrongRequest, now_ms: float) -> list[Effect]:
        """Queue a request for its item's next round, or until a pause of increments ends."""
        if request.increment is not None and self._pauses.hold(request, now_ms):
            return []
        return self._enqueue(request, now_ms)

    def _enqueue(self, request: StrongRequest, now_ms: float) -> list[Effect]:
        item = self._items.get(request.key)
        if item is None:
            item = self._items[request.key] = _ItemQueue(request.key, self.voter_set(request.key))
            item.waiting.append(request)
            return self._start_round(item, now_ms)
        item.waiting.append(request)
        return []

    def prepare(self, key: ItemKey, now_ms: float) -> list[Effect]:
        """Collect the promises for an item's next round, unless this node has them."""
        if key in self._items or len(self._items) >= PREPARING_MAX:
            return []
        local, absent = self._held(key), self._prepared_absent.get(key)
        if self._prepared.get(key) == local[:2] or (absent and absent.ballot == local.promised):
            return []
        item = self._items[key] = _ItemQueue(key, self.voter_set(key))
        item.early_attempts = 2  # the first may only learn that the counter is stale
        return self._start_round(item, now_ms)

    def deadline(self) -> float | None:
        """Return when the oldest phase times out, or None."""
        self._phase_timers.skip_to(self._by_request_id)
        return self._phase_timers.deadline()

    def restart_late_rounds(self, now_ms: float) -> list[Effect]:
        effects: list[Effect] = []
        for id in self._phase_timers.due(now_ms):
            if (item := self._by_request_id.get(id)) is not None:
                self._note_phase(item, None, now_ms)
                self._requeue(item)
                effects += self._start_round(item, now_ms)
        return effects

    def promised(self, node: NodeId, message: AcceptorStateResponse, now_ms: float) -> list[Effect]:
        """Count a promise, and start the accept phase at a quorum."""
        item = self._by_request_id.get(message.id)
        if item is None or item.round is None or message.value is None:
            return []
        accepted, value = new_tuple(Ballot, message.ballot), message.value
        if not item.round.promised(node, accepted, value, voted=message.voted):
            return []
        return self._finish_prepare(item, node, now_ms)

    def _finish_prepare(self, item: _ItemQueue, last: NodeId, now_ms: float) -> list[Effect]:
        assert item.round is not None, "no round"
        self._note_phase(item, last, now_ms)
        item.early_attempts = 0
        if not item.waiting:
            self._keep_promises(item, item.round)
            return []
        nodes = self.reachable(item.voter_set)
        if not item.voter_set.is_quorum(nodes):
            return self._fail_without_quorum(item, {}, now_ms)
        return self._propose(item, nodes, now_ms)

    def accepted(self, node: NodeId, id: int, now_ms: float) -> list[Effect]:
        """Count an acceptance. At a quorum, respond and start the next round."""
        item = self._by_request_id.get(id)
        if item is None or (proposed := item.round) is None:
            return []
        if not proposed.accepted(node):
            return self._ask_joiners(item, proposed) if proposed.joiners else []
        self._note_phase(item, node, now_ms)
        if not item.uses_reserve:  # else a put must learn of the full disks before it is proposed
            self._remember_promise(item)
        item.uses_reserve = False
        completed, item.proposed, item.rejections = item.proposed, [], 0
        effects: list[Effect] = []
        for request, decided in completed:
            effects += self._requests.complete(request, decided, now_ms)
        return effects + self._start_round(item, now_ms)

    def refused(
        self, node: NodeId, id: int, cause: str, now_ms: float, counter: int = 0
    ) -> list[Effect]:
        """Count a refusal. `counter` is that of a competing ballot, if any."""
        self.counter = max(self.counter, counter)
        item = self._by_request_id.get(id)
        if item is None or item.round is None:
            return []
        if cause == AWAITS_OLD_OWNERS and item.round.is_proposed:
            item.round.joiners += (node,)
            return self._ask_joiners(item, item.round)
        is_lost = item.round.refused(node, cause, counter)
        if counter:
            slow = self._state.peers.list_unresponsive()
            for voter in item.voter_set.nodes:
                is_lost |= voter in slow and item.round.refused(voter, "is silent")
        if is_lost:
            return self._on_round_lost(item, item.round, now_ms)
        if cause == CORRUPT and item.round.recount_promises():
            return self._finish_prepare(item, node, now_ms)
        if counter or cause in (BEHIND, UNKNOWN_TABLE):
            wait_ms = CONTESTED_MS * (1 << min(item.rejections, BACKOFF_DOUBLINGS + 1))
            due_ms = now_ms + wait_ms + self._round_trips.longest_ms
            self._timers.add(due_ms, partial(self._abandon_phase, id, now_ms))
        return []

    def explain_timeout(self, request: StrongRequest, now_ms: float) -> bool:
        """Blame the item's current phase, if any. Return whether this node is its proposer."""
        item = self._items.get(request.key)
        if item is not None and item.request_id:
            request.note_wait(_describe_phase(item, None), item.phase_ms, now_ms)
        return item is not None

    def _note_phase(self, item: _ItemQueue, last: NodeId | None, now_ms: float) -> None:
        """Tell the item's requests of a long phase, which `last` has ended by its vote."""
        if now_ms - item.phase_ms >= self._state.load.slow_ms * LONG_PHASE_SHARE:
            wait = _describe_phase(item, last)
            for request in item.waiting + [each for each, _ in item.proposed]:
                request.note_wait(wait, item.phase_ms, now_ms)

    def _ask_joiners(self, item: _ItemQueue, proposed: WriteRound) -> list[Effect]:
        if not (joiners := proposed.release_joiners()):
            return []
        fields = item.request_id, item.key, proposed.ballot[:], proposed.value
        return [Broadcast(joiners, AcceptRequest(JOINER_ACCEPT, *fields, proposed.next_counter))]

    def _abandon_phase(self, id: int, refused_ms: float, now_ms: float) -> list[Effect]:
        """Retry a phase that one voter has refused, and that the others have not decided."""
        item = self._by_request_id.get(id)
        if item is None or item.round is None:
            return []
        for voter in item.round.list_pending():
            self._state.peers.note_latency(voter, now_ms - refused_ms)
        self._requeue(item)
        return self._retry_round(item, item.round, now_ms)

    def follow_links(self, up: set[NodeId], now_ms: float) -> None:
        """Handle the peers that have connected since the last call."""
        if up <= self._linked:
            return
        connected = up - self._linked
        self._linked |= connected
        # Such a peer may have lost its vote for a rival.
        self._prepared.clear()
        self._prepared_absent.clear()
        due_ms = now_ms + NEW_VOTER_MS + self._round_trips.longest_ms
        for id, item in self._by_request_id.items():
            if item.round is not None and not connected.isdisjoint(item.round.against):
                self._phase_timers.add(due_ms, id)

    def on_link_lost(self, node: NodeId, now_ms: float) -> list[Effect]:
        self._linked.discard(node)
        effects: list[Effect] = []
        for id in list(self._by_request_id):
            effects += self.refused(node, id, "link lost", now_ms)
        return effects

    def fail_in_flight(self, failure: Failure, now_ms: float) -> list[Effect]:
        """Fail all requests."""
        items = list(self._items.values())
        self._items.clear()
        self._by_request_id.clear()
        self._deferred.clear()
        self._large_bytes = 0
        effects = [effect for item in items for effect in self._fail(item, failure, now_ms)]
        for request in self._pauses.abandon():
            effects += self._requests.fail(request, failure, now_ms)
        return effects

    def dismantle(self) -> None:
        """See `Component.dismantle`."""
        clear_attributes(self._pauses)

    def validate(self) -> None:
        for item in self._items.values():
            assert item.round is not None or item.waiting, "an idle item was not removed"
            assert item.request_id == 0 or self._by_request_id[item.request_id] is item, (
                "untracked phase"
            )
        assert len(self._prepared) <= PREPARED_MAX, "too many cached ballots"
        assert self._large_bytes == sum([item.large_bytes for item in self._items.values()])

    def _start_round(self, item: _ItemQueue, now_ms: float, has_turn: bool = False) -> list[Effect]:
        """Start a round if any request is waiting. `has_turn`: it has left `_deferred`."""
        if item.round is not None:
            self._end_round(item)
        item.waiting = [*filter(_is_open, item.waiting)]
        if not item.waiting:
            if not item.early_attempts:
                self._items.pop(item.key, None)
                return []
            item.early_attempts -= 1
        nodes = self.reachable(item.voter_set)
        if not item.voter_set.is_quorum(nodes):
            return self._fail_without_quorum(item, {}, now_ms)
        local = self._held(item.key)
        if local.promised.proposer != local.accepted.proposer and self._should_yield(item, local):
            item.yields += 1
            self._timers.add(now_ms + YIELD_MS, partial(self._resume, item))
            return []
        item.yields = 0
        if len(local.value) >= LARGE_WRITE_BYTES:
            if not has_turn and (self._deferred or self._large_bytes >= LARGE_ROUNDS_BYTES_MAX):
                self._defer(item)
                return []
            item.large_bytes = len(local.value)
            self._large_bytes += item.large_bytes
        prepared = self._prepared.pop(item.key, None)
        if prepared is not None and prepared == local[:2] and self._state.store.refusal() is None:
            item.round = WriteRound(item.voter_set, prepared[0])
            item.round.value, item.round.decided = local.value, local.accepted
            return self._propose(item, nodes, now_ms)
        absent = self._prepared_absent.pop(item.key, None) if self._prepared_absent else None
        if absent and absent.ballot == local.promised and self._state.store.refusal() is None:
            item.round = absent
            return self._propose(item, nodes, now_ms)
        self._send_prepare(item, nodes, local.promised, now_ms)
        return []

    def _should_yield(self, item: _ItemQueue, local: Acceptor) -> bool:
        """Return whether to wait for a proposer that has a promise, but has not yet used it.

        On an item that is not busy, the promise was probably abandoned.
        """
        if local.promised.proposer == self._me or not item.waiting or item.yields >= YIELDS_MAX:
            return False
        try:
            changed_ms = stamp_ms(decode_register(local.value).newest_stamp)
        except CorruptData:
            return False  # the round reports it
        return abs(self._expiry_clock_ms() - changed_ms) < BUSY_MS

    def _send_prepare(
        self, item: _ItemQueue, nodes: tuple[NodeId, ...], promised: Ballot, now_ms: float
    ) -> None:
        """Start the first phase, with a ballot above what the local acceptor has `promised`."""
        epoch = self._state.rings.epoch
        if promised.epoch == epoch:
            self.counter = max(self.counter, promised.counter)
        self.counter += 1 + LEAD * item.rejections
        item.round = WriteRound(item.voter_set, new_tuple(Ballot, (epoch, self.counter, self._me)))
        id = self._start_phase(item, nodes, now_ms)
        kind = RESERVE_PREPARE if item.uses_reserve else PREPARE_REQUEST
        fields = kind, id, item.key, item.round.ballot[:]
        self.outbox.add(nodes, new_tuple(PrepareRequest, fields), len(item.key))

    def _defer(self, item: _ItemQueue) -> None:
        if item.waiting:
            self._deferred.append(item)
        else:  # an early prepare only saves time
            del self._items[item.key]

    def _start_deferred(self, now_ms: float) -> list[Effect]:
        effects: list[Effect] = []
        while self._deferred and self._large_bytes < LARGE_ROUNDS_BYTES_MAX:
            effects += self._start_round(self._deferred.popleft(), now_ms, True)
        return effects

    def _start_reserve_round(self, item: _ItemQueue, now_ms: float) -> list[Effect]:
        """Retry after full disks refused a round. A refused put must cause no disk write."""
        item.uses_reserve, item.early_attempts, held = True, 0, self._held(item.key).value
        effects: list[Effect] = []
        for request in item.waiting:
            if request.change and surely_adds_data(self._name_table(item), held, request.change):
                effects += self._requests.fail(request, NO_ROOM, now_ms)
        return effects + self._start_round(item, now_ms)

    def _name_table(self, item: _ItemQueue) -> str:
        return self._state.tables[table_of_key(item.key)].name

    def _apply(self, register: Register, request: StrongRequest) -> tuple[Register, ChangeOutcome]:
        """Return the register after a request, and the request's outcome."""
        if request.change is None:
            if request.reinstatement is not None:
                return reinstate(register, request.reinstatement)
            if request.mark_ms:
                register = mark_deleted(register, request.mark_ms)
            return register, read(request, register)
        change = request.change._replace(retried=True) if request.tried else request.change
        if is_keyed(change.operation):
            operation = resolve_key(register, change)
            if operation is None:
                return register, ChangeOutcome(Verdict.KEY_IS_USED, 0)
            change = change._replace(operation=operation)
        if request.increment is not None:
            return decide_increment(register, change, request.increment, self._window)
        if request.edit is not None:
            return decide_edit(register, change, request.edit, self._window)
        return decide(register, change, self._window)

    def _refuse(
        self, item: _ItemQueue, request: StrongRequest, before: Register, after: Register
    ) -> Failure | None:
        """Return why a change must not be proposed, or None."""
        table = self._state.tables[table_of_key(item.key)]
        if item.uses_reserve and adds_data(table.name, before.payload, after.payload):
            return NO_ROOM
        is_entry = table.name == CATALOG and before.payload != after.payload
        if is_entry and (failure := self._check_entry(item.key, before.payload, after.payload)):
            return failure
        if request.increment is not None and after.changes != before.changes:
            return check_value_size(self._state, table.id, after.payload)
        return None

    def _propose(self, item: _ItemQueue, nodes: tuple[NodeId, ...], now_ms: float) -> list[Effect]:
        """Apply the waiting requests and send the result to `nodes`, the reachable quorum."""
        current = item.round
        assert current is not None, "no round"
        try:
            value = current.value or reduce(merge_absent, current.floors.values(), b"")
            register = decode_register(value, current.decided)
            if (rewinds := self._state.rewinds) is not NO_REWINDS:
                register = raise_version(register, rewinds.find_floor(item.key))
            if register.removed:
                register = forget_removed(register, self._expiry_clock_ms(), self._window)
        except CorruptData as error:
            return self._drop(item, Failure(Code.CORRUPT_DATA, str(error)), now_ms)
        if (expired := apply_expiry(register, self._expiry_clock_ms)) is not register:
            if not self._state.peers.clocks.is_checked():
                return self._drop(item, EXPIRY_UNCHECKED, now_ms)
            if not self._hide_expired(item, register):
                register = expired
        waiting, item.waiting = item.waiting, []
        if len(waiting) > 1:
            waiting.sort(key=_batch_order)
        effects: list[Effect] = []
        for request in filter(_is_open, waiting):
            if request.change is not None and (item.waiting or register.is_full):
                item.waiting.append(request)
                continue
            after, outcome = self._apply(register, request)
            if (refusal := self._refuse(item, request, register, after)) is not None:
                effects += self._requests.fail(request, refusal, now_ms)
                continue
            register = keep_written(register, after)
            request.tried |= outcome.verdict is Verdict.APPLIED
            item.proposed.append((request, outcome))
        if register.receipts:
            item.waiting += self._pauses.follow_round(item.key, item.proposed, now_ms)
        self.counter = counter = self.counter + 1
        current.value = value = encode_register(register)
        current.propose(counter)
        kind = RESERVE_ACCEPT if item.uses_reserve else ACCEPT_REQUEST
        id = self._start_phase(item, nodes, now_ms)
        fields = kind, id, item.key, tuple(current.ballot), value, counter
        self.outbox.add(nodes, new_tuple(AcceptRequest, fields), len(item.key) + len(value))
        return effects

    def _hide_expired(self, item: _ItemQueue, expired: Register) -> bool:
        """Serve the requests without deleting the value, if it must be kept and none writes."""
        if not self.must_keep(expired) or any(map(_writes, item.waiting)):
            return False
        hidden = hide_value(expired)
        item.proposed = [(each, self._apply(hidden, each)[1]) for each in item.waiting]
        item.waiting = []
        return True

    def _start_phase(self, item: _ItemQueue, reachable: tuple[NodeId, ...], now_ms: float) -> int:
        """Return a new request id and start its timer. Unreachable voters count as refusals."""
        assert item.round is not None, "no round"
        self._by_request_id.pop(item.request_id, None)
        item.request_id = id = self._next_id()
        self._by_request_id[id] = item
        item.phase_ms = now_ms
        self._phase_timers.add(now_ms + ROUND_MS + self._round_trips.longest_ms, id)
        if reachable != item.voter_set.nodes:
            for node in item.voter_set.nodes:
                if node not in reachable:
                    item.round.refused(node, "unreachable")
        return id

    def _on_round_lost(self, item: _ItemQueue, rejected: WriteRound, now_ms: float) -> list[Effect]:
        """Retry with backoff if the ballot was too low; otherwise fail the requests."""
        self._requeue(item)
        if not rejected.rejected_by_counter:
            is_full = DISK_FULL in rejected.against.values()
            if is_full and not item.uses_reserve:
                return self._start_reserve_round(item, now_ms)
            return self._fail_without_quorum(item, rejected.against, now_ms)
        return self._retry_round(item, rejected, now_ms)

    def _retry_round(self, item: _ItemQueue, rejected: WriteRound, now_ms: float) -> list[Effect]:
        self._end_round(item)
        item.rejections += 1
        if item.rejections == 1 and not rejected.is_proposed:
            return self._start_round(item, now_ms)  # probably just a stale counter
        range_ms = BACKOFF_MS * (1 << min(item.rejections, BACKOFF_DOUBLINGS))
        range_ms += self._round_trips.longest_ms * min(item.rejections, BACKOFF_ROUND_TRIPS)
        pause_ms = range_ms * self._random_below(1000) / 1000
        item.round = rejected
        self._timers.add(now_ms + pause_ms, partial(self._resume, item))
        return []

    def _resume(self, item: _ItemQueue, now_ms: float) -> list[Effect]:
        return self._start_round(item, now_ms) if self._items.get(item.key) is item else []

    def _requeue(self, item: _ItemQueue) -> None:
        item.waiting = [*(request for request, _ in item.proposed), *item.waiting]
        item.proposed = []

    def _end_round(self, item: _ItemQueue) -> None:
        self._by_request_id.pop(item.request_id, None)
        item.round, item.request_id = None, 0
        if item.large_bytes:
            self._large_bytes -= item.large_bytes
            item.large_bytes = 0
            if self._deferred:
                self._timers.add(item.phase_ms, self._start_deferred)  # due at once

    def _fail_without_quorum(
        self, item: _ItemQueue, against: dict[NodeId, str], now_ms: float
    ) -> list[Effect]:
        nodes, reachable = item.voter_set.nodes, self.reachable(item.voter_set)
        causes = against or {node: "unreachable" for node in nodes if node not in reachable}
        return self._drop(item, quorum_failure(item.voter_set, causes), now_ms)

    def _drop(self, item: _ItemQueue, failure: Failure, now_ms: float) -> list[Effect]:
        self._end_round(item)
        self._items.pop(item.key, None)
        return self._fail(item, failure, now_ms)

    def _fail(self, item: _ItemQueue, failure: Failure, now_ms: float) -> list[Effect]:
        self._requeue(item)
        return [
            effect
            for request in item.waiting
            for effect in self._requests.fail(request, failure, now_ms)
        ]

    def _keep_promises(self, item: _ItemQueue, early: WriteRound) -> None:
        """End an early prepare phase. A value is not cached, so the local acceptor must have it."""
        self._end_round(item)
        del self._items[item.key]
        if not early.value:
            self._prepared_absent[item.key] = early
            if len(self._prepared_absent) > PREPARED_MAX:
                self._prepared_absent.popitem(last=False)
        elif early.decided is not None:
            self._prepared[item.key] = (early.ballot, early.decided)
            if len(self._prepared) > PREPARED_MAX:
                self._prepared.popitem(last=False)

    def _remember_promise(self, item: _ItemQueue) -> None:
        """Cache the promised ballot, so that the next round can skip the prepare phase."""
        assert item.round is not None, "no round"
        self._prepared.pop(item.key, None)
        ballot = item.round.ballot
        promised = new_tuple(Ballot, (ballot.epoch, item.round.next_counter, ballot.proposer))
        self._prepared[item.key] = (promised, ballot)
        if len(self._prepared) > PREPARED_MAX:
            self._prepared.popitem(last=False)


def quorum_failure(voter_set: VoterSet, causes: dict[NodeId, str]) -> Failure:
    """Describe a missed quorum; WRONG_RING if a voter is on another epoch."""
    code = Code.WRONG_RING if BEHIND in causes.values() else Code.QUORUM_NOT_REACHED
    asked, refusals = len(voter_set.nodes), tuple(causes.items())
    return Failure(code, "", voter_set.needed, asked - len(refusals), asked, refusals)


def _describe_phase(item: _ItemQueue, last: NodeId | None) -> Wait:
    assert item.round is not None, "no round"
    nodes = item.round.list_pending()
    if last is not None:
        nodes.insert(0, last)
    return Wait("accept" if item.round.is_proposed else "prepare", tuple(nodes))


def _writes(request: StrongRequest) -> bool:
    """Return whether a request can change an absent item, unlike a read."""
    if request.change is None:
        return request.reinstatement is not None
    if request.edit is not None:  # only a retry leaves a receipt of its refusal
        return request.tried or request.change.retried
    return request.change.operation != NO_OPERATION


def _batch_order(request: StrongRequest) -> bytes:
    """Order changes by operation id, as registers do, and reads last."""
    return b"\xff" * 21 if request.change is None else request.change.operation
