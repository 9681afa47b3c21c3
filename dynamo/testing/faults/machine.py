"""Process and clock faults."""

from random import Random
from typing import ClassVar

from dynamo.testing.cluster.cluster import Cluster, Machine
from dynamo.testing.faults.network import EPISODE_MS, Episode

PAUSE_MS = (20.0, 900.0)
DOWN_MS = (5.0, 600.0)
SKEW_MS = 1500.0
"""The largest clock jump, well above the configured skew bound."""


class MachineFaults:
    KINDS: ClassVar = ("pause", "crash", "restart", "clock skew")

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.rng: Random = cluster.world.rng("machine faults")
        self._machines = list(cluster.machines.values())

    def heal(self) -> None:
        """Resume or start every node, and reset the clocks."""
        for machine in self._machines:
            machine.resume()
            machine.clock.offset_ms = 0.0
            machine.start()

    def pause(self) -> Episode | None:
        """SIGSTOP."""
        machine = self._choose_running_machine()
        if machine is None:
            return None
        machine.pause()
        return self.rng.uniform(*PAUSE_MS), machine.resume

    def crash(self) -> Episode:
        """Kill one or more nodes, or cut their power if durability is `fsync`."""
        rng = self.rng
        chosen = [machine for machine in self._machines if rng.random() < 0.25]
        if rng.random() < 0.1:
            chosen = list(self._machines)
        chosen = chosen or [self._choose_machine()]
        for machine in chosen:
            if rng.random() < 0.6 and self._cluster.options.durability == "fsync":
                machine.lose_power()
            else:
                machine.kill()
        return self._draw_downtime_ms(), lambda: self._start(chosen)

    def restart(self) -> Episode | None:
        """SIGTERM, and a start later."""
        machine = self._choose_running_machine()
        if machine is None:
            return None
        machine.stop()
        return self._draw_downtime_ms() + 100.0, lambda: self._start([machine])

    def clock_skew(self) -> Episode:
        """A wall clock jumps, and jumps back."""
        clock = self._choose_machine().clock
        jump = self.rng.uniform(-SKEW_MS, SKEW_MS)
        clock.offset_ms += jump

        def heal() -> None:
            clock.offset_ms -= jump

        return self.rng.uniform(*EPISODE_MS), heal

    def _start(self, machines: list[Machine]) -> None:
        for machine in machines:
            machine.start()

    def _choose_machine(self) -> Machine:
        return self.rng.choice(self._machines)

    def _choose_running_machine(self) -> Machine | None:
        machine = self._choose_machine()
        process = machine.process
        runs = process is not None and process.accepts()
        return machine if runs else None

    def _draw_downtime_ms(self) -> float:
        return self.rng.uniform(*DOWN_MS)
