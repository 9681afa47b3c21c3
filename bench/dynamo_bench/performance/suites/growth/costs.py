"""The costs that both real and simulated clusters report."""

from statistics import median
from typing import NamedTuple

VALUE_BYTES = 1024


class Usage(NamedTuple):
    """What all nodes have used. Traffic is that between nodes, counted at the sender."""

    messages: float
    bytes: float
    cpu_us: float = 0.0
    """0 in the simulator."""

    def minus(self, other: Usage) -> Usage:
        return Usage(*(mine - theirs for mine, theirs in zip(self, other, strict=True)))

    def times(self, factor: float) -> Usage:
        return Usage(*(each * factor for each in self))


class Costs(NamedTuple):
    """The costs in a cluster of one size. Those of operations exclude the idle cost."""

    nodes: int
    is_simulated: bool
    idle: Usage
    """Per node and second."""
    operations: dict[str, Usage]
    """Per operation, by kind."""
    busiest_cpu_us: dict[str, float]
    """The busiest node's CPU time per blocking call, by kind. Empty in the simulator."""


class CpuTimes(NamedTuple):
    """The CPU time that each node used in one period."""

    nodes_s: list[float]
    elapsed_s: float


def compute_busiest_us(used: CpuTimes, idle: list[CpuTimes], calls: int) -> float:
    """Return the most CPU time per call that any node used beyond its own idle cost.

    That cost is the median of the samples, so that a burst of background work does not inflate it.
    """
    busiest_s = 0.0
    for node, used_s in enumerate(used.nodes_s):
        idle_share = median(sample.nodes_s[node] / sample.elapsed_s for sample in idle)
        busiest_s = max(busiest_s, used_s - idle_share * used.elapsed_s)
    return busiest_s * 1e6 / calls


def compute_per_operation(used: Usage, idle: Usage, node_seconds: float, count: int) -> Usage:
    """Subtract the idle cost from a load's usage, and divide by its operations.

    Busy peers are not probed, so this slightly understates the cost.
    """
    return used.minus(idle.times(node_seconds)).times(1 / count)
