"""Detect overload from event loop lag, and ration browsing so that checkout keeps its latency.

The browsing rate is cut while the loop lags, checkout is slow or a called service sheds, and grows
back otherwise. A process that serves little traffic never sheds, because its lag has another cause.
Nor does one pause or one burst of purchases start shedding: it is over before shedding could help.
Slow browsing without lag points to the store or a peer, and only turns the optional features off.
"""

import asyncio
from collections import deque
from contextvars import ContextVar

TICK_S = 0.1
QUIET_TICK_S = 0.5
"""Replaces TICK_S while nobody browses. Raising it delays the shedding of a sudden surge."""
LAG_S = 0.010
"""Average lag that counts as overload. Lowering it sheds sooner; raising it slows checkout, which
waits for the loop dozens of times."""
LAG_WEIGHT = 0.3
"""Weight of the newest sample in the moving average."""
DEMAND_MIN = 50.0
"""Browsing requests per second below which nothing is shed."""
RATE_MIN = 20.0
"""Browsing requests per second that are always admitted. Twenty-five cost as much as a purchase."""
RATE_CUT, RATE_GROWTH = 0.75, 1.04
"""Factors per tick."""
RATE_STEP = 5.0
"""The least growth per tick, so that a low rate recovers as quickly as a higher one."""
BURST_S = 0.5
RECOVERY_S_MIN, RECOVERY_S = 1.0, 5.0
"""Features return after a calm period as long as the overload, within these bounds. Lowering them
lets features flap."""
CHECKOUT_SLOW_S = 0.2
"""A checkout request that takes this long counts as overload: the store may be saturated while the
loop is not. Lowering it sheds more whenever the payment provider is slow."""
OUTLIER_S = 0.5
"""Slow checkout requests that end further apart than this belong to separate bursts."""
SLOW_S, SLOW_CALLS = 0.5, 20
"""This many browsing requests of at least this duration within RECOVERY_S turn features off."""

DEGRADED = ContextVar("degraded", default=False)
"""Whether a process that the current request passed through has turned its features off."""
DEGRADED_HEADER = "shop-degraded"


class LoadMonitor:
    def __init__(self) -> None:
        self.lag_s = 0.0
        self._demand = 0.0
        """Moving average of browsing requests per second, admitted or not."""
        self._requests = 0
        self._rate: float | None = None
        """Browsing requests admitted per second; None if unlimited."""
        self._tokens = 0.0
        self._is_congested = False
        self._slow_at_s: deque[float] = deque(maxlen=SLOW_CALLS)
        self._now_s = self._degraded_until_s = 0.0
        self._was_late = False
        self._limited_since_s = 0.0
        self._first_slow_checkout_s = self._last_slow_checkout_s = -float("inf")
        """When the first and the last request of the latest burst ended."""

    @property
    def is_degraded(self) -> bool:
        return self._rate is not None or self._now_s < self._degraded_until_s

    @property
    def is_shedding(self) -> bool:
        """Whether `admit_browsing` would refuse a request."""
        return self._rate is not None and self._tokens < 1

    def admit_browsing(self) -> bool:
        self._requests += 1
        if self.is_shedding:
            return False
        self._tokens = max(self._tokens - 1, 0)
        return True

    def record_browsing(self, elapsed_s: float) -> None:
        """Record the duration of a browsing request, successful or not."""
        if elapsed_s >= SLOW_S:
            self.record_slow_call()

    def record_checkout(self, elapsed_s: float) -> None:
        """Requests that overlap slow each other down, so it takes a later one to start shedding."""
        if elapsed_s < CHECKOUT_SLOW_S:
            return
        if self._now_s - self._last_slow_checkout_s > OUTLIER_S:
            self._first_slow_checkout_s = self._now_s
        self._last_slow_checkout_s = self._now_s
        is_lasting = self._now_s - elapsed_s >= self._first_slow_checkout_s
        self._is_congested |= is_lasting or (self._rate is not None and self._rate < self._demand)

    def record_slow_call(self) -> None:
        """Record a call that was slow, or that the store throttled."""
        self._slow_at_s.append(self._now_s)

    def record_busy_peer(self) -> None:
        """Record that a service shed a call. Shedding it here is much cheaper."""
        self._is_congested = True

    def tick(self, elapsed_s: float, extra_s: float = 0.0) -> None:
        """Record that a timer of TICK_S and `extra_s` took `elapsed_s`."""
        self._now_s += elapsed_s
        late_s = max(elapsed_s - TICK_S - extra_s, 0)
        self.lag_s += LAG_WEIGHT * (late_s - self.lag_s)
        self._demand += LAG_WEIGHT * (self._requests / max(elapsed_s, TICK_S) - self._demand)
        is_late = late_s > LAG_S
        is_lagging, self._was_late = self.lag_s > LAG_S and is_late and self._was_late, is_late
        if (is_lagging or self._is_congested) and self._demand > DEMAND_MIN:
            self._cut_rate()
        elif self._rate is not None:
            self._rate = max(self._rate * RATE_GROWTH, self._rate + RATE_STEP)
            if self._now_s >= self._degraded_until_s and self._rate > self._demand:
                self._rate = None
        if len(self._slow_at_s) == SLOW_CALLS and self._now_s - self._slow_at_s[0] <= RECOVERY_S:
            self._degraded_until_s = self._now_s + RECOVERY_S
            self._slow_at_s.clear()
        self._requests, self._is_congested = 0, False
        if self._rate is not None:
            self._tokens = min(self._tokens + self._rate * elapsed_s, self._rate * BURST_S)

    def _cut_rate(self) -> None:
        if self._rate is None:
            self._limited_since_s = self._now_s
        self._rate = max(RATE_MIN, min(self._rate or self._demand, self._demand) * RATE_CUT)
        calm_s = min(max(self._now_s - self._limited_since_s, RECOVERY_S_MIN), RECOVERY_S)
        self._degraded_until_s = max(self._degraded_until_s, self._now_s + calm_s)

    async def run(self) -> None:
        """Measure until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            is_quiet = self._demand < 1 and not self.is_degraded
            started_s, extra_s = loop.time(), QUIET_TICK_S - TICK_S if is_quiet else 0.0
            await asyncio.sleep(TICK_S + extra_s)
            self.tick(loop.time() - started_s, extra_s)
