"""A strong-table client that records each call for the linearizability checker.

A write is retried after a refusal, a lost response, or a conflict while an earlier attempt may
still apply. The last attempt only asks for the outcome; if that fails too, the outcome stays
unknown.
"""

from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Any

from dynamo.errors import Code
from dynamo.messages.kv import FAILED
from dynamo.messages.strong import (
    STRONG_GET,
    STRONG_PUT,
    STRONG_TOUCH,
    StrongGet,
    StrongPut,
    StrongTouch,
)
from dynamo.model.hlc import HybridClock
from dynamo.model.types import NodeId, OperationId, TableId
from dynamo.records.idempotency import bind_request, is_keyed, keyed_operation
from dynamo.records.record import operation_id
from dynamo.strong.register import ANY_VERSION, NEVER, NO_VALUE, Verdict
from dynamo.strong.slots import Slots, is_in_slot
from dynamo.testing.checkers.register_model import RegisterCall, RegisterRequest, RegisterResult
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.calls import Calls

DEADLINE_MS, TIMEOUT_MS = 300, 350.0
ATTEMPTS_MAX = 4
RETRY_MS, THINK_MS = 20.0, 8.0
CALLS_MAX, UNKNOWN_MAX = 150, 10
"""Per item; the checker is too slow for longer histories."""
TTL_MS = (0, 0, 0, 0, 0, 1000, 2000)
"""0 means no expiry."""
TOUCH_SHARE = 0.2
"""The fraction of reads that are touches."""
FINAL_READS = 8
"""Calls reserved for the reads after healing."""
TOUCH_REQUEST = RegisterRequest(is_touch=True)
CALLER_ERRORS = (
    Code.UNKNOWN_TABLE,
    Code.KEY_TOO_LARGE,
    Code.INVALID_REQUEST,
)


class ItemHistory:
    """All calls on one item."""

    def __init__(self, table: TableId, key: bytes, rest_ms: float = 0.0) -> None:
        """`rest_ms`: the longest time for which no call starts after a delete."""
        self.table, self.key, self.rest_ms = table, key, rest_ms
        self.rests_until_ms = 0.0
        self.calls: list[RegisterCall] = []
        self.expiries: list[RegisterCall] = []
        """One optional pseudo-call for each value with a TTL."""
        self.in_flight = self.writes_in_flight = 0

    def has_room(self, *, change: bool) -> bool:
        """Return whether another call keeps the history small enough to check."""
        unknown = sum(call.ended == inf for call in self.calls)
        room = not change or unknown + self.writes_in_flight < UNKNOWN_MAX
        return room and len(self.calls) + self.in_flight < CALLS_MAX - FINAL_READS


class _PendingChange:
    def __init__(
        self, history: ItemHistory, request: RegisterRequest, operation: OperationId, now: float
    ):
        self.history, self.request, self.operation, self.began = history, request, operation, now
        self.attempts = self.uncertain = self.ttl_ms = 0


