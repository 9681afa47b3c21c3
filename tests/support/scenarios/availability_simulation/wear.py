"""Loads that wear a client or an item down. Each begins just before a fault.

All stay below capacity: no item exceeds a limit, a burst is finite, and calls that take turns on an
item are few enough for all to have theirs within a fraction of the timeout.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import NamedTuple

from simulator.simulated_loop import Simulation

from dynamo.coordination.writes.documents import ENTRIES_MAX
from dynamo_client import Database, DynamoError
from dynamo_client._cluster.budget import TokenBucket
from scenarios.availability_simulation.calls import STORED_KEYS, Calls
from scenarios.availability_simulation.rule import Checker, FailedCall

WORN_KEY = "worn"
"""The key of the hot item and, with other sort keys, of the items near their limits."""
SHARED = {
    "siblings": ("update", "get and touch"),
    "lww": ("put", "put", "update", "get and touch"),
    "crdt": ("counter add", "set add", "register put", "maximum put", "atomic"),
    "strong": ("put", "put", "increment", "touch"),
    "mapping": ("put", "increment", "pop"),
}
"""The writes of which any number may use one item at once."""
IN_TURNS = {
    "strong": ("update", "lock"),
    "transactional": ("put", "update", "transact"),
    "restricted": ("put", "transact"),
}
BURSTING = ("put", "put", "get", "get and touch", "set add", "counter add", "increment")
HOT_CALLERS, HOT_MS, THINK_MS = 24, 220.0, 32.0
"""For each client."""
IDS_PER_WRITE = {"crdt atomic": 3}
"""Such writes are as many times rarer, so that the ids of one failover fit the item's window."""
CROWD, TURNS, DISTANT_TURNS = 130, 12, 3
BURSTS, TRANSACTIONAL_BURST = (220, 400), 40
VOLLEY_SORTS, VOLLEY_MS = 10, (-5.0, 15.0)
"""Its calls are sent at these times from the start of the fault."""
ADDING_MS = 50.0
ADDITIONS, BLOCK, BLOCK_MAX = 6, 4, 64
"""The writes by which an item nears its limit during one fault, and the members in each."""


class Client(NamedTuple):
    db: Database
    calls: Calls


