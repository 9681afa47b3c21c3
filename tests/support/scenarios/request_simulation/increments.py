"""Concurrent increments of one strong item after another.

Increment i adds 4**i, so every number shows which increments it includes, and how often. Some have
a minimum that holds only once a neighbour is applied, so a late attempt could undo a refusal.
Others run as updates, whose conflicts pause the rest.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import pairwise

from simulator.simulated_loop import Simulation

from dynamo.errors import CorruptData, DynamoError, Unavailable
from dynamo.messages.strong import Increment
from dynamo.strong.register import Verdict
from dynamo.testing.cluster.store import Violation
from dynamo_client import MSGPACK, Codec, OutOfBounds
from dynamo_node.api.errors import to_failure
from dynamo_node.api.strong import ItemName
from scenarios.request_simulation.callers import API, CLIENT
from scenarios.request_simulation.history import Kind, Outcome
from scenarios.request_simulation.node_api import NodeServices, Services
from scenarios.request_simulation.workload import EXPECTED_ERRORS, RETRY_MS, TIMEOUTS_MS, Client

TABLE = Kind.STRONG.value
PER_ITEM, THINK_MS = 30, 20.0
API_SHARE, BOUNDED_SHARE, LOOKUP_SHARE = 0.25, 0.3, 0.5
UPDATE_SHARE = 0.2
UNKNOWN_TO_NODES = Codec("other", MSGPACK.encode, MSGPACK.decode)


class Sums:
    """The history of one item. Each set of increments is held as the sum of their amounts."""

    def __init__(self, key: bytes) -> None:
        self.key, self.begun = key, 0
        self.possible = self.required = 0
        self._seen = {0}

    def begin(self) -> int:
        """Return the next amount."""
        amount, self.begun = 4**self.begun, self.begun + 1
        self.possible |= amount
        return amount

    def observe(self, number: int, required: int) -> None:
        """Check a number that a call has seen. `required` is from when that call began."""
        self.required |= number
        self._seen.add(number)
        self._check_possible()
        if required & ~number or any(a & ~b for a, b in pairwise(sorted(self._seen))):
            raise Violation(f"the sum {number:b} of {self.key!r} is not linearizable")

    def end(self, amount: int, outcome: Outcome) -> None:
        if outcome is Outcome.ACKNOWLEDGED:
            self.required |= amount
        elif outcome is Outcome.NOT_APPLIED:
            self.possible &= ~amount
        self._check_possible()

    def _check_possible(self) -> None:
        if extra := self.required & ~self.possible:
            problem = "although it was not applied" if extra.bit_length() % 2 else "twice"
            number = (extra.bit_length() - 1) // 2
            raise Violation(f"increment {number} of {self.key!r} counts {problem}")


class Increments:
    def __init__(
        self,
        simulation: Simulation,
        clients: list[Client],
        nodes: NodeServices,
        counts: Counter[str],
    ) -> None:
        self._simulation, self._clients, self._nodes = simulation, clients, nodes
        self._rng, self._counts = simulation.world.rng("increments"), counts
        self._items: list[Sums] = []

    async def work(self, until_ms: float) -> None:
        """Send one increment after another."""
        while self._simulation.world.now < until_ms:
            await self._simulation.passing(self._rng.uniform(0, THINK_MS))
            client = self._rng.choice(self._clients)
            await asyncio.create_task(self._increment(client), context=client.context)

    async def read_all(self) -> None:
        """Check every item of a healed cluster."""
        db, context = self._clients[0]
        for item in self._items:
            while True:
                with suppress(Unavailable, CorruptData):
                    read = asyncio.create_task(db.strong(TABLE).get(item.key), context=context)
                    item.observe((await read).get(0), item.required)
                    break
                await self._simulation.passing(RETRY_MS)

    async def _increment(self, client: Client) -> None:
        if not self._items or self._items[-1].begun == PER_ITEM:
            self._items.append(Sums(b"sum%d" % len(self._items)))
        item, rng = self._items[-1], self._rng
        node = self._nodes.choose() if rng.random() < API_SHARE else None
        amount, required = item.begin(), item.required
        minimum = amount + amount // 4 if rng.random() < BOUNDED_SHARE else 0
        try:
            is_applied, number = await self._send(client, node, item.key, amount, minimum)
        except DynamoError as error:
            outcome = await self._find_outcome(client, error, is_api=node is not None)
        else:
            before = number - amount * is_applied
            item.observe(number, required)
            item.observe(before, required)
            if is_applied != (before + amount >= minimum):
                raise Violation(f"{before} + {amount} was judged wrongly against {minimum}")
            outcome = Outcome.ACKNOWLEDGED if is_applied else Outcome.NOT_APPLIED
        self._simulation.world.note("increment", item.key, amount, "->", outcome)
        self._counts[f"{API if node else CLIENT}, increments: {outcome}"] += 1
        item.end(amount, outcome)

    async def _send(
        self, client: Client, node: Services | None, key: bytes, amount: int, minimum: int
    ) -> tuple[bool, int]:
        timeout_ms, table = self._rng.choice(TIMEOUTS_MS), client.db.strong(TABLE)
        if node is not None:
            request = ItemName(TABLE, key, b""), Increment(amount, minimum), timeout_ms
            idempotency_key = self._rng.choice(("", f"key {amount}"))
            response = await node.strong.increment(
                *request, codec="msgpack", operation_id=idempotency_key
            )
            return response.verdict == Verdict.APPLIED, response.version
        if self._rng.random() < UPDATE_SHARE:
            table = table.with_codec(UNKNOWN_TO_NODES)
        try:
            return True, await table.increment(key, amount, minimum=minimum, timeout_ms=timeout_ms)
        except OutOfBounds as refusal:
            return False, refusal.value

    async def _find_outcome(self, client: Client, error: DynamoError, *, is_api: bool) -> Outcome:
        failure = to_failure(error)
        if not isinstance(failure.error() if is_api else error, EXPECTED_ERRORS):
            raise Violation(f"an increment was rejected with {error!r}")
        if not failure.unknown:
            return Outcome.NOT_APPLIED
        if not error.operation_id.startswith("key ") and self._rng.random() < LOOKUP_SHARE:
            with suppress(Unavailable, CorruptData):
                known = {"applied": Outcome.ACKNOWLEDGED, "not applied": Outcome.NOT_APPLIED}
                return known.get(await client.db.outcome(error.operation_id), Outcome.UNKNOWN)
        return Outcome.UNKNOWN
