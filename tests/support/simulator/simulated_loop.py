"""Run the real client against the simulator, to test sessions, consumer groups and snapshots.

    dynamo_client ── socket pair ──▶ _Bridge ── simulated network ──▶ node

The event loop uses simulated time, which advances only while every task is waiting. Tasks and
callbacks belong to the `ClientProcess` of their context, which can be paused or killed as a whole.
"""

import asyncio
import logging
import selectors
import socket
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest

from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.network import DIALER, Connection, Messages
from dynamo.testing.cluster.world import World
from dynamo.testing.faults.scheduler import KINDS, FaultScheduler
from dynamo.testing.runner.scenario import STEP_MS, ScenarioConfig, build_cluster_config
from dynamo.transactions.storage.port import Store
from dynamo.transactions.storage.retrying import RetryingStore
from dynamo.wire import Callbacks, Hello, Link, LinkLimits
from dynamo_client import Database, connect
from dynamo_client._cluster.connections import JITTER
from dynamo_client.transactions.cluster_store import ClusterStore

T = TypeVar("T")

CLIENT = "c1"
GRAIN_MS = 0.5
AS_OVER_TCP = tuple(kind for kind in KINDS if kind not in ("duplication", "reordering"))
"""All fault kinds except those that TCP hides from a client."""


class ClientProcess:
    """A process on the client machine `name`. Code belongs to it by running in its `context`."""

    def __init__(self, name: str) -> None:
        self.name, self.is_dead, self.pauses = name, False, 0
        self.held: list[asyncio.Handle] = []
        self.context = copy_context()
        self.context.run(_PROCESS.set, self)

    def pause(self) -> None:
        """SIGSTOP. Pauses may overlap."""
        self.pauses += 1

    def resume(self) -> None:
        self.pauses -= 1
        held, self.held = self.held, []
        for handle in held:
            asyncio.get_running_loop()._ready.append(handle)


_PROCESS: ContextVar[ClientProcess | None] = ContextVar("process", default=None)


class Simulation:
    """A seeded cluster and its fault scheduler."""

    def __init__(self, seed: int, shape: ScenarioConfig, *, begins_ms: float = 0.0) -> None:
        self.world = World(seed)
        self.world.has_cold_disks = shape.cold_disks
        self.world.run_until(begins_ms)
        self._until_ms = begins_ms + shape.limit_ms
        config = build_cluster_config(shape, shape.nodes + shape.spares)
        self.cluster = Cluster(self.world, config, self, shape.options, shape.spares)
        self.faults = FaultScheduler(self.cluster, shape.tracks, shape.kinds, shape.gap_ms)
        self.links: dict[Link, None] = {}
        self.has_upkeep = False
        """Simulated nodes maintain transactional tables only within `run_upkeep`."""
        self.reads_together = False
        """Unless set, each register has a read of its own, which a scenario can delay."""
        self.get_protocol: Callable[[str], int] = lambda node: PROTOCOL_MAX
        """Returns the newest version that a node offers to clients."""

    def check_reported_outcome(self, *_: object) -> None:
        """Ignore write results: these tests check what clients read."""

    def run(self, scenario: Callable[[Simulation, Database], Awaitable[T]]) -> T:
        """Start the nodes, connect a client and run the scenario."""
        JITTER.seed(self.world.seed)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("os.urandom", self.world.rng("names of clients").randbytes)
            patch.setattr(RetryingStore, "has_node_upkeep", self._has_node_upkeep)
            if not self.reads_together:
                patch.setattr(ClusterStore, "read_direct", Store.read_direct)
            clock = SimpleNamespace(monotonic=lambda: self.world.now / 1000)
            for module in ("link", "sender"):
                patch.setattr(f"dynamo.wire.{module}.time", clock)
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

    async def _has_node_upkeep(self) -> bool:
        return self.has_upkeep

    async def _connected(self, scenario: Callable[[Simulation, Database], Awaitable[T]]) -> T:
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


