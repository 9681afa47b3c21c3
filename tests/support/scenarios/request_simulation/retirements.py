"""Touch an item, and then replace it with a shorter TTL, which no late attempt may extend."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import pytest
from simulator.simulated_loop import Simulation

from dynamo.errors import CorruptData, Unavailable
from dynamo.messages.strong import STRONG_TOUCH
from dynamo.messages.ttl import GET_AND_TOUCH, TOUCH
from dynamo.testing.cluster.network import Connection, Messages
from dynamo.testing.cluster.store import Violation
from dynamo_client import Database
from scenarios.request_simulation.edits import THINK_MS, UNIT_S
from scenarios.request_simulation.workload import RETRY_MS, Client

TABLES = "strong", "siblings", "lww", "sloppy", "crdt"
SHORT, LONG = 1, 3
"""TTLs, in units."""
HELD_SHARE = 0.5


def open_table(db: Database, name: str):
    return db.strong(name) if name == "strong" else db.table(name)


def count_units_left(db: Database, item) -> int:
    return round((item.expires_at.timestamp() - db.time_ms() / 1000) / UNIT_S) if item.found else 0


async def write(db: Database, name: str, key: str, value: str, context=None):
    """Write with the short TTL, and return a context."""
    table, ttl = open_table(db, name), SHORT * UNIT_S
    if name == "crdt":
        return await table.map(key, ttl=ttl).register("state").put(value)
    return await table.put(key, value, *[context] * (name != "strong"), ttl=ttl)


class Retirements:
    def __init__(self, simulation: Simulation, clients: list[Client], counts: Counter[str]) -> None:
        self._simulation, self._clients, self._counts = simulation, clients, counts
        self._rng = simulation.world.rng("retirements")
        self._retired: list[tuple[str, str]] = []
        self._keys = 0
        self._held: dict[str, Callable[[], None]] = {}

    def hold_back_touches(self, patch: pytest.MonkeyPatch) -> None:
        """Delay some attempts until their item is retired.

        Faults seldom do that: a pause that outlasts the failover usually closes the link too.
        """
        send = Connection.send

        def hold(link: Connection, side: int, sent: Messages, reliable: bool = False) -> None:
            if sent and sent[-1][0] in (TOUCH, GET_AND_TOUCH, STRONG_TOUCH):
                key = sent[-1][5].decode()
                if key not in self._held and self._rng.random() < HELD_SHARE:
                    self._held[key], sent = partial(send, link, side, sent[-1:]), sent[:-1]
            if sent:
                send(link, side, sent, reliable=reliable)

        patch.setattr(Connection, "send", hold)

    async def work(self, until_ms: float) -> None:
        """Retire one item after another."""
        while self._simulation.world.now < until_ms:
            await self._simulation.passing(self._rng.uniform(0, THINK_MS))
            self._keys += 1
            client, name = self._rng.choice(self._clients), self._rng.choice(TABLES)
            retirement = self._retire(client.db, name, f"retired{self._keys}")
            with suppress(Unavailable, CorruptData):
                await asyncio.create_task(retirement, context=client.context)

    async def read_all(self) -> None:
        """Check every retired item of a healed cluster."""
        for name, key in self._retired:
            client = self._clients[0]
            await asyncio.create_task(self._check(client.db, name, key), context=client.context)

    async def _retire(self, db: Database, name: str, key: str) -> None:
        table, context = open_table(db, name), None
        if name != "crdt" and self._rng.random() < 0.5:  # no change shortens a document's TTL
            context = await write(db, name, key, "valid")
        if self._rng.random() < 0.5:
            await table.touch(key, ttl=LONG * UNIT_S)
        elif count_units_left(db, await table.get_and_touch(key, ttl=LONG * UNIT_S)) == SHORT:
            raise Violation(f"a touch returned {key} of {name} without extending it")
        await write(db, name, key, "retired", context)
        self._retired.append((name, key))
        if deliver := self._held.pop(key, None):
            deliver()
            self._counts["touches: late attempts"] += 1

    async def _check(self, db: Database, name: str, key: str) -> None:
        while True:
            with suppress(Unavailable, CorruptData):
                item = await open_table(db, name).get(key)
                break
            await self._simulation.passing(RETRY_MS)
        is_stale = name != "strong" and "valid" in item.values  # R + W may be at most N
        if count_units_left(db, item) == LONG and not is_stale:
            raise Violation(f"a late touch extended {key} of {name}")
