"""Loads that reach a client's admission control and its slots. They follow the seed's faults.

Every call must succeed, except those of the overload itself. No write may be applied twice.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from simulator.simulated_loop import ClientProcess, Simulation

from dynamo.testing.cluster.store import Violation
from dynamo_client import Database, DynamoError, OutcomeUnknown, Overloaded, Unavailable
from scenarios.availability_simulation.rule import Checker, FailedCall

PRESSURES = ("distant", "blocked", "large_burst", "mixed_timeouts", "blind_puts", "overload")
"""The methods of `Pressure` that a seed draws."""
STEP_MS = 20
ROUND_MS = 100
"""Of a strong item's slowed rounds. It then takes 640 writes a second."""
SETTLE_MS = 10_000

Call = Callable[[int], Awaitable[object]]


class Pressure:
    """One client in a process of its own, which keeps its state from load to load."""

    def __init__(
        self,
        simulation: Simulation,
        process: ClientProcess,
        db: Database,
        checker: Checker,
        counts: Counter[str],
    ) -> None:
        self._simulation = simulation
        self._process = process
        self._db = db
        self._checker = checker
        self._counts = counts
        self._rng = simulation.world.rng("pressure")
        self._nodes = [*simulation.cluster.machines]
        self._strong = db.strong("strong")
        self._key = ""

    async def run(self, name: str) -> None:
        self._counts[f"pressure: {name}"] += 1
        self._key = f"{name} {self._simulation.world.now}"
        await getattr(self, name)()

    async def distant(self) -> None:
        self._set_distance([self._process.name], self._rng.choice((100, 200, 400)))
        await self._offer("get", self._get, per_step=40, steps=50)
        self._set_distance([self._process.name], 0)

    async def blocked(self) -> None:
        async def block() -> None:
            for _ in range(5):
                await self._simulation.passing(self._rng.uniform(1, 100))
                self._process.pause()
                await self._simulation.passing(self._rng.uniform(120, 200))
                self._process.resume()

        outside = ClientProcess("c3").context
        blocking = asyncio.create_task(block(), context=outside)
        await self._offer("get", self._get, per_step=30, steps=60)
        await blocking

    async def large_burst(self) -> None:
        """All on one strong item, whose proposer may pause."""
        size = self._rng.randint(1025, 1300)
        verb = self._rng.choice(("put", "increment"))
        write = partial(getattr(self._strong, verb), self._key, 1, timeout_ms=10_000)
        await asyncio.gather(self._offer(verb, lambda _: write(), size), self._pause_a_node())
        await self._check_version(size, size)

    async def mixed_timeouts(self) -> None:
        """A job takes half of its timeout, beside requests that could not wait for it."""
        self._set_distance(self._nodes, ROUND_MS / 4)
        job = self._offer("job", partial(self._put, timeout_ms=1500), per_step=2000)
        gets = self._offer("get", partial(self._get, timeout_ms=300), per_step=1, steps=50)
        await asyncio.gather(job, gets)
        self._set_distance(self._nodes, 0)

    async def blind_puts(self) -> None:
        carts = self._db.table("siblings", merge=lambda carts: sorted(set().union(*carts)))
        size = self._rng.choice((130, 300))
        puts = self._offer("put", lambda at: carts.put(self._key, [at], timeout_ms=5000), size)
        await asyncio.gather(puts, self._pause_a_node())
        if (await carts.get(self._key)).value != [*range(size)] and not self._checker.failed:
            raise Violation(f"a cart lacks some of its {size} products")

    async def overload(self) -> None:
        """Twice the capacity of one item, then a burst that the idle cluster can serve."""
        results = Counter[type]()

        async def put(number: int) -> None:
            try:
                results[type(await self._put(number))] += 1
            except Unavailable as error:
                results[type(error)] += 1

        self._set_distance(self._nodes, ROUND_MS)
        await self._offer("put", put, per_step=26, steps=100)
        self._set_distance(self._nodes, 0)
        if not results[Overloaded]:
            raise Violation(f"an overload refused nothing: {results}")
        await self._simulation.passing(self._rng.choice((ROUND_MS, 1000)))
        await self._offer("get after an overload", self._get, per_step=1100)
        await self._check_version(results[int], results[int] + results[OutcomeUnknown])

    async def _get(self, number: int, timeout_ms: float = 1000) -> object:
        return await self._db.table("lww").get(f"key {number % 100}", timeout_ms=timeout_ms)

    async def _put(self, number: int, timeout_ms: float = 1000) -> int:
        return await self._strong.put(self._key, number, timeout_ms=timeout_ms)

    async def _offer(self, name: str, call: Call, per_step: int, steps: int = 1) -> None:
        """Calls that fall due while the process is paused are made afterwards."""
        world = self._simulation.world
        began_ms = world.now
        async with asyncio.TaskGroup() as tasks:
            for step in range(steps):
                if began_ms + step * STEP_MS > world.now:
                    await self._simulation.passing(began_ms + step * STEP_MS - world.now)
                for number in range(step * per_step, (step + 1) * per_step):
                    tasks.create_task(self._record(name, call, number))

    async def _record(self, name: str, call: Call, number: int) -> None:
        world = self._simulation.world
        from_ms = world.now
        try:
            await call(number)
        except DynamoError as error:
            self._checker.failed.append(FailedCall(name, self._key, from_ms, world.now, error))

    async def _pause_a_node(self) -> None:
        machine = self._simulation.cluster.machines[self._rng.choice(self._nodes)]
        await self._simulation.passing(self._rng.uniform(0, 10))
        machine.process.paused = True
        await self._simulation.passing(self._rng.choice((0, 120, 600)))
        machine.resume()

    async def _check_version(self, least: int, most: int) -> None:
        """A new item's versions may start above 0, after other items were collected."""
        floor = await self._strong.put(f"{self._key} floor", 0) - 1
        version = (await self._strong.get(self._key)).version
        if not least <= version <= most + floor and not self._checker.failed:
            raise Violation(f"{least} to {most} writes made version {version} of {self._key!r}")

    def _set_distance(self, machines: list[str], round_trip_ms: float) -> None:
        network = self._simulation.cluster.network
        for one in machines:
            for other in {*self._nodes} - {one}:
                network.route(one, other).wan_ms = round_trip_ms / 2
                network.route(other, one).wan_ms = round_trip_ms / 2


def _list_held_slots(db: Database) -> dict[str, Any]:
    router = db._router
    held = {
        "calls": router.calls.in_flight - len(router.calls.long_polls),
        "grouped requests": router.calls.grouped,
        "waiting writes": router.calls.waiting_writes,
        "bytes of large writes": router.calls.large_write_bytes,
        "writers of items": router.slots.writers,
        "a busy period": router.calls.admission,
        **{f"requests at {node}": peer.in_flight for node, peer in router.links.peers.items()},
    }
    return {name: count for name, count in held.items() if count}


async def check_slots_are_free(simulation: Simulation, db: Database) -> None:
    """Raise Violation unless the idle client soon holds nothing. Its probes come and go."""
    until_ms = simulation.world.now + SETTLE_MS
    while _list_held_slots(db):
        if simulation.world.now > until_ms:
            raise Violation(f"an idle client still holds slots: {_list_held_slots(db)}")
        await simulation.passing(STEP_MS)
