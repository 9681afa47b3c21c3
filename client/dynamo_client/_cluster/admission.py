"""A client's admission control: how many requests are in flight, and which may wait.

    calm ── a request cannot finish in time ─▶ alert ── the excess lasts ─▶ overloaded
      ▲                                         │ ▲                            │
      └──────── no refusal for a second ────────┘ └──── after some seconds ────┘

| State      | A request that finds no free slot                                    |
|------------|----------------------------------------------------------------------|
| calm       | waits, unless it makes a backlog of a whole timeout longer than ever |
| alert      | waits if it can finish in time                                       |
| overloaded | is refused, and so is the backlog                                    |

Invariant: a burst, or a fixed number of callers that wait for their responses, is refused nothing
that could finish in time. Neither makes the load grow for long. Refused callers come back, and
would look like an overload for ever, so that state ends by itself and has to be shown again.

See design/requests.md#adaptive-limits.
"""

from math import inf
from typing import Final

from dynamo.errors import Code, Failure
from dynamo.util.concurrency_limit import LIMIT_MIN, Throughput

IN_FLIGHT_TARGET_MS: Final = 150.0
"""A client sends no more requests at once than the nodes answer in this time. Raising it lets one
client delay the others more; lowering it costs throughput on slow disks."""

TICK_MS: Final = 100.0
"""The states last for ticks of a timer, so that one long turn of a busy event loop ends none."""
ALERT_TICKS: Final = 10
"""The client is calm again after so many ticks without a refusal or a timeout."""
EXCESS_TICKS: Final = 3
"""An overload begins after so many ticks in a row with a refusal or a growing backlog. Raising it
lets requests wait for longer at its start; lowering it takes a burst for an overload."""
OVERLOAD_TICKS: Final = 30
"""Raising it refuses waiting callers for longer after an overload; lowering it lets a short
backlog form more often during one."""
GROWTH: Final = 1.1
"""The load of a fixed number of callers varies by less than this factor."""

SHED: Final = Failure(
    Code.OVERLOADED,
    "this client has more requests than the cluster can answer in time; send fewer at a time",
    retry_after_ms=50,
)


class Admission:
    """A `load` is the number of the client's unfinished requests, including the waiting ones."""

    def __init__(self) -> None:
        self.slots = inf
        """How many requests may be in flight."""
        self.is_measuring = False
        self.alert_ticks = 0
        """The ticks until the client is calm."""
        self.overload_ticks = 0
        """The ticks until the overload ends."""
        self._excess_ticks = 0
        self._has_refused = False
        self._refused_left_ms = 0.0
        """The time that the latest request had that could not have finished in it."""
        self._throughput = Throughput()
        self._peak = self._sampled_peak = 0
        """The highest load since it was last low: by now, and by the last sample."""
        self._ticked_peak = 0
        """The highest load at a tick of this alert."""

    def admits(self, load: int, left_ms: float) -> bool:
        """Return whether to accept a request that has `left_ms` and is included in the load."""
        if self.refuses_waiting(left_ms):
            return load <= self.slots
        is_known = load > self._sampled_peak and self._throughput.is_established()
        if not (is_known or self.alert_ticks) or load <= self._compute_limit(left_ms):
            return True
        self._refused_left_ms = left_ms
        return False

    def refuses_waiting(self, left_ms: float) -> bool:
        """An overload spares the requests that have much more time than those that showed it."""
        return self.overload_ticks > 0 and left_ms <= 2 * self._refused_left_ms

    def record_refusal(self) -> None:
        self.alert_ticks, self._has_refused = ALERT_TICKS, True

    def record_timeout(self) -> None:
        self.alert_ticks = ALERT_TICKS

    def record_responses(self, load: int, count: int, distance_ms: float, now_ms: float) -> None:
        """Count the successes of a call that has ended under a high load."""
        self.is_measuring = True
        self._peak = max(self._peak, load)
        if self._throughput.record(count, now_ms):
            self._sampled_peak = self._peak
        elif self.slots < inf or not self.alert_ticks:
            return
        self.slots = self._compute_limit(IN_FLIGHT_TARGET_MS + distance_ms)

    def record_low_load(self) -> None:
        """Forget the throughput, which now says nothing about the capacity."""
        if not self.alert_ticks:
            self._throughput.restart()
            self.slots, self._peak, self.is_measuring = inf, 0, False

    def tick(self, load: int) -> None:
        """Call it every TICK_MS until the client is calm."""
        is_growing = load > GROWTH * max(self._ticked_peak, self.slots)
        is_excess, self._has_refused = is_growing or self._has_refused, False
        self._ticked_peak = max(self._ticked_peak, load)
        self.alert_ticks -= 1
        if not self.alert_ticks:
            self.overload_ticks = self._excess_ticks = self._ticked_peak = 0
            self._refused_left_ms = 0.0
        elif self.overload_ticks:
            self.overload_ticks -= 1
            self._ticked_peak = 0
        else:
            self._excess_ticks = self._excess_ticks + 1 if is_excess else 0
            if self._excess_ticks == EXCESS_TICKS:
                self.overload_ticks, self._excess_ticks = OVERLOAD_TICKS, 0

    def _compute_limit(self, target_ms: float) -> float:
        """An alert in which nothing has succeeded has the lowest limit, rather than none."""
        limit = self._throughput.compute_limit(target_ms)
        return float(LIMIT_MIN) if limit == inf and self.alert_ticks else limit
