"""Detect overload from event loop lag, and ration browsing so that checkout keeps its latency.

The browsing rate follows AIMD: it is cut while the loop lags and grows back while it does not. A
process that serves little traffic never sheds, because its lag has another cause.
"""

import asyncio

TICK_S = 0.1
LAG_S = 0.025
"""Average lag that counts as overload. Lowering it sheds sooner; raising it slows checkout, which
waits for the loop dozens of times."""
LAG_WEIGHT = 0.3
"""Weight of the newest sample in the moving average."""
RATE_MIN = 50.0
"""Browsing requests per second that are always admitted."""
RATE_CUT, RATE_GROWTH = 0.85, 1.05
"""Factors per tick."""
BURST_S = 0.5
RECOVERY_S = 5.0
"""Time without overload before features return. Lowering it lets them flap."""


class LoadMonitor:
    def __init__(self) -> None:
        self.is_degraded = False
        self.lag_s = 0.0
        self._demand = 0.0
        """Moving average of browsing requests per second, admitted or not."""
        self._requests = 0
        self._rate: float | None = None
        """Browsing requests admitted per second; None if unlimited."""
        self._tokens = 0.0
        self._calm_s = 0.0

    def admit_browsing(self, cost: float = 1) -> bool:
        self._requests += 1
        if self._rate is None:
            return True
        if self._tokens < cost:
            return False
        self._tokens -= cost
        return True

    def tick(self, elapsed_s: float) -> None:
        """Record that a timer of TICK_S took `elapsed_s`."""
        self.lag_s += LAG_WEIGHT * (max(elapsed_s - TICK_S, 0) - self.lag_s)
        self._demand += LAG_WEIGHT * (self._requests / max(elapsed_s, TICK_S) - self._demand)
        self._requests = 0
        if self.lag_s > LAG_S and self._demand > RATE_MIN:
            self._rate = max(RATE_MIN, min(self._rate or self._demand, self._demand) * RATE_CUT)
            self.is_degraded, self._calm_s = True, 0.0
        elif self._rate is not None:
            self._rate *= RATE_GROWTH
            self._calm_s += elapsed_s
            if self._calm_s >= RECOVERY_S and self._rate > self._demand:
                self._rate, self.is_degraded = None, False
        if self._rate is not None:
            self._tokens = min(self._tokens + self._rate * elapsed_s, self._rate * BURST_S)

    async def run(self) -> None:
        """Measure until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            started_s = loop.time()
            await asyncio.sleep(TICK_S)
            self.tick(loop.time() - started_s)
