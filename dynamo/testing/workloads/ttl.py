"""Values that end, in the hands of one client each: is every one seen until its end, and not after?

    put, ttl ─▶ touch · read · wait … ─▶ it has ended ─▶ the next value

What a client is told bounds when its value ends, in virtual time, whatever nodes' clocks say within
the skew: not before `least_ms`, for a read that is over by then; not after `most_ms`, for one that
begins then. And what a read called ended does not come back, unless a request was left without an
answer: that one may have been in time (decision 028).
"""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from dynamo.config import TableConfig
from dynamo.coordination.deadlines import OLD_MS
from dynamo.messages.kv import FAILED, GET, PUT, Get, Put
from dynamo.messages.ttl import TOUCH, Touch
from dynamo.model.types import OperationId, TableId
from dynamo.records.record import operation_id
from dynamo.testing.checkers.history import KeyHistory
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.client import DEADLINE_MS, PATIENCE_MS, Client

LIFE = TableConfig("life", TableId(90), 3, 2, 2, "siblings", sloppy=False)
LIFE_SKEW_MS = 250
"""What nodes take clocks to differ by at most."""
OFFSET_MS = 100.0
"""What each clock is wrong by at most."""
TTL_MS = (1_000, 1_500, 2_500)
THINK_MS = 150.0
TOUCHES = 6
"""Of each value at most."""


class Lives:
    """All such clients."""

    def __init__(self, cluster: Cluster, keepers: "Sequence[Keeper]") -> None:
        self._cluster, self._keepers = cluster, keepers

    def begin(self) -> None:
        """Clocks differ a little from now on; everybody starts."""
        if self._keepers:
            rng = self._cluster.world.rng("clocks of lives")
            for machine in self._cluster.machines.values():
                machine.clock.offset_ms = rng.uniform(-OFFSET_MS, OFFSET_MS)
        for keeper in self._keepers:
            keeper.next()

    @property
    def done(self) -> bool:
        """Whether all have had their values."""
        return all(keeper.is_done() for keeper in self._keepers)

    def are_over(self) -> bool:
        """Whether no owner holds anything any more but tombstones."""
        return not any(keeper.is_held() for keeper in self._keepers)


