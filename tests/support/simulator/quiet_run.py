"""A started, idle simulator cluster without faults."""

from collections.abc import Callable

from dynamo.testing.checkers.history import BLIND
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig

STEP_MS = 50.0


class QuietRun:
    """For tests that inject one fault at a time."""

    def __init__(self, seed: int) -> None:
        self.scenario = Scenario(seed, ScenarioConfig(operations=0, spares=0))
        self.cluster, self.world = self.scenario.cluster, self.scenario.world
        for machine in self.cluster.machines.values():
            machine.start()
        self.settle()
        self.names = sorted(self.cluster.machines)

    def settle(self) -> None:
        """Advance time until all nodes are linked and idle."""
        self.pass_until(self.cluster.is_quiet)

    def pass_until(self, condition: Callable[[], bool]) -> None:
        """Advance time until the condition holds, for at most ten simulated seconds."""
        for _ in range(200):
            self.world.run_until(self.world.now + STEP_MS)
            if condition():
                return
        raise AssertionError("the condition did not hold within 10 simulated seconds")

    def write(self, number: int, payload: bytes) -> None:
        """Write one of the scenario's items, repeating until a write is acknowledged."""
        results: list[object] = [None]
        history = self.scenario.histories[number]
        while results[-1] is None:
            tries = len(results)
            unique_payload = payload + b" " * tries
            self.scenario.clients[0].write(history, unique_payload, BLIND, results.append)
            self.pass_until(lambda tries=tries: len(results) > tries)  # type: ignore[misc]