class StrongClient:
    """One client session."""

    def __init__(
        self,
        cluster: Cluster,
        number: int,
        histories: list[ItemHistory],
        counts: Counter[str],
        duplicates: float = 0.0,
        batches: float = 0.0,
    ) -> None:
        """`duplicates`: the fraction of changes that are also hedged to a second node.
        `batches`: the fraction of turns that change several items in one request."""
        self._duplicates, self._batches = duplicates, batches
        self.name, self._number = f"s{number}", number
        self._cluster, self._world = cluster, cluster.world
        self._rng = cluster.world.rng(f"strong client {number}")
        self._ttl_rng = cluster.world.rng(f"strong lives {number}")
        self._clock = WallClock(cluster.world, self._rng.uniform(-400, 400))
        self._hybrid = HybridClock(cluster.config.timing.skew_ms_max)
        self._calls = Calls(cluster, self.name)
        self._histories, self._counts = histories, counts
        self._seen: dict[bytes, int] = {}
        """The version of each item that this client saw last."""
        self._sequence = self._open = 0
        self._slots = Slots()
        self.done = False

    def work(self) -> None:
        """Start the next call, until every history is full."""
        rng = self._rng
        change = rng.random() < 0.65
        available = [history for history in self._histories if history.has_room(change=change)]
        available = [each for each in available if each.rests_until_ms <= self._world.now]
        if not available:
            self.done = not any(history.has_room(change=False) for history in self._histories)
            if not self.done:
                self._world.at(THINK_MS, self.work)
            return
        if change and self._batches and len(available) > 1 and rng.random() < self._batches:
            chosen = rng.sample(available, rng.randint(2, len(available)))
            self._counts["batches"] += 1
            self._calls.send_strong_puts(lambda: self._draw_changes(chosen))
            return
        history = rng.choice(available)
        if change:
            self._draw_changes([history])
            return
        self._begin(history)
        self.read(history, lambda _: self._end(history))

    def _draw_changes(self, histories: list[ItemHistory]) -> None:
        for history in histories:
            self._begin(history)
            self._draw_change(history)

    def _draw_change(self, history: ItemHistory) -> None:
        rng, seen = self._rng, self._seen.get(history.key, NO_VALUE)
        expected = rng.choice((ANY_VERSION, NO_VALUE, seen, seen, seen))
        payload = None if rng.random() < 0.15 else b"%s-%d" % (self.name.encode(), self._sequence)
        if payload is None and history.rest_ms:
            expected = ANY_VERSION
            history.rests_until_ms = self._world.now + history.rest_ms * rng.random()
        self._change(history, RegisterRequest(payload, expected))

    def write(self, history: ItemHistory, payload: bytes | None) -> None:
        """Put or delete unconditionally. Call it once `work` is done."""
        self._begin(history)
        self._change(history, RegisterRequest(payload, ANY_VERSION))

    def read(
        self, history: ItemHistory, then: Callable[[bool], None], node: NodeId | None = None
    ) -> None:
        """Read or touch an item. `then` gets whether the call succeeded."""
        began, rng, request = self._world.now, self._rng, RegisterRequest(is_read=True)
        header = self._calls.next_id(), DEADLINE_MS, 0, history.table, history.key, b""
        message: StrongGet | StrongTouch = StrongGet(STRONG_GET, *header)
        if node is None and self._ttl_rng.random() < TOUCH_SHARE:
            message, request = StrongTouch(STRONG_TOUCH, *header, ANY_VERSION, 1000), TOUCH_REQUEST

        def on_response(response: Any) -> None:
            is_done = response not in (LOST, UNREACHABLE) and response.kind != FAILED
            self._counts["get ok" if is_done else "get failed"] += 1
            if is_done:
                result = RegisterResult(Verdict.READ, response.version, response.payload)
                self._record_call(history, began, request, result)
            then(is_done)

        node = node or rng.choice(self._cluster.topology.members)
        self._calls.call(node, message, on_response, TIMEOUT_MS)

    def _begin(self, history: ItemHistory) -> None:
        history.in_flight += 1
        self._open += 1

    def _end(self, history: ItemHistory) -> None:
        history.in_flight -= 1
        self._open -= 1
        if not self._open:
            self._world.at(THINK_MS * self._rng.random(), self.work)

    def _change(self, history: ItemHistory, request: RegisterRequest) -> None:
        stamp = self._hybrid.next(self._clock.wall_ms())
        self._sequence += 1
        history.writes_in_flight += 1
        operation = operation_id(stamp, self._number, self._sequence)
        is_hedged = bool(self._duplicates) and self._rng.random() < self._duplicates
        if is_hedged and self._rng.random() < 0.5:
            operation = bind_request(keyed_operation(stamp, operation), b"%d" % stamp)
        elif self._number % 2:  # the other clients send ids without slots
            operation = self._slots.take(operation)
        change = _PendingChange(history, request, operation, self._world.now)
        change.ttl_ms = self._ttl_rng.choice(TTL_MS)
        if change.ttl_ms and request.payload is not None:
            expiry = RegisterRequest(request.payload, is_expiry=True)
            history.expiries.append(RegisterCall(self._world.now, inf, expiry, None))
        self._world.note(self.name, "begins", change.operation.hex()[-24:], history.key, request)
        self._attempt(change)
        if is_hedged:
            self._hedge(change)

    def _hedge(self, change: _PendingChange) -> None:
        """Send a duplicate that is not marked as a retry. Only a definite refusal is recorded."""
        history, request, operation = change.history, change.request, change.operation
        if is_keyed(operation):
            stamp = self._hybrid.next(self._clock.wall_ms())
            operation = OperationId(stamp.to_bytes(8, "big") + operation[8:])
        put = StrongPut(
            kind=STRONG_PUT,
            id=self._calls.next_id(),
            deadline_ms=DEADLINE_MS,
            epoch=0,
            table=history.table,
            key=history.key,
            sort_key=b"",
            expected=request.expected,
            payload=request.payload,
            operation=operation,
            ttl_ms=change.ttl_ms,
        )
        change.attempts += 1
        change.uncertain += 1
        self._counts["change hedged"] += 1
        node = self._rng.choice(self._cluster.topology.members)

        def on_response(response: Any) -> None:
            has_failed = response in (LOST, UNREACHABLE) or response.kind == FAILED
            if has_failed and self._is_definite_failure(response):
                change.uncertain -= 1

        self._calls.call(node, put, on_response, TIMEOUT_MS)

    def _attempt(self, change: _PendingChange) -> None:
        """Send to any member, marked as a retry if an earlier attempt may have been applied."""
        history, request, retried = change.history, change.request, change.uncertain > 0
        outcome_only = change.attempts >= ATTEMPTS_MAX
        put = StrongPut(
            STRONG_PUT,
            self._calls.next_id(),
            DEADLINE_MS,
            0,
            history.table,
            history.key,
            b"",
            NEVER if outcome_only else request.expected,
            request.payload,
            change.operation,
            retried or outcome_only,
            ttl_ms=change.ttl_ms,
        )
        change.attempts += 1
        change.uncertain += 1
        timeout_ms = TIMEOUT_MS if self._rng.random() < 0.8 else self._rng.uniform(2, 40)
        node = self._rng.choice(self._cluster.topology.members)
        self._calls.call(
            node, put, lambda response: self._on_response(change, response), timeout_ms
        )

    def _on_response(self, change: _PendingChange, response: Any) -> None:
        if response not in (LOST, UNREACHABLE) and response.kind != FAILED:
            if response.verdict == Verdict.APPLIED or response.final or change.uncertain == 1:
                self._complete(change, response)
                return
        elif self._is_definite_failure(response):
            change.uncertain -= 1
        if change.attempts <= ATTEMPTS_MAX and (change.uncertain or change.attempts < ATTEMPTS_MAX):
            self._world.at(RETRY_MS * self._rng.random(), self._attempt, change)
            return
        self._counts["change unknown" if change.uncertain else "change not applied"] += 1
        if change.uncertain:
            call = RegisterCall(change.began, inf, change.request, None)
            change.history.calls.append(call)
        change.history.writes_in_flight -= 1
        self._end(change.history)

    def _complete(self, change: _PendingChange, response: Any) -> None:
        """Record a known outcome.

        If an earlier attempt or Paxos round hit the conflict, the response shows a later state, so
        it is recorded as a read.
        """
        history, verdict, request = change.history, Verdict(response.verdict), change.request
        self._counts[f"change {verdict.name.lower()}"] += 1
        result = RegisterResult(verdict, response.version, response.payload)
        is_later_state = change.attempts > 1 or response.version == request.expected
        if verdict is Verdict.CONFLICT and is_later_state:
            request, result = RegisterRequest(is_read=True), result._replace(verdict=Verdict.READ)
        self._record_call(history, change.began, request, result)
        if is_in_slot(change.operation):
            self._slots.release(change.operation)
        history.writes_in_flight -= 1
        self._end(history)

    def _is_definite_failure(self, response: Any) -> bool:
        if response in (LOST, UNREACHABLE):
            return bool(response == UNREACHABLE)
        self._counts[f"refused {Code(response.code).name.lower()}"] += 1
        if response.code in CALLER_ERRORS:
            raise Violation(f"{self.name} sent a valid request but received {response}")
        return not response.unknown

    def _record_call(
        self, history: ItemHistory, began: float, request: RegisterRequest, result: RegisterResult
    ) -> None:
        self._seen[history.key] = result.version
        history.calls.append(RegisterCall(began, self._world.now, request, result))
        self._world.note(self.name, "receives", result, "for", history.key, request)
