"""Run the real client against the simulator, to test sessions, consumer groups and snapshots.

    dynamo_client ── socket pair ──▶ _Bridge ── simulated network ──▶ node

The event loop uses simulated time, which advances only while every task is waiting.
"""

import asyncio
import selectors
import socket
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import pytest

from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.network import DIALER, Connection, Messages
from dynamo.testing.cluster.world import World
from dynamo.testing.faults.scheduler import KINDS, FaultScheduler
from dynamo.testing.runner.scenario import STEP_MS, ScenarioConfig, build_cluster_config
from dynamo.wire import Callbacks, Hello, Link, LinkLimits
from dynamo_client import Database, connect
from dynamo_client._cluster.connections import JITTER

T = TypeVar("T")

CLIENT = "c1"
GRAIN_MS = 0.5
AS_OVER_TCP = tuple(kind for kind in KINDS if kind not in ("duplication", "reordering"))
"""All fault kinds except those that TCP hides from a client."""


class Simulation:
    """A seeded cluster and its fault scheduler."""

    def __init__(self, seed: int, shape: ScenarioConfig, *, begins_ms: float = 0.0) -> None:
        self.world = World(seed)
        self.world.run_until(begins_ms)
        self._until_ms = begins_ms + shape.limit_ms
        config = build_cluster_config(shape, shape.nodes + shape.spares)
        self.cluster = Cluster(self.world, config, self, shape.options, shape.spares)
        self.faults = FaultScheduler(self.cluster, shape.tracks, shape.kinds, shape.gap_ms)
        self.links: dict[Link, None] = {}

    def check_reported_outcome(self, *_: object) -> None:
        """Ignore write results: these tests check what clients read."""

    def run(self, scenario: Callable[["Simulation", Database], Awaitable[T]]) -> T:
        """Start the nodes, connect a client and run the scenario."""
        JITTER.seed(self.world.seed)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("os.urandom", self.world.rng("names of clients").randbytes)
            with asyncio.Runner(loop_factory=lambda: _Loop(self)) as runner:
                return runner.run(self._connected(scenario))

    def hurt(self) -> None:
        """Start injecting faults."""
        self.faults.begin([CLIENT])

    async def healed(self) -> None:
        """Stop the faults and wait until the cluster is idle."""
        self.faults.stop()
        await self.until(self.cluster.is_quiet)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition, up to the run's time limit."""
        while not condition():
            await self.passing(STEP_MS)

    async def passing(self, time_ms: float) -> None:
        """Sleep in simulated time."""
        await asyncio.wait([asyncio.get_running_loop().create_future()], timeout=time_ms / 1000)

    async def _connected(self, scenario: Callable[["Simulation", Database], Awaitable[T]]) -> T:
        for machine in self.cluster.machines.values():
            machine.start()
        try:
            async with asyncio.timeout_at(self._until_ms / 1000):
                await self.until(self.cluster.is_quiet)
                async with connect(self.cluster.config.nodes[0].seed, timeout_ms=400) as db:
                    return await scenario(self, db)
        finally:
            for link in [*self.links]:
                link.abort("the run is over")
            await self.passing(GRAIN_MS)


class _Bridge:
    """Relays messages between a real client link and a simulated connection."""

    def __init__(self, simulation: Simulation, port: int) -> None:
        cluster = simulation.cluster
        (node,) = [each.name for each in cluster.config.nodes if each.port == port]
        process = cluster.accepting(node)
        if process is None or not cluster.network.reaches(CLIENT, node):
            raise ConnectionRefusedError(f"{node} is not reached")
        connection = cluster.network.connect((CLIENT, node), (self, process))
        process.links.accept_client(connection)
        callbacks = Callbacks(
            lambda _: Hello("node", node, cluster.config.fingerprint(), durability="fsync"),
            lambda *_: None,
            lambda _, messages: connection.send(DIALER, tuple(messages)),
            lambda *_: connection.close(DIALER, "the client has left"),
        )
        self.link = Link(callbacks, LinkLimits(), dialing=False, among=simulation.links)
        self._loop = asyncio.get_running_loop()

    def received(self, connection: Connection, messages: Messages, sent_ms: float) -> None:
        for message in messages:
            self._loop.call_soon(self.link.send, message)

    def lost(self, connection: Connection, reason: str) -> None:
        self._loop.call_soon(self.link.abort, reason)


class _Loop(asyncio.SelectorEventLoop):
    """An event loop without real time, threads or network connections."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        super().__init__(_Selector(simulation.world))

    def time(self) -> float:
        return self._simulation.world.now / 1000

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:
        done = self.create_future()
        done.set_result(func(*args))
        return done

    async def create_connection(self, factory: Any, host: str, port: int) -> Any:
        bridge = _Bridge(self._simulation, port)
        ours, theirs = socket.socketpair()
        try:
            await self.connect_accepted_socket(lambda: bridge.link, theirs)
        except asyncio.CancelledError:
            ours.close()
            raise
        return await super().create_connection(factory, sock=ours)


class _Selector(selectors.DefaultSelector):
    """Advances the simulation instead of blocking."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(0)
        if not ready and timeout != 0:
            self._world.run_until(self._world.now + GRAIN_MS)
        return ready