@contextmanager
def fail_on_logged_errors() -> Iterator[None]:
    """Fail at the end if a callback or background task has logged an unexpected exception."""
    errors: list[logging.LogRecord] = []
    handler = logging.Handler(logging.ERROR)
    handler.emit = errors.append
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(logging.getLogger(), "handlers", [handler])
        yield
    assert not errors, logging.Formatter().format(errors[0])


class _Bridge:
    """Relays messages between a real client link and a simulated connection."""

    def __init__(self, simulation: Simulation, host: str, port: int) -> None:
        cluster = simulation.cluster
        nodes = {each.address: each.name for each in cluster.config.members if each.port == port}
        (node,) = [nodes[host]] if host in nodes else nodes.values()
        process = cluster.accepting(node)
        client = _PROCESS.get() or ClientProcess(CLIENT)
        if process is None or client.is_dead or not cluster.network.reaches(client.name, node):
            raise ConnectionRefusedError(f"{node} is not reached")
        connection = cluster.network.connect((client.name, node), (self, process))
        process.links.accept_client(connection)
        hello = Hello("node", node, cluster.config.fingerprint(), durability="fsync")
        real = process.handshake.build_hello(Hello("client", "", b""), process.clock.instant())
        hello = hello._replace(
            epoch=real.epoch, votes=real.votes, active_protocol=real.active_protocol
        )
        callbacks = Callbacks(
            lambda _: hello._replace(version_max=simulation.get_protocol(node)),
            lambda *_: None,
            lambda _, messages: connection.send(DIALER, tuple(messages)),
            lambda *_: connection.close(DIALER, "the client has left"),
        )
        self.link = Link(callbacks, LinkLimits(), dialing=False, among=simulation.links)
        self._loop, self._context = asyncio.get_running_loop(), copy_context()

    def received(self, connection: Connection, messages: Messages, sent_ms: float) -> None:
        for message in messages:
            self._loop.call_soon(self.link.send, message, context=self._context)

    def lost(self, connection: Connection, reason: str) -> None:
        self._loop.call_soon(self.link.abort, reason, context=self._context)


class _ReadyQueue(deque[asyncio.Handle]):
    """Holds back the callbacks of paused processes."""

    def append(self, handle: asyncio.Handle) -> None:
        process = handle._context.get(_PROCESS)
        if process is not None and process.pauses:
            process.held.append(handle)
        else:
            super().append(handle)


class _Loop(asyncio.SelectorEventLoop):
    """An event loop without real time, threads or network connections."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        ready = _ReadyQueue()
        super().__init__(_Selector(simulation.world, ready))
        self._ready = ready

    def _add_callback(self, handle: asyncio.Handle) -> None:
        """Let even a paused process empty its sockets, which would otherwise stop the clock."""
        if not handle.cancelled():
            deque.append(self._ready, handle)

    def time(self) -> float:
        return self._simulation.world.now / 1000

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:
        done = self.create_future()
        done.set_result(func(*args))
        return done

    async def create_connection(self, factory: Any, host: str, port: int) -> Any:
        bridge = _Bridge(self._simulation, host, port)
        ours, theirs = socket.socketpair()
        try:
            await self.connect_accepted_socket(lambda: bridge.link, theirs)
        except asyncio.CancelledError:
            ours.close()
            raise
        return await super().create_connection(factory, sock=ours)


class _Selector(selectors.DefaultSelector):
    """Advances the simulation instead of blocking."""

    def __init__(self, world: World, callbacks: _ReadyQueue) -> None:
        super().__init__()
        self._world, self._callbacks = world, callbacks

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(0)
        until_ms = self._world.now + (GRAIN_MS if timeout is None else 1000 * timeout)
        while not ready and not self._callbacks and timeout != 0:
            self._world.run_until(self._world.now + GRAIN_MS)
            if self._world.now + GRAIN_MS > until_ms:  # the loop decides whether its timer is due
                break
        return ready
