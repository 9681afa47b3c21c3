"""Concurrent sets, pops and expires of one key of a mapping after another.

Call i stores the value i, or gives it a TTL of i units. A read therefore shows which set and which
expire came last, and no key expires during a run.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from math import inf

from simulator.simulated_loop import Simulation

from dynamo.errors import CorruptData, Unavailable
from dynamo.testing.checkers.linearizability import Call, is_linearizable
from dynamo.testing.cluster.store import Violation
from dynamo_node.api.errors import to_failure
from scenarios.request_simulation.history import Kind
from scenarios.request_simulation.workload import RETRY_MS, Client

TABLE = Kind.STRONG.value
PER_ITEM, THINK_MS = 16, 20.0
UNIT_S = 100 * 86_400
ACTIONS = "set", "set", "pop", "pop", "expire", "get"
MISSING = 0, 0
"""A state is the value and its TTL in units."""


def step(state: tuple[int, int], call: Call) -> tuple[int, int] | None:
    (action, number), value = call.request, state[0]
    after, result = {
        "set": ((number, number), True),
        "pop": (MISSING, value),
        "expire": ((value, number) if value else MISSING, bool(value)),
        "get": (state, state),
    }[action]
    return after if call.result in (None, result) else None


class Edits:
    def __init__(self, simulation: Simulation, clients: list[Client], counts: Counter[str]) -> None:
        self._simulation, self._clients, self._counts = simulation, clients, counts
        self._rng = simulation.world.rng("edits")
        self._histories: dict[str, list[Call]] = {}
        self._numbers: list[int] = []
        """Those left for the newest key. They are shuffled, so that some expires shorten a TTL."""

    async def work(self, until_ms: float) -> None:
        """Make one call after another."""
        while self._simulation.world.now < until_ms:
            await self._simulation.passing(self._rng.uniform(0, THINK_MS))
            if not self._numbers:
                self._numbers = self._rng.sample(range(1, PER_ITEM + 1), PER_ITEM)
                self._histories[f"edit{len(self._histories)}"] = []
            request = self._rng.choice(ACTIONS), self._numbers.pop()
            with suppress(Unavailable, CorruptData):
                await self._record(next(reversed(self._histories)), request)

    async def read_all(self) -> None:
        """Check every key of a healed cluster."""
        for key, calls in self._histories.items():
            while True:
                with suppress(Unavailable, CorruptData):
                    await self._record(key, ("get", 0))
                    break
                await self._simulation.passing(RETRY_MS)
            if not is_linearizable(calls, MISSING, step):
                raise Violation(f"the edits of {key} are not linearizable: {calls}")

    async def _record(self, key: str, request: tuple[str, int]) -> None:
        world, client = self._simulation.world, self._rng.choice(self._clients)
        began_ms, calls = world.now, self._histories[key]
        try:
            result = await asyncio.create_task(_send(client, key, *request), context=client.context)
        except (Unavailable, CorruptData) as error:
            if to_failure(error).unknown:
                calls.append(Call(began_ms, inf, request, None))
            raise
        world.note("edit", key, request, "->", result)
        self._counts[f"mapping: {request[0]}"] += 1
        calls.append(Call(began_ms, world.now, request, result))


async def _send(client: Client, key: str, action: str, number: int) -> object:
    mapping = client.db.mapping(TABLE)
    if action == "set":
        await mapping.set(key, number, number * UNIT_S)
        return True
    if action == "pop":
        return await mapping.pop(key, 0)
    if action == "expire":
        return await mapping.expire(key, number * UNIT_S)
    if not (item := await client.db.strong(TABLE).get(key)):
        return MISSING
    return item.value, round((item.expires_at.timestamp() - client.db.time_ms() / 1000) / UNIT_S)
