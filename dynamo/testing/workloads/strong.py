"""A simulated client of strong items: one call after the other, each written into its history.

change   attempt ─▶ applied, or a conflict that is final
                 ─▶ refused, lost, or a conflict while an earlier attempt is open ─▶ again, marked
                 ─▶ ... ─▶ ask what became of it, or leave it unknown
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
from dynamo.records.idempotency import is_keyed, keyed_operation
from dynamo.records.record import operation_id
from dynamo.strong.register import ANY_VERSION, NEVER, NO_VALUE, Verdict
from dynamo.testing.checkers.register_model import Asked, RegisterCall, Told
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.calls import Calls

DEADLINE_MS, PATIENCE_MS = 300, 350.0
ATTEMPTS_MAX = 4
RETRY_MS, THINK_MS = 20.0, 8.0
CALLS_MAX, UNKNOWN_MAX = 150, 10
"""Of one item: more could not be checked in reasonable time."""
TTL_MS = (0, 0, 0, 0, 0, 1000, 2000)
"""Some values end, soon or at once by the clocks of other nodes."""
TOUCHES = 0.2
"""So many of the reads are touches."""
LAST_READS = 8
"""So many of them are left for the members at the end."""
TOUCHED = Asked(touches=True)
CALLERS_FAULT = (
    Code.UNKNOWN_TABLE,
    Code.KEY_TOO_LARGE,
    Code.INVALID_REQUEST,
)


class ItemHistory:
    """What all clients did with one item."""

    def __init__(self, table: TableId, key: bytes) -> None:
        self.table, self.key = table, key
        self.calls: list[RegisterCall] = []
        self.endings: list[RegisterCall] = []
        """Of values with a time to live."""
        self.under_way = self.changing = 0

    def takes(self, *, change: bool) -> bool:
        """Whether another call may begin, so that the history can be checked."""
        unknown = sum(call.ended == inf for call in self.calls)
        room = not change or unknown + self.changing < UNKNOWN_MAX
        return room and len(self.calls) + self.under_way < CALLS_MAX - LAST_READS


class _Change:
    """A change on its way."""

    def __init__(self, history: ItemHistory, asked: Asked, operation: OperationId, now: float):
        self.history, self.asked, self.operation, self.began = history, asked, operation, now
        self.attempts = self.uncertain = self.ttl_ms = 0


class StrongClient:
    """One session."""

    def __init__(
        self,
        cluster: Cluster,
        number: int,
        histories: list[ItemHistory],
        counts: "Counter[str]",
        duplicates: float = 0.0,
    ) -> None:
        """`duplicates`: the fraction of changes that are also hedged to a second node."""
        self._duplicates = duplicates
        self.name, self._number = f"s{number}", number
        self._cluster, self._world = cluster, cluster.world
        self._rng = cluster.world.rng(f"strong client {number}")
        self._lives = cluster.world.rng(f"strong lives {number}")
        self._clock = WallClock(cluster.world, self._rng.uniform(-400, 400))
        self._hybrid = HybridClock(cluster.config.timing.skew_ms_max)
        self._calls = Calls(cluster, self.name)
        self._histories, self._counts = histories, counts
        self._seen: dict[bytes, int] = {}
        """The version of each item that this client saw last."""
        self._sequence = 0
        self.done = False

    def work(self) -> None:
        """Begin the next call, until no item takes any more."""
        rng = self._rng
        change = rng.random() < 0.65
        open_ = [history for history in self._histories if history.takes(change=change)]
        if not open_:
            self.done = not any(history.takes(change=False) for history in self._histories)
            if not self.done:
                self._world.at(THINK_MS, self.work)
            return
        history = rng.choice(open_)
        history.under_way += 1
        if not change:
            self.read(history, lambda _: self._end(history))
            return
        seen = self._seen.get(history.key, NO_VALUE)
        expected = rng.choice((ANY_VERSION, NO_VALUE, seen, seen, seen))
        payload = None if rng.random() < 0.15 else b"%s-%d" % (self.name.encode(), self._sequence)
        self._change(history, Asked(payload, expected))

    def read(
        self, history: ItemHistory, then: Callable[[bool], None], node: NodeId | None = None
    ) -> None:
        """Read an item, or touch it; `then` gets whether it was answered."""
        began, rng, asked = self._world.now, self._rng, Asked(is_read=True)
        place = self._calls.next_id(), DEADLINE_MS, 0, history.table, history.key, b""
        message: StrongGet | StrongTouch = StrongGet(STRONG_GET, *place)
        if node is None and self._lives.random() < TOUCHES:
            message, asked = StrongTouch(STRONG_TOUCH, *place, ANY_VERSION, 1000), TOUCHED

        def answered(answer: Any) -> None:
            is_done = answer not in (LOST, UNREACHABLE) and answer.kind != FAILED
            self._counts["get ok" if is_done else "get failed"] += 1
            if is_done:
                told = Told(Verdict.READ, answer.version, answer.payload)
                self._note(history, began, asked, told)
            then(is_done)

        node = node or rng.choice(self._cluster.topology.members)
        self._calls.call(node, message, answered, PATIENCE_MS)

    def _end(self, history: ItemHistory) -> None:
        history.under_way -= 1
        self._world.at(THINK_MS * self._rng.random(), self.work)

    def _change(self, history: ItemHistory, asked: Asked) -> None:
        stamp = self._hybrid.next(self._clock.wall_ms())
        self._sequence += 1
        history.changing += 1
        operation = operation_id(stamp, self._number, self._sequence)
        is_hedged = bool(self._duplicates) and self._rng.random() < self._duplicates
        if is_hedged and self._rng.random() < 0.5:
            operation = keyed_operation(stamp, operation)
        change = _Change(history, asked, operation, self._world.now)
        change.ttl_ms = self._lives.choice(TTL_MS)
        if change.ttl_ms and asked.payload is not None:
            ending = Asked(asked.payload, ends=True)
            history.endings.append(RegisterCall(self._world.now, inf, ending, None))
        self._world.note(self.name, "begins", change.operation.hex()[-12:], history.key, asked)
        self._attempt(change)
        if is_hedged:
            self._hedge(change)

    def _hedge(self, change: _Change) -> None:
        """Send an unmarked copy; only a definite refusal of it is taken into account."""
        history, asked, operation = change.history, change.asked, change.operation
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
            expected=asked.expected,
            payload=asked.payload,
            operation=operation,
            ttl_ms=change.ttl_ms,
        )
        change.attempts += 1
        change.uncertain += 1
        self._counts["change hedged"] += 1
        node = self._rng.choice(self._cluster.topology.members)

        def answered(answer: Any) -> None:
            has_failed = answer in (LOST, UNREACHABLE) or answer.kind == FAILED
            if has_failed and self._is_certain(answer):
                change.uncertain -= 1

        self._calls.call(node, put, answered, PATIENCE_MS)

    def _attempt(self, change: _Change) -> None:
        """Through any member; marked if an earlier attempt may be applied."""
        history, asked, retried = change.history, change.asked, change.uncertain > 0
        asks = change.attempts >= ATTEMPTS_MAX
        put = StrongPut(
            STRONG_PUT,
            self._calls.next_id(),
            DEADLINE_MS,
            0,
            history.table,
            history.key,
            b"",
            NEVER if asks else asked.expected,
            asked.payload,
            change.operation,
            retried or asks,
            ttl_ms=change.ttl_ms,
        )
        change.attempts += 1
        change.uncertain += 1
        patience = PATIENCE_MS if self._rng.random() < 0.8 else self._rng.uniform(2, 40)
        node = self._rng.choice(self._cluster.topology.members)
        self._calls.call(node, put, lambda answer: self._answered(change, answer), patience)

    def _answered(self, change: _Change, answer: Any) -> None:
        if answer not in (LOST, UNREACHABLE) and answer.kind != FAILED:
            if answer.verdict == Verdict.APPLIED or answer.final or change.uncertain == 1:
                self._settled(change, answer)
                return
        elif self._is_certain(answer):
            change.uncertain -= 1
        if change.attempts <= ATTEMPTS_MAX and (change.uncertain or change.attempts < ATTEMPTS_MAX):
            self._world.at(RETRY_MS * self._rng.random(), self._attempt, change)
            return
        self._counts["change unknown" if change.uncertain else "change not applied"] += 1
        if change.uncertain:
            call = RegisterCall(change.began, inf, change.asked, None)
            change.history.calls.append(call)
        change.history.changing -= 1
        self._end(change.history)

    def _settled(self, change: _Change, answer: Any) -> None:
        """Its fate is known. Of several attempts, or rounds of one, an earlier one may have met the
        conflict; then the answer shows what is there since, as a read does."""
        history, verdict, asked = change.history, Verdict(answer.verdict), change.asked
        self._counts[f"change {verdict.name.lower()}"] += 1
        told = Told(verdict, answer.version, answer.payload)
        is_since = change.attempts > 1 or answer.version == asked.expected
        if verdict is Verdict.CONFLICT and is_since:
            asked, told = Asked(is_read=True), told._replace(verdict=Verdict.READ)
        self._note(history, change.began, asked, told)
        history.changing -= 1
        self._end(history)

    def _is_certain(self, answer: Any) -> bool:
        if answer in (LOST, UNREACHABLE):
            return bool(answer == UNREACHABLE)
        self._counts[f"refused {Code(answer.code).name.lower()}"] += 1
        if answer.code in CALLERS_FAULT:
            raise Violation(f"{self.name} was told {answer}")
        return not answer.unknown

    def _note(self, history: ItemHistory, began: float, asked: Asked, told: Told) -> None:
        self._seen[history.key] = told.version
        history.calls.append(RegisterCall(began, self._world.now, asked, told))
        self._world.note(self.name, "is told", told, "of", history.key, asked)
