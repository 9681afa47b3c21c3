"""Loads a store that has a just-in-time compiler until its rate is steady.

A *pass* runs every load of the comparison briefly, because each uses other code of the server. The
rate of a pass is the geometric mean of its loads' rates, so that single calls weigh as much as
batches.
"""

from collections.abc import Awaitable, Callable, Sequence
from statistics import geometric_mean, median
from typing import NamedTuple

from dynamo_bench.harness.measure import LatencyStats

LOAD_S = 2.0
"""The length of each load in a pass."""
PASSES_COMPARED = 3
"""A JVM's rate can stall for several passes while its compiler is still busy."""
TOLERANCE = 0.05
"""The rate is steady if the median of the last passes is this close to that of the ones before.
With means, one slow pass could hide a rise."""

TimedLoad = Callable[[float], Awaitable[LatencyStats]]
"""Runs for the given seconds."""


class WarmUp(NamedTuple):
    seconds: float
    rates: Sequence[float]
    """Operations per second in each pass; 0 if one of its loads had no success."""

    @property
    def is_steady(self) -> bool:
        compared = self.rates[-2 * PASSES_COMPARED :]
        if len(compared) < 2 * PASSES_COMPARED or not all(compared):
            return False
        earlier, later = median(compared[:PASSES_COMPARED]), median(compared[PASSES_COMPARED:])
        return abs(later - earlier) <= TOLERANCE * earlier

    def describe(self, store: str) -> str:
        rates = ", ".join(f"{rate:,.0f}" for rate in self.rates)
        verdict = (
            f"was steady within {100 * TOLERANCE:g} % after a warm-up of {self.seconds:.0f} s"
            if self.is_steady
            else f"was not steady after a warm-up of {self.seconds:.0f} s; raise --warm-up"
        )
        return f"The rate of {store} {verdict} (ops/s in each pass over all loads: {rates})."

    def as_json(self) -> dict[str, object]:
        rates = [round(rate, 1) for rate in self.rates]
        return {"steady": self.is_steady, "seconds": round(self.seconds, 1), "ops_per_s": rates}


async def warm_up(
    loads: Sequence[TimedLoad], seconds_max: float, log: Callable[[str], None]
) -> WarmUp:
    """Run passes until the rate is steady, or another pass would end after `seconds_max`."""
    load_s, done = min(LOAD_S, seconds_max / len(loads)), WarmUp(0.0, ())
    while True:
        measured = [await load(load_s) for load in loads]
        rates, pass_s = [each.ops_per_s for each in measured], sum(s.seconds for s in measured)
        rate = geometric_mean(rates) if all(rates) else 0.0
        done = WarmUp(done.seconds + pass_s, (*done.rates, rate))
        log(f"{done.seconds:.0f} s, ops/s: {', '.join(f'{each:,.0f}' for each in rates)}")
        if done.is_steady or done.seconds + pass_s > seconds_max:
            return done
