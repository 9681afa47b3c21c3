"""Measure failure detector accuracy against speed: `python -m dynamo.testing.detection`.

The first table compares timeout estimators on the same response times: false timeouts per hour and
mean timeout. The second runs SWIM on five nodes: false suspicions, refutations, and the time to
suspect a stopped node.
"""

from collections import deque
from collections.abc import Callable
from math import sqrt
from random import Random
from statistics import NormalDist
from typing import NamedTuple, Protocol

import typer

from dynamo.limits import PRESETS
from dynamo.membership.swim.adaptive_timeout import AdaptiveTimeout
from dynamo.testing.cluster.swim import RESEND_MS, SwimCluster

HOUR_MS = 3_600_000.0
LAN = PRESETS["lan"]
STALL_SHARE, STALL_MS = 0.002, 60.0
"""The fraction of responses that a stall delays, and the mean stall."""


class Estimator(Protocol):
    """An adaptive timeout."""

    def learn(self, took_ms: float) -> None:
        """Record a response time."""

    def ms(self) -> float:
        """Return the current timeout."""


class PhiAccrual:
    """The phi accrual detector (Hayashibara et al., 2004), for comparison only.

    It fits a normal distribution to 100 samples and times out at a tail probability of 10^-phi.
    """

    def __init__(self, phi: float, least_ms: float, most_ms: float) -> None:
        self._bounds = least_ms, most_ms
        self._deviations = NormalDist().inv_cdf(1 - 10**-phi)
        self._window: deque[float] = deque(maxlen=100)

    def learn(self, took_ms: float) -> None:
        self._window.append(min(took_ms, self._bounds[1]))

    def ms(self) -> float:
        size = len(self._window)
        if not size:
            return self._bounds[1]
        mean = sum(self._window) / size
        deviation = sqrt(sum((took - mean) ** 2 for took in self._window) / size)
        return min(max(mean + self._deviations * deviation, self._bounds[0]), self._bounds[1])


class EstimatorResult(NamedTuple):
    """Measurements over one simulated hour."""

    false_timeouts: int
    waited_ms: float
    """The mean timeout."""


def draw_latency_ms(rng: Random, loss: float) -> float:
    """Draw a round-trip time, including stalls and retransmissions."""
    took_ms = rng.lognormvariate(-0.5, 0.5)
    if rng.random() < STALL_SHARE:
        took_ms += rng.expovariate(1 / STALL_MS)
    for _ in range(2):
        resend_ms = RESEND_MS
        while rng.random() < loss:
            took_ms, resend_ms = took_ms + resend_ms, resend_ms * 2
    return took_ms


def measure_estimator(estimator: Estimator, loss: float, seed: int) -> EstimatorResult:
    """Simulate one probe per interval for an hour."""
    rng = Random(seed)
    probes = int(HOUR_MS / LAN.probe_interval_ms)
    false_timeouts, waited_ms = 0, 0.0
    for _ in range(probes):
        timeout_ms = estimator.ms()
        took_ms = draw_latency_ms(rng, loss)
        false_timeouts += took_ms > timeout_ms
        waited_ms += timeout_ms
        estimator.learn(took_ms)
    return EstimatorResult(false_timeouts, waited_ms / probes)


class DetectorResult(NamedTuple):
    suspicions_per_hour: float
    """False suspicions per node."""
    refutations_per_hour: float
    """False suspicions that were gossiped and then refuted."""
    detection_ms: tuple[float, float]
    """The median and maximum time to suspect a stopped node."""


def measure_detector(loss: float, hours: float, seed: int = 0) -> DetectorResult:
    """Run five healthy nodes, then twenty trials that each stop one."""
    healthy = SwimCluster(5, seed=seed, loss=loss)
    healthy.run(hours * HOUR_MS)
    metrics = [node.metrics for node in healthy.nodes.values()]
    delays_ms: list[float] = []
    for run in range(20):
        cluster = SwimCluster(5, seed=seed + run, loss=loss)
        cluster.run(20_000 + 37 * run)
        already = {name for name in cluster.names if "n5" in cluster.suspects(name)}
        cluster.pause("n5")
        began_ms = cluster.now_ms
        waiting = set(cluster.names[:4]) - already
        while waiting and cluster.now_ms < began_ms + 10_000:
            cluster.run(10)
            seen = {name for name in waiting if "n5" in cluster.suspects(name)}
            delays_ms += [cluster.now_ms - began_ms] * len(seen)
            waiting -= seen
    delays_ms.sort()
    return DetectorResult(
        sum(each.suspicions for each in metrics) / len(metrics) / hours,
        sum(each.refutations for each in metrics) / len(metrics) / hours,
        (delays_ms[len(delays_ms) // 2], delays_ms[-1]),
    )


ESTIMATORS: dict[str, Callable[[float, float], Estimator]] = {
    "mean + 6 deviations": AdaptiveTimeout,
    "phi 8": lambda least, most: PhiAccrual(8, least, most),
    "phi 12": lambda least, most: PhiAccrual(12, least, most),
}


def report() -> None:
    """Print both tables."""
    typer.echo("loss  estimator            floor  wrong/hour   timeout ms")
    for loss in (0.0, 0.001, 0.01, 0.05):
        for floor_ms in (1.0, float(LAN.patience_ms_min)):
            for name, make in ESTIMATORS.items():
                result = measure_estimator(make(floor_ms, float(LAN.patience_ms_max)), loss, 1)
                line = f"{loss:5.1%} {name:20} {floor_ms:5.0f}  {result.false_timeouts:10}"
                typer.echo(f"{line}  {result.waited_ms:11.1f}")
    typer.echo("")
    typer.echo("loss   suspicions/node/hour  refuted/node/hour  detected ms, median (worst)")
    for loss in (0.0, 0.001, 0.01, 0.05):
        swim = measure_detector(loss, 0.25)
        median, worst = swim.detection_ms
        typer.echo(
            f"{loss:5.1%}  {swim.suspicions_per_hour:20.1f}  {swim.refutations_per_hour:17.1f}"
            f"  {median:6.0f} ({worst:.0f})"
        )


if __name__ == "__main__":
    typer.run(report)
