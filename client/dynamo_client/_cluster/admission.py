"""A client's admission control: how many requests are in flight, and which are refused.

The *backlog* is the client's unfinished requests. The rule:

1. A request is refused only if the backlog has grown without a break for 40 % of its timeout, and
   at least 400 ms, and would by now take the other 60 % to serve.
2. The client then refuses the requests that find no free slot.
3. The overload ends when the backlog is empty, or stops growing after 200 ms with few refusals.

Invariant: no request of a job is refused if the cluster can serve the whole job within one timeout.
Distance, a slow disk, a blocked loop and a fixed number of callers all make a backlog, but none
keeps it growing.

See design/requests.md#adaptive-limits.
"""

from math import inf
from typing import Final

from dynamo.errors import Code, Failure
from dynamo.util.concurrency_limit import LIMIT_MIN, Throughput

BUSY_BACKLOG: Final = LIMIT_MIN // 2
"""A smaller backlog is not measured."""
TICK_MS: Final = 100.0
TICK_MS_MAX: Final = 150.0
"""The growth that a late tick may count, so that one long block of the loop is no overload."""
GROWTH_SHARE: Final = 0.4
"""Raising it lets more requests time out at the start of a steep overload; lowering it takes a
shorter stall of the cluster for one."""
GROWTH_MS_MIN: Final = 400.0
FEW_REFUSALS: Final = 0.05
"""For each success. So few do not prolong an overload while a long job drains."""
IN_FLIGHT_MS: Final = 100.0
"""A client sends no more requests at once than the nodes answer in this time, plus twice the
latency. Raising it lets one client delay the others more; lowering it leaves nodes idle."""
RETEST_EVERY_MS: Final = 4000.0
RETEST_MS: Final = 300.0
"""Refused callers come back, so a fixed number of them would prolong an overload for ever. The
backlog may therefore grow again for this long, to show whether it still does."""

SHED: Final = Failure(
    Code.OVERLOADED,
    "this client has more requests than the cluster can answer in time; send fewer at a time",
    retry_after_ms=50,
)


class Admission:
    """The measurements of one period with more than BUSY_BACKLOG requests."""

    def __init__(self, now_ms: float) -> None:
        self._restart(now_ms)

    def _restart(self, now_ms: float) -> None:
        self.slots = inf
        """How many requests may be in flight."""
        self.growth_ms = 0.0
        self.refusals = 0
        """Since the growth began."""
        self._throughput = Throughput()
        self._latency_ms = 0.0
        """The time in which the first requests were answered. They met no long queue."""
        self._first_left = BUSY_BACKLOG
        self._answered_ms = inf
        self._longest_gap_ms = 0.0
        """Between responses. A blocked loop leaves a gap, and so does a rise of the latency."""
        self._previous_peak = BUSY_BACKLOG
        self._was_refusing = False
        self._tick = _Tick(now_ms)

    def admits(self, backlog: int, left_ms: float) -> bool:
        """Return whether to accept a request that has `left_ms`. `backlog` includes it."""
        if self.growth_ms < max(GROWTH_SHARE * left_ms, GROWTH_MS_MIN):
            return True
        limit = self._compute_limit((1 - GROWTH_SHARE) * left_ms)
        is_retest = self.growth_ms % RETEST_EVERY_MS > RETEST_EVERY_MS - RETEST_MS
        if backlog + self.refusals > limit and not is_retest:
            limit = min(limit, self.slots)
        if backlog <= limit:
            return True
        self.refusals += 1
        self._tick.refusals += 1
        return False

    def record(self, backlog: int, count: int, result: object) -> None:
        """Count requests that have ended with `result`. `backlog` includes them."""
        tick = self._tick
        tick.peak = max(tick.peak, backlog)
        if type(result) is not Failure:
            tick.successes += count
        elif result.code == Code.DEADLINE_EXCEEDED:
            tick.timeouts += count
        if backlog == count and tick.successes > tick.timeouts:
            self._restart(tick.began_ms)  # The queue has drained, and the next load may differ.

    def end_tick(self, backlog: int, now_ms: float) -> bool:
        """Call it every TICK_MS. Return whether the backlog is still high."""
        tick = self._tick
        self._tick = _Tick(now_ms)
        peak = max(tick.peak, backlog)
        self._first_left -= tick.successes + tick.timeouts
        if self._first_left > 0:
            self._latency_ms += TICK_MS  # not the elapsed time, which a blocked loop lengthens
        else:
            self._measure(tick, peak, now_ms)
        self._previous_peak = peak
        return peak > BUSY_BACKLOG

    def _measure(self, tick: _Tick, peak: int, now_ms: float) -> None:
        self._throughput.record(0, tick.began_ms)  # starts its clock
        self._throughput.record(tick.successes, now_ms)
        is_timing_out = tick.timeouts > tick.successes
        is_refusing = tick.refusals > FEW_REFUSALS * tick.successes
        hides_growth = is_timing_out or is_refusing or self._was_refusing
        self._was_refusing = is_refusing  # responses come in bursts, so one tick proves nothing
        if peak <= self._previous_peak and not hides_growth:
            self.growth_ms = 0.0
            self.refusals = 0
        elif tick.successes or tick.timeouts:  # silence may be a stall, or a longer latency
            self.growth_ms += min(now_ms - tick.began_ms, TICK_MS_MAX)
        if is_timing_out:  # a stall may have delayed the first requests
            self._latency_ms = 0.0
        self._longest_gap_ms = max(self._longest_gap_ms, now_ms - self._answered_ms - TICK_MS)
        if tick.successes:
            self._answered_ms = now_ms
        if self.refusals:  # an overload makes gaps itself
            self._longest_gap_ms = 0.0
        delay_ms = self._latency_ms + self._longest_gap_ms
        self.slots = self._compute_limit(IN_FLIGHT_MS + 2 * delay_ms)

    def _compute_limit(self, duration_ms: float) -> float:
        limit = self._throughput.compute_limit(duration_ms)
        return float(LIMIT_MIN) if limit == inf else limit


class _Tick:
    """What has happened since `began_ms`."""

    def __init__(self, began_ms: float) -> None:
        self.began_ms = began_ms
        self.peak = 0
        self.successes = 0
        self.timeouts = 0
        self.refusals = 0