class Keeper(Client):
    """One client, its item, and what it knows of its present value."""

    table, first_client = LIFE, 1000
    """Their sessions have numbers of their own."""
    untouchable_ms = LIFE_SKEW_MS
    """So long before its end a value is extended no more."""

    def __init__(self, number: int, cluster: Cluster, counts: "Counter[str]", values: int) -> None:
        """`values`: so many, one after the other."""
        number += self.first_client
        super().__init__(cluster, number, counts)
        self._place = KeyHistory(self.table.id, self.table.conflict_rule, b"life %d" % number)
        self.values, self._values_max = 0, values
        """Begun so far, and in all."""
        self._context: bytes | None = None
        self._payload = b""
        self._ttl_ms = self._touches = 0
        self._least_ms = self._most_ms = 0.0
        self._gone_ms = float("inf")
        """When a read had called it ended."""
        self._is_sure = True
        """Whether its put and every touch of it were answered."""

    def is_done(self) -> bool:
        """Whether it has had all its values."""
        return self.values > self._values_max

    def is_held(self) -> bool:
        """Whether one of the item's owners, who are all up, holds a value."""
        self.learn_ring(newest=True)
        for owner in self.owners(self._place):
            process = self._cluster.machines[owner].process
            assert process is not None, "every node is up"
            record = process.store.engine.get(self.item(self._place))
            if record is not None and b"life value" in record:
                return True
        return False

    def next(self) -> None:
        """Go on after a moment."""
        if not self.is_done():
            self.world.at(self.rng.uniform(0, 2 * THINK_MS), self._act)

    def _act(self) -> None:
        if self.world.now > self._most_ms and self._gone_ms <= self.world.now:
            self._put()
        elif self._touches < TOUCHES and self.rng.random() < 0.4:
            self._touch()
        else:
            self._read()

    def _put(self) -> None:
        """The next value, in place of all that was read."""
        self.values += 1
        if self.is_done():
            return
        began_ms, ttl_ms = self.world.now, self.rng.choice(TTL_MS)
        self._payload = b"life value %d" % self.values
        self._ttl_ms, self._is_sure, self._gone_ms = ttl_ms, False, float("inf")
        self._touches = 0
        self._least_ms, self._most_ms = 0.0, self._latest_ms(began_ms)
        operation = self._operation()
        written = self._context, self._payload, operation, 0, True, False, ttl_ms
        put = Put._make((PUT, *self._head(), *written))

        def answered(answer: Any) -> None:
            if self._is_good(answer, "life put"):
                self._least_ms = began_ms + ttl_ms - 2 * OFFSET_MS
                self._context, self._is_sure = answer.context, True
            self.next()

        self._ask(put, answered)

    def _touch(self) -> None:
        """It shall live on."""
        self._touches += 1
        began_ms, least_ms, gone_ms = self.world.now, self._least_ms, self._gone_ms
        was_sure, self._is_sure = self._is_sure, False
        most_ms, self._most_ms = self._most_ms, max(self._most_ms, self._latest_ms(began_ms))
        touch = Touch._make((TOUCH, *self._head(), self._ttl_ms, 0))

        def answered(answer: Any) -> None:
            if not self._is_good(answer, "life touch"):
                self.next()
                return
            self._is_sure, now_ms = was_sure, self.world.now
            if answer.found:
                if began_ms > most_ms or (was_sure and began_ms > gone_ms + 2 * OFFSET_MS):
                    raise Violation(f"{self.name} touched what had ended: {self._told()}")
                self._least_ms = max(least_ms, began_ms + self._ttl_ms - 2 * OFFSET_MS)
            else:
                self._most_ms = most_ms
                if now_ms + self.untouchable_ms + 2 * OFFSET_MS < least_ms:
                    raise Violation(f"{self.name} cannot touch what lives: {self._told()}")
            self.next()

        self._ask(touch, answered)

    def _read(self) -> None:
        """Is it there?"""
        began_ms, gone_ms = self.world.now, self._gone_ms

        def answered(answer: Any) -> None:
            if not self._is_good(answer, "life get"):
                self.next()
                return
            self._context, now_ms = answer.context or None, self.world.now
            if any(payload != self._payload for payload in answer.payloads):
                raise Violation(f"{self.name} reads {answer.payloads}: {self._told()}")
            if answer.payloads:
                back = self._is_sure and began_ms > gone_ms + 2 * OFFSET_MS
                if began_ms > self._most_ms or back:
                    raise Violation(f"{self.name} is shown what had ended: {self._told()}")
            elif now_ms < self._least_ms:
                raise Violation(f"{self.name} misses a value that lives: {self._told()}")
            else:
                self._gone_ms = min(self._gone_ms, now_ms)
            self.next()

        self._ask(Get._make((GET, *self._head(), 0, True, False)), answered)

    def _ask(self, message: Any, then: Any) -> None:
        self._calls.call(self._coordinator(self._place, ""), message, then, PATIENCE_MS)

    def _head(self) -> tuple[Any, ...]:
        """What all requests begin with."""
        head = self._calls.next_id(), DEADLINE_MS, self._rings.epoch
        return (*head, self.table.id, self._place.key, b"")

    def _operation(self) -> OperationId:
        self._sequence += 1
        stamp = self._hybrid.next(self.clock.wall_ms())
        return operation_id(stamp, self._session, self._sequence)

    def _latest_ms(self, began_ms: float) -> float:
        """When a value ends at the latest that is put or touched by this request."""
        return began_ms + DEADLINE_MS + OLD_MS + self._ttl_ms + 2 * OFFSET_MS

    def _is_good(self, answer: Any, kind: str) -> bool:
        failed = answer in (LOST, UNREACHABLE) or answer.kind == FAILED
        self.counts[f"{kind} {'failed' if failed else 'ok'}"] += 1
        if failed:
            self._look_at_ring(answer)
        return not failed

    def _told(self) -> str:
        bounds = f"ends between {self._least_ms:.1f} and {self._most_ms:.1f}"
        return f"{self._payload!r} {bounds}, gone at {self._gone_ms:.1f}, now {self.world.now:.1f}"