class Load:
    """The first client makes all calls. The others only share its hot item."""

    def __init__(
        self, simulation: Simulation, clients: list[Client], checker: Checker, counts: Counter[str]
    ) -> None:
        self._simulation, self._world, self._clients = simulation, simulation.world, clients
        self._checker, self._counts, self._rng = checker, counts, simulation.world.rng("load")
        self._db, self._calls = clients[0]
        self._numbers = count()

    async def send_any(self) -> None:
        await self._send(self._rng.choice([*self._calls]), "background")

    async def volley(self, lead_ms: float) -> None:
        """Have calls of a few sorts in flight before the fault begins, and just after."""

        async def send(name: str) -> None:
            await self._simulation.passing(max(0.0, lead_ms + self._rng.uniform(*VOLLEY_MS)))
            await self._send(name, "volley")

        await asyncio.gather(*map(send, self._rng.choices([*self._calls], k=VOLLEY_SORTS) * 3))

    def empty_budgets(self) -> None:
        for bucket in vars(self._db._router.calls).values():
            while isinstance(bucket, TokenBucket) and bucket.spend():
                pass

    async def burst(self, kind: str) -> None:
        names = [f"{kind} {verb}" for verb in BURSTING if f"{kind} {verb}" in self._calls]
        name = self._rng.choice(names)
        size = self._rng.choice(BURSTS) if kind in SHARED else TRANSACTIONAL_BURST
        keys = [self._create_key() for _ in range(size)]
        await asyncio.gather(*(self._send(name, "burst", key) for key in keys))

    async def hot_item(self, kind: str) -> None:
        name, until_ms = f"{kind} {self._rng.choice(SHARED[kind])}", self._world.now + HOT_MS
        think_ms = THINK_MS * IDS_PER_WRITE.get(name, 1)

        async def repeat(client: Client) -> None:
            while self._world.now < until_ms:
                await self._simulation.passing(self._rng.uniform(0, think_ms))
                await self._record(name, "hot item", partial(client.calls[name], WORN_KEY))

        await asyncio.gather(*map(repeat, self._clients * HOT_CALLERS))

    async def crowd(self, kind: str) -> None:
        verb = self._rng.choice((*SHARED.get(kind, ()), *IN_TURNS.get(kind, ())))
        name = f"{kind} {verb}"
        turns = DISTANT_TURNS if self._simulation.cluster.config.regions else TURNS
        size = turns if verb in IN_TURNS.get(kind, ()) else CROWD // IDS_PER_WRITE.get(name, 1)
        await asyncio.gather(*(self._send(name, "crowd", WORN_KEY) for _ in range(size)))

    async def full_item(self, kind: str) -> None:
        """Add to the item that `fill` has prepared, or write the largest value."""

        async def add() -> None:
            await self._simulation.passing(self._rng.uniform(0, ADDING_MS))
            await self._add(kind, BLOCK if kind == "crdt" else 1)

        if kind in ("crdt", "siblings"):
            await asyncio.gather(*(add() for _ in range(ADDITIONS)))
        else:
            table = self._db.strong(kind) if kind == "strong" else self._db.table(kind)
            value = bytes(self._simulation.cluster.config.limits.value_bytes_max - 16)
            put = partial(table.put, WORN_KEY, value, sort_key="full")
            await self._record(f"{kind} put", "full item", put)

    async def fill(self, kind: str, faults: int) -> None:
        """Fill an item, but for the room that so many calls of `full_item` and `top_up` need."""
        if kind == "crdt":
            missing = ENTRIES_MAX - faults * ADDITIONS * BLOCK - 1
            for start in range(0, missing, BLOCK_MAX):
                await self._add(kind, min(BLOCK_MAX, missing - start))
        elif kind == "siblings":
            siblings_max = self._simulation.cluster.config.limits.siblings_max
            for _ in range(siblings_max - faults * ADDITIONS - 1):
                await self._add(kind, 1)

    async def top_up(self, kind: str) -> None:
        """Use the last of the room, which no repeated attempt may have taken."""
        if kind in ("crdt", "siblings"):
            await self._add(kind, 1)

    async def _add(self, kind: str, members: int) -> None:
        table = self._db.table(kind)

        async def add_members() -> None:
            async with table.set(WORN_KEY, sort_key="full").atomic() as block:
                for _ in range(members):
                    await block.add(next(self._numbers))

        if kind == "crdt":
            await self._record("crdt atomic", "full item", add_members)
        else:
            add_sibling = partial(table.put, WORN_KEY, next(self._numbers), sort_key="full")
            await self._record("siblings put", "full item", add_sibling)

    def _create_key(self) -> str:
        return f"key {next(self._numbers)}"

    async def _send(self, name: str, load: str, key: str = "") -> None:
        if not key:
            is_new = name.startswith("cluster") or self._rng.random() < 0.5
            key = self._create_key() if is_new else self._rng.choice(STORED_KEYS)
        await self._record(name, load, partial(self._calls[name], key))

    async def _record(self, name: str, load: str, call: Callable[[], Awaitable[object]]) -> None:
        from_ms = self._world.now
        self._world.note(f"{name} ({load}) begins")
        try:
            await call()
        except DynamoError as error:
            self._world.note(f"{name} ({load}) of {from_ms:.1f} fails: {error}")
            self._checker.failed.append(FailedCall(name, load, from_ms, self._world.now, error))
        else:
            self._counts[f"available calls: {name.split()[0]}"] += 1


WEARS = {
    "burst": (*SHARED, "transactional", "restricted"),
    "hot_item": (*SHARED,),
    "crowd": (*SHARED, "transactional", "restricted"),
    "full_item": ("siblings", "lww", "crdt", "strong"),
}
"""The methods of `Load` that a seed draws, and the kinds that each applies to."""
