"""The TTL workload: a value must be visible until it expires, and not afterwards.

One client owns each item and derives bounds on its expiry in virtual time, allowing for clock skew.
A read that ends before the lower bound must return the value; one that begins after the upper bound
must not. A value read as expired may return only if a request went unanswered
(design/records.md#expiry). The bounds also hold while one node's clock is minutes or years off
(design/records.md#cluster-time).
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any

from dynamo.config import TableConfig
from dynamo.coordination.deadlines import AGE_CHECK_MIN_MS
from dynamo.messages.kv import FAILED, GET, PUT, Get, Put
from dynamo.messages.ttl import TOUCH, GetAndTouch, Touch
from dynamo.model.pr import NO_PR
from dynamo.model.types import OperationId, TableId
from dynamo.records.record import operation_id
from dynamo.testing.checkers.history import KeyHistory
from dynamo.testing.checkers.lifetimes import ExpiringHistory
from dynamo.testing.cluster.cluster import Cluster, Machine
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.client import DEADLINE_MS, TIMEOUT_MS, Client

TTL_TABLE = TableConfig("life", TableId(90), 3, 2, 2, "siblings", sloppy=False)
TTL_SKEW_MS = 250
"""The clock skew bound that nodes are configured with."""
OFFSET_MS = 100.0
"""The largest actual error of each clock."""
TTL_MS = (1_000, 1_500, 2_500)
THINK_MS = 150.0
TOUCHES_MAX = 6
"""Per value."""
CLOCK_ERRORS_MS = (5_000, 600_000, 3 * 365 * 86_400_000)
CLOCK_STEP_GAP_MS = (50.0, 1500.0)


class TtlWorkload:
    """The TTL clients of a run."""

    def __init__(
        self, cluster: Cluster, clients: Sequence[TtlClient], has_wrong_clock: bool = False
    ) -> None:
        self._cluster, self._clients, self._has_wrong_clock = cluster, clients, has_wrong_clock

    def begin(self) -> None:
        """Skew the node clocks and start the clients."""
        if self._clients:
            rng = self._cluster.world.rng("clocks of lives")
            for machine in self._cluster.machines.values():
                machine.clock.offset_ms = rng.uniform(-OFFSET_MS, OFFSET_MS)
            if self._has_wrong_clock:
                machine = rng.choice(self._cluster.members())
                self._step_clock(machine, machine.clock.offset_ms, rng)
        for client in self._clients:
            client.next()

    def _step_clock(self, machine: Machine, right_ms: float, rng: Random) -> None:
        """Set one clock wrong or right again, and sometimes restart its node with that clock."""
        error_ms = 0 if self.done else rng.choice((-1, 0, 1)) * rng.choice(CLOCK_ERRORS_MS)
        machine.clock.offset_ms = right_ms + error_ms
        if self.done:
            return
        if rng.random() < 0.2:
            machine.kill()
            machine.start()
        gap_ms = rng.uniform(*CLOCK_STEP_GAP_MS)
        self._cluster.world.at(gap_ms, self._step_clock, machine, right_ms, rng)

    @property
    def done(self) -> bool:
        return all(client.is_done() for client in self._clients)

    @property
    def histories(self) -> list[ExpiringHistory]:
        return [history for client in self._clients for history in client.histories]

    def all_deleted(self) -> bool:
        """Return whether the owners have deleted every expired value."""
        return not any(client.is_stored() for client in self._clients)

    def keeps_touched(self) -> bool:
        return all(client.keeps_touched() for client in self._clients)


class TtlClient(Client):
    """Writes, touches and reads one expiring item."""

    table, first_client = TTL_TABLE, 1000
    """`first_client` keeps session numbers distinct from other workloads."""
    untouchable_ms = TTL_SKEW_MS
    """A touch this close to the expiry may be refused."""

    def __init__(self, number: int, cluster: Cluster, counts: Counter[str], values: int) -> None:
        """Write `values` values, each after the previous one has expired."""
        number += self.first_client
        super().__init__(cluster, number, counts)
        self._history = KeyHistory(self.table.id, self.table.conflict_rule, b"life %d" % number)
        self.histories: list[ExpiringHistory] = []
        """The items to check once their owners agree."""
        self.values, self._values_max = 0, values
        self._context: bytes | None = None
        self._payload = b""
        self._ttl_ms = self._touches = 0
        self._expiry_min_ms = self._expiry_max_ms = 0.0
        self._gone_ms = float("inf")
        """When a read first found the value expired."""
        self._all_answered = True
        """Whether the put and every touch were answered."""

    def is_done(self) -> bool:
        return self.values > self._values_max

    def is_stored(self) -> bool:
        """Return whether any owner still stores a value. All owners must be running."""
        return any(self._find_copies(self._history))

    def keeps_touched(self) -> bool:
        """Return whether every owner has the values that were extended beyond the run."""
        return True

    def _find_copies(self, history: KeyHistory) -> Iterator[bool]:
        return (b"life value" in data for data in self._read_owners(history))

    def _read_owners(self, history: KeyHistory) -> Iterator[bytes]:
        self.refresh_ring(newest=True)
        for owner in self.owners(history):
            process = self._cluster.machines[owner].process
            assert process is not None, "every node is up"
            yield process.store.engine.get(self.item(history)) or b""

    def next(self) -> None:
        """Schedule the next operation after a think time."""
        if not self.is_done():
            self.world.at(self.rng.uniform(0, 2 * THINK_MS), self._act)

    def _act(self) -> None:
        if self.world.now > self._expiry_max_ms and self._gone_ms <= self.world.now:
            self._put()
        elif self._touches < TOUCHES_MAX and self.rng.random() < 0.4:
            self._touch()
        else:
            self._read()

    def _put(self) -> None:
        self.values += 1
        if self.is_done():
            return
        began_ms, ttl_ms = self.world.now, self.rng.choice(TTL_MS)
        self._payload = b"life value %d" % self.values
        self._ttl_ms, self._all_answered, self._gone_ms = ttl_ms, False, float("inf")
        self._touches = 0
        self._expiry_min_ms, self._expiry_max_ms = 0.0, self._latest_ms(began_ms)
        operation = self._operation()
        written = self._context, self._payload, operation, 0, True, False, ttl_ms
        put = Put._make((PUT, *self._head(), *written))

        def on_response(response: Any) -> None:
            if self._record_response(response, "ttl put"):
                self._expiry_min_ms = began_ms + ttl_ms - 2 * OFFSET_MS
                self._context, self._all_answered = response.context, True
            self.next()

        self._send(put, on_response)

    def _touch(self) -> None:
        self._touches += 1
        began_ms, expiry_min_ms, gone_ms = self.world.now, self._expiry_min_ms, self._gone_ms
        was_answered, self._all_answered = self._all_answered, False
        expiry_max_ms, self._expiry_max_ms = (
            self._expiry_max_ms,
            max(self._expiry_max_ms, self._latest_ms(began_ms)),
        )
        touch = self._build_touch()

        def on_response(response: Any) -> None:
            if not self._record_response(response, "ttl touch"):
                self.next()
                return
            self._all_answered, now_ms = was_answered, self.world.now
            if self._is_found(response):
                if began_ms > expiry_max_ms or (
                    was_answered and began_ms > gone_ms + 2 * OFFSET_MS
                ):
                    raise Violation(f"{self.name} touched an expired value: {self._describe()}")
                self._expiry_min_ms = max(expiry_min_ms, began_ms + self._ttl_ms - 2 * OFFSET_MS)
            else:
                self._expiry_max_ms = expiry_max_ms
                if now_ms + self.untouchable_ms + 2 * OFFSET_MS < expiry_min_ms:
                    raise Violation(f"{self.name} cannot touch a live value: {self._describe()}")
            self.next()

        self._send(touch, on_response)

    def _build_touch(self) -> Touch | GetAndTouch:
        return Touch._make((TOUCH, *self._head(), self._ttl_ms, 0, 0, b"", NO_PR))

    def _is_found(self, response: Any) -> bool:
        return bool(response.found)

    def _read(self) -> None:
        began_ms, gone_ms = self.world.now, self._gone_ms

        def on_response(response: Any) -> None:
            if not self._record_response(response, "ttl get"):
                self.next()
                return
            self._context, now_ms = response.context or None, self.world.now
            if any(payload != self._payload for payload in response.payloads):
                raise Violation(f"{self.name} reads {response.payloads}: {self._describe()}")
            if response.payloads:
                reappeared = self._all_answered and began_ms > gone_ms + 2 * OFFSET_MS
                if began_ms > self._expiry_max_ms or reappeared:
                    raise Violation(f"{self.name} read an expired value: {self._describe()}")
            elif now_ms < self._expiry_min_ms:
                raise Violation(f"{self.name}'s value expired early: {self._describe()}")
            else:
                self._gone_ms = min(self._gone_ms, now_ms)
            self.next()

        self._send(Get._make((GET, *self._head(), 0, True, False, NO_PR)), on_response)

    def _send(self, message: Any, then: Any) -> None:
        self._calls.call(self._choose_coordinator(self._history, ""), message, then, TIMEOUT_MS)

    def _head(self) -> tuple[Any, ...]:
        """Return the leading fields that Put, Get and Touch share."""
        head = self._calls.next_id(), DEADLINE_MS, self._rings.epoch
        return (*head, self.table.id, self._history.key, b"")

    def _operation(self) -> OperationId:
        self._sequence += 1
        stamp = self._hybrid.next(self.clock.wall_ms())
        return operation_id(stamp, self._session, self._sequence)

    def _latest_ms(self, began_ms: float) -> float:
        """Return the latest expiry that a request sent at `began_ms` can set."""
        return began_ms + DEADLINE_MS + AGE_CHECK_MIN_MS + self._ttl_ms + 2 * OFFSET_MS

    def _record_response(self, response: Any, kind: str) -> bool:
        failed = response in (LOST, UNREACHABLE) or response.kind == FAILED
        self.counts[f"{kind} {'failed' if failed else 'ok'}"] += 1
        if failed:
            self._maybe_refresh_ring(response)
        return not failed

    def _describe(self) -> str:
        return (
            f"{self._payload!r} expires in {self._expiry_min_ms:.1f}..{self._expiry_max_ms:.1f}, "
            f"gone at {self._gone_ms:.1f}, now {self.world.now:.1f}"
        )
