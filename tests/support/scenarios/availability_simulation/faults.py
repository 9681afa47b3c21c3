"""The faults of one node. Each returns once the node is healthy again."""

from collections.abc import Callable
from math import inf

from simulator.simulated_loop import CLIENT, Simulation
from simulator.simulated_service import NodeService

from dynamo.messages.events import Tick

DURATIONS_MS = {
    "pause": (40, 120, 120, 300, 600, 600, 1500, 2500),
    "stop": (0, 300, 1200),
    "kill": (0, 300, 1200),
    "slow_links": (300, 1500),
}
DELAYS_MS = (10, 50, 200, 600)
"""The mean delays of a slow link."""
CLOSING_MS = (0, 10, 50, 50)
"""A stopping node refuses requests for this long while it closes its servers."""
POLL_MS = 2.0


class NodeFaults:
    def __init__(self, simulation: Simulation, node: str, service: NodeService) -> None:
        self._simulation, self._service = simulation, service
        self._machine = simulation.cluster.machines[node]
        self._rng = simulation.world.rng(f"faults of {node}")
        self.closed_ms = inf

    async def pause(self, duration_ms: float) -> None:
        loses_links = duration_ms > self._simulation.cluster.config.timing.idle_timeout_ms
        if loses_links:
            self._machine.pause()
        else:  # `Machine.pause` would time the links out during a later pause
            self._machine.process.paused = True
        self._service.process.pause()
        await self._simulation.passing(duration_ms)
        self._machine.resume()
        self._service.process.resume()
        if loses_links:
            await self._wait_until(self._machine.is_serving)

    async def stop(self, duration_ms: float) -> None:
        process = self._machine.process
        process.core.drain()
        process.feed(Tick())
        await self._simulation.passing(self._rng.choice(CLOSING_MS))
        process.drain()
        await self._wait_until(lambda: not process.alive)
        self.closed_ms = self._simulation.world.now
        await self.kill(duration_ms)

    async def kill(self, duration_ms: float) -> None:
        self._machine.kill()
        self._machine.is_dead = True  # or its supervisor would restart it early
        self._service.process.pause()
        await self._simulation.passing(duration_ms)
        self._machine.is_dead = False
        self._machine.start()
        await self._wait_until(self._machine.process.accepts)
        self._service.process.resume()
        self._service.attach()
        await self._wait_until(self._machine.is_serving)

    async def slow_links(self, duration_ms: float) -> None:
        """Delay the node's links to its peers, to the clients, or both."""
        cluster, node = self._simulation.cluster, self._machine.name
        peers = [each for each in cluster.machines if each != node]
        others = self._rng.choice((peers, [CLIENT], [*peers, CLIENT]))
        routes = [cluster.network.route(*at) for to in others for at in ((node, to), (to, node))]
        delay_ms = self._rng.choice(DELAYS_MS)
        for route in routes:
            route.delay_ms += delay_ms
        await self._simulation.passing(duration_ms)
        for route in routes:
            route.delay_ms -= delay_ms
        await self._simulation.passing(2 * delay_ms)  # until the last slow message has arrived

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._simulation.passing(POLL_MS)
