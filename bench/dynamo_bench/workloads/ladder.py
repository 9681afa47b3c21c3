"""Finds peak throughput with closed loops of increasing concurrency.

By Little's law, rate = in flight / latency: 64 operations of 80 ms give 800/s even on idle nodes.
Quadrupling concurrency quadruples the rate until the machines saturate, so the search stops at the
first step that fails to double it.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

IN_FLIGHT = (64, 256, 1024, 4096)
"""The last equals a node's in-flight limit."""
RISING = 2.0


class Rung(NamedTuple):
    """One closed loop; rate and latency cover successful operations."""

    in_flight: int
    ops_per_s: float
    p99_ms: float
    failed_share: float


async def climbed(measure: Callable[[int], Awaitable[Rung]], *, is_far: bool) -> tuple[Rung, ...]:
    """Measure at least two steps. `is_far` skips the lowest, which cannot saturate a WAN."""
    rungs: list[Rung] = []
    for in_flight in IN_FLIGHT[1:] if is_far else IN_FLIGHT:
        rungs.append(await measure(in_flight))
        if len(rungs) > 1 and not is_rising(rungs):
            break
    return tuple(rungs)


def is_rising(rungs: Sequence[Rung]) -> bool:
    return len(rungs) > 1 and rungs[-1].ops_per_s > RISING * rungs[-2].ops_per_s
