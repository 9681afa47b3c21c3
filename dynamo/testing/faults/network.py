"""Network faults between machines, including clients."""

from collections.abc import Callable
from random import Random
from typing import ClassVar

from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.network import Route

EPISODE_MS = (50.0, 900.0)
FLAP_MS = (15.0, 120.0)
"""How long a flapping link stays up, or down, at a time."""

ECHO_MS = 1000.0
ISOLATION_MS = (2000.0, 4000.0)
"""Long enough for a value with a short TTL to expire on every clock."""

Heal = Callable[[], None]
Episode = tuple[float, Heal]
"""An active fault: its duration in ms and the function that ends it."""


class NetworkFaults:
    KINDS: ClassVar = (
        "delay",
        "loss",
        "duplication",
        "reordering",
        "partition",
        "one-way",
        "flapping",
        "echo",
        "isolation",
    )
    OPTIONAL: ClassVar = ("echo", "isolation")
    """Kinds that only some scenarios ask for."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._world, self._network = cluster, cluster.world, cluster.network
        self.rng: Random = self._world.rng("network faults")
        self._machines: list[str] = list(cluster.machines)
        self.clients: list[str] = []

    def delay(self) -> Episode:
        extra = self.rng.choice((2.0, 10.0, 50.0))
        return self._on_routes(lambda route, on: setattr(route, "delay_ms", extra * on))

    def duplication(self) -> Episode:
        return self._on_routes(
            lambda route, on: setattr(route, "duplicate", 0.2 * on), clients=False
        )

    def echo(self) -> Episode:
        """Deliver messages between nodes a second time, much later."""

        def change(route: Route, on: int) -> None:
            route.duplicate, route.echo_ms = 0.5 * on, ECHO_MS * on

        return self._on_routes(change, clients=False)

    def reordering(self) -> Episode:
        return self._on_routes(lambda route, on: setattr(route, "reorder", 0.3 * on))

    def loss(self) -> Episode:
        """Break some of a machine's connections, and block some of those routes."""
        rng, network = self.rng, self._network
        machine = self._choose_machine()
        cut = []
        for other in [*self._machines, *self.clients]:
            if other == machine or rng.random() < 0.4:
                continue
            notice = self._notice_ms(rng)
            for connection in network.between(machine, other):
                connection.break_("connection reset", notice)
            if rng.random() < 0.5:
                cut.append(network.route(machine, other))
        for route in cut:
            route.blocked += 1

        def heal() -> None:
            for route in cut:
                route.blocked -= 1

        return self._draw_duration_ms(), heal

    def partition(self) -> Episode:
        """Split machines and clients into two groups."""
        return self._draw_duration_ms(), self._cut(self._draw_partition(), self.rng)

    def isolation(self) -> Episode:
        """Cut one machine off from the others, but not from the clients."""
        alone = self._choose_machine()
        pairs = [(alone, other) for other in self._machines if other != alone]
        return self.rng.uniform(*ISOLATION_MS), self._cut(pairs, self.rng)

    def one_way(self) -> Episode:
        """Hold back one group's messages until the fault ends or the connection times out."""
        pairs = self._draw_partition()
        network = self._network
        for sender, receiver in pairs:
            network.silence(sender, receiver)
            is_client = sender not in self._machines or receiver not in self._machines
            if is_client and self.rng.random() < 0.5:
                continue  # a client connection may have no idle timeout
            for connection in network.between(sender, receiver):
                connection.time_out_if_silent(self._idle_ms() * self.rng.uniform(1.0, 1.3))

        def heal() -> None:
            for sender, receiver in pairs:
                network.unsilence(sender, receiver)

        return self._draw_duration_ms(), heal

    def flapping(self) -> Episode:
        """Repeatedly break and restore one link."""
        rng = self.rng
        one, other = rng.sample(self._machines, 2)
        restore: Heal | None = None
        ended = False

        def toggle() -> None:
            nonlocal restore
            if ended:
                return
            if restore is None:
                restore = self._cut([(one, other)], rng)
            else:
                restore()
                restore = None
            self._world.at(rng.uniform(*FLAP_MS), toggle)

        def heal() -> None:
            nonlocal ended
            ended = True
            if restore is not None:
                restore()

        toggle()
        return self._draw_duration_ms(), heal

    def _on_routes(self, change: Callable[[Route, int], None], *, clients: bool = True) -> Episode:
        """Change some routes to and from one machine."""
        rng, network = self.rng, self._network
        name = self._choose_machine()
        others = [other for other in self._machines if other != name]
        chosen: list[str] = [other for other in others if rng.random() < 0.7]
        if clients:
            chosen += [client for client in self.clients if rng.random() < 0.3]
        routes = [network.route(name, other) for other in chosen if rng.random() < 0.8]
        routes += [network.route(other, name) for other in chosen if rng.random() < 0.8]
        for route in routes:
            change(route, 1)

        def heal() -> None:
            for route in routes:
                change(route, 0)

        return self._draw_duration_ms(), heal

    def _draw_partition(self) -> list[tuple[str, str]]:
        """Draw two groups and return every pair that crosses them."""
        rng, machines = self.rng, self._machines
        alone = set(rng.sample(machines, rng.randrange(1, len(machines))))
        near = {client for client in self.clients if rng.random() < 0.5}
        names = (*machines, *self.clients)
        here = [name for name in names if name in alone or name in near]
        there = [name for name in names if name not in here]
        return [(one, other) for one in here for other in there]

    def _cut(self, pairs: list[tuple[str, str]], rng: Random) -> Heal:
        """Break the pairs' connections and block new ones until healed."""
        routes = [self._network.route(*pair) for pair in pairs]
        for pair in pairs:
            notice = self._notice_ms(rng)
            for connection in self._network.between(*pair):
                connection.break_("partitioned", notice)
        for route in routes:
            route.blocked += 1

        def heal() -> None:
            for route in routes:
                route.blocked -= 1

        return heal

    def _notice_ms(self, draw: Random) -> tuple[float, float]:
        """Draw each side's delay in noticing a break: short for a reset, long for a timeout."""
        idle = self._idle_ms()
        one, other = (draw.random() * draw.choice((2.0, 50.0, idle)) for _ in range(2))
        return one, other

    def _idle_ms(self) -> float:
        return float(self._cluster.config.timing.idle_timeout_ms)

    def _choose_machine(self) -> str:
        return self.rng.choice(self._machines)

    def _draw_duration_ms(self) -> float:
        return self.rng.uniform(*EPISODE_MS)
