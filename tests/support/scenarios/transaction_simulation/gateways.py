"""Simulated client processes that serve the workload, and their faults."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

from simulator.simulated_loop import ClientProcess, Simulation

from dynamo.testing.cluster.network import DIALER
from dynamo_bench.chaos.transactions.native import EXPECTED_ERRORS, NativeRequests, translate_error
from dynamo_bench.chaos.transactions.workload import Failed
from dynamo_client import Unavailable, connect
from scenarios.transaction_simulation.regions import list_connect_options
from scenarios.transaction_simulation.service import serve

MAINTENANCE_MS = 1500
SLOW_STEP_MS, SLOW_STEP_WEIGHTS = (10, 100, 3000), (60, 39, 1)
DURATIONS_MS = {
    "kill": (20, 300),
    "short pause": (10, 200),
    "pause past the lease": (1300, 3500),
    "pause past the deadlines": (5500, 11_000),
    "short isolation": (100, 1300),
    "long isolation": (1300, 4500),
}


class SimulatedGateway:
    """A client machine. It has the methods of `Gateway`, which run in its current process."""

    hides_expired = True

    def __init__(self, simulation: Simulation, name: str, counts: Counter[str]) -> None:
        self.name, self._simulation, self._counts = name, simulation, counts
        self._process = ClientProcess(name)
        self.requests: NativeRequests | None = None
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._in_flight = 0
        self._rng = simulation.world.rng(f"slow steps of {name}")
        self.maintains = True
        self.regions: dict[str, dict[str, int]] = {}
        """Where it creates each table."""
        self.is_served = False
        """Whether its requests pass through the service, so that its faults are a node's."""
        self.slow_share = 0.0
        """The share of store requests that are delayed, so that others overtake them."""

    def __getattr__(self, method: str) -> Any:
        return partial(self._call, method)

    def start(self) -> None:
        self._process = ClientProcess(self.name)
        self._spawn(self._serve(self._process))

    async def stop(self) -> None:
        self._kill(Random(0))
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def suffer(self, kind: str, rng: Random) -> None:
        """Undergo one fault from its beginning to its end."""
        if self.requests is None:
            return
        self._counts[f"client {kind}"] += 1
        self._counts["requests hit by a client fault"] += self._in_flight
        if kind == "kill":
            self._kill(rng)
            heal = self.start
        elif kind.endswith("isolation"):
            heal = self._isolate(is_outbound=rng.random() < 0.5)
        else:
            self._process.pause()
            heal = self._process.resume
        try:
            await self._simulation.passing(rng.uniform(*DURATIONS_MS[kind]))
        finally:
            heal()

    def _kill(self, rng: Random) -> None:
        """Cut the process off for good, so that nothing of its orderly shutdown has an effect."""
        self._process.is_dead, self.requests = True, None
        for connection in self._simulation.cluster.network.of(self.name):
            if rng.random() < 0.7:
                connection.close(DIALER, "killed")  # what it has sent still arrives
            else:
                connection.abort(DIALER)
        for task in self._tasks:
            task.cancel()

    def _isolate(self, *, is_outbound: bool) -> Callable[[], None]:
        """Hold back all that the process sends, or all that it is sent."""
        cluster = self._simulation.cluster
        routes = [(self.name, n) if is_outbound else (n, self.name) for n in cluster.machines]
        for route in routes:
            cluster.network.silence(*route)

        def heal() -> None:
            for route in routes:
                cluster.network.unsilence(*route)

        return heal

    def _spawn(self, work: Any) -> asyncio.Task[Any]:
        task = asyncio.create_task(work, context=self._process.context.copy())
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    async def _serve(self, process: ClientProcess) -> None:
        seeds = [node.seed for node in self._simulation.cluster.config.nodes]
        options = list_connect_options(self._simulation, self.name)
        while not process.is_dead:
            with suppress(Unavailable):
                async with connect(*seeds, **options) as db:
                    store = db.transactions._engines.renew_local().engine.store
                    for name in ("read", "swap", "get_row", "put_rows", "read_page"):
                        setattr(store, name, partial(self._delay, getattr(store, name)))
                    transactions = serve(db.transactions) if self.is_served else db.transactions
                    self.requests = NativeRequests(transactions, self.regions)
                    if self.maintains:
                        await db.transactions.maintain(interval_ms=MAINTENANCE_MS)
                    await asyncio.Event().wait()
            await self._simulation.passing(100)

    async def _delay(self, request: Any, *arguments: Any, **options: Any) -> Any:
        if self._rng.random() < self.slow_share:
            self._counts["client slow step"] += 1
            (longest_ms,) = self._rng.choices(SLOW_STEP_MS, SLOW_STEP_WEIGHTS)
            await self._simulation.passing(self._rng.uniform(0, longest_ms))
        return await request(*arguments, **options)

    async def _call(self, method: str, *arguments: Any) -> Any:
        if self.requests is None:
            raise Failed("not applied", f"{self.name} is down")
        task = self._spawn(getattr(self.requests, method)(*arguments))
        self._in_flight += 1
        try:
            await asyncio.wait([task])
        finally:
            self._in_flight -= 1
        if task.cancelled():
            raise Failed("unknown", f"{self.name} was killed")
        try:
            return task.result()
        except EXPECTED_ERRORS as error:
            raise translate_error(error) from None
