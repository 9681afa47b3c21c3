"""How much a cluster takes at most: closed loops with ever more operations in flight.

    rate = in flight / latency                                                    (Little's law)

64 operations that each travel for 80 ms are 800 a second, however idle the nodes are. So long as
distance is the limit, four times as many in flight are four times the rate; once the machines are,
they are four times the latency. The ladder ends at the first rung that has not doubled the rate.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

IN_FLIGHT = (64, 256, 1024, 4096)
"""The last is as many as one node takes."""
RISING = 2.0


class Rung(NamedTuple):
    """One closed loop; the figures are of operations that succeeded."""

    in_flight: int
    ops_per_s: float
    p99_ms: float
    failed_share: float


async def climbed(measure: Callable[[int], Awaitable[Rung]], *, is_far: bool) -> tuple[Rung, ...]:
    """As many rungs as it takes, two at least. `is_far`: the first is known to be too few."""
    rungs: list[Rung] = []
    for in_flight in IN_FLIGHT[1:] if is_far else IN_FLIGHT:
        rungs.append(await measure(in_flight))
        if len(rungs) > 1 and not is_rising(rungs):
            break
    return tuple(rungs)


def is_rising(rungs: Sequence[Rung]) -> bool:
    """Whether yet more in flight promise a higher rate."""
    return len(rungs) > 1 and rungs[-1].ops_per_s > RISING * rungs[-2].ops_per_s
