"""The one rule that paces background work (paper, section 6.5; design/repair.md#pacing).

A job works in steps. Beside clients, a step ends after STEP_MS, and the pause that follows keeps
the job within its *share* of the time. The governor sets that share from how long requests wait
behind the steps, which it estimates for each interval:

    mean wait of a request in the socket  x  fraction of the time that steps took

Above WAIT_MS the share falls in proportion, and below it the share rises. A slow disk, a slow peer
or a busy machine therefore lowers it only while a job is taking a part of the event loop.

Invariant: share_min <= share <= 1, and a job does some work in each step.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

STEP_MS, IDLE_STEP_MS = 1.0, 20.0
"""The length of a step beside clients, and without any. Raising them speeds up jobs; lowering them
shortens the wait of a request that arrives during a step."""
WAIT_MS = 1.0
"""The mean wait behind steps that requests may have. Raising it favours jobs over clients."""
BULK_DUTY = 0.4
"""The `Pace.duty` of jobs that copy data. They begin abruptly, and the governor reacts only after
an interval. Raising it: they end sooner, and delay more requests at their start."""
CROWD_REQUESTS, CROWD_WEIGHT = 3, 16.0
"""A wait counts once for each this many requests that arrive together, up to this weight. Under a
heavy load, a step delays more requests rather than each for longer, and so costs throughput."""
INTERVAL_MS = 250.0
"""Raising it reacts later; lowering it leaves too few samples."""
INCREASE = 1 / 8
"""Per interval. Raising it overshoots more often; lowering it keeps jobs slow for longer."""
REQUESTS_MIN = 5
"""Requests per interval from which clients are present. Lowering it lets a polling client slow
down jobs."""
SAMPLE_MS = 5.0
"""The least time between two sampled requests. Lowering it costs CPU time under load."""


class Pace(NamedTuple):
    """What a kind of background work declares."""

    kind: str = ""
    """Its label in the metric `dynamo_background_share`."""
    share_min: float = 0.0
    """The lowest share to which it is slowed."""
    duty: float = 1.0
    """The largest fraction of the time for which it runs beside clients. At most 1."""
    idle_duty: float = 1.0
    """The same without clients."""
    pause_ms_max: float = 1000.0
    slows_below: float = 1.0
    """The share below which its duty falls in proportion. A job lowers this if it has another way
    to slow down, such as smaller batches."""


FORMER_OWNER_PACE = Pace("strays", share_min=0.125)
"""That of removing the records and the registers that a node no longer owns."""


class Governor:
    """A node's load signal, and the share that follows from it. It outlives epochs."""

    def __init__(self, share_min: float = 1.0) -> None:
        """`share_min` is `NodeLimits.background_share_min`."""
        self.read_clock_ms: Callable[[], float] = lambda: 0.0
        """Times the steps. Only the differences between its readings matter."""
        self.has_clients, self.share, self._share_min = False, 1.0, share_min
        self.sample_ms = 0.0
        """From when `record_requests` needs another sample."""
        self.busy_until_ms = 0.0
        """Until when a job that has work left needs timers that are as short as its pauses."""
        self._began_ms = self._waited_ms = self._worked_ms = 0.0
        self._requests = self._samples = 0

    def record_requests(self, count: int, waited_ms: float, now_ms: float) -> None:
        """Count clients' requests that arrived together, and waited for the event loop."""
        self.refresh(now_ms)
        self._requests, self._samples = self._requests + count, self._samples + 1
        self._waited_ms += waited_ms * min(max(count / CROWD_REQUESTS, 1.0), CROWD_WEIGHT)
        self.has_clients = self.has_clients or self._requests >= REQUESTS_MIN
        self.sample_ms = now_ms + SAMPLE_MS

    def record_work(self, took_ms: float) -> None:
        """Count time for which background work kept requests from running."""
        self._worked_ms += took_ms

    def refresh(self, now_ms: float) -> None:
        """End the interval if it is over. No timer is needed: a job's steps are events too."""
        if (elapsed_ms := now_ms - self._began_ms) < INTERVAL_MS:
            return
        intervals = elapsed_ms / INTERVAL_MS
        self.has_clients = self._requests >= REQUESTS_MIN * int(intervals)
        behind_ms = self._waited_ms / max(self._samples, 1) * min(self._worked_ms / elapsed_ms, 1.0)
        if not self.has_clients:
            self.share = 1.0
        elif behind_ms > WAIT_MS:
            self.share = max(self.share * max(WAIT_MS / behind_ms, 0.5), self._share_min)
        else:
            self.share = min(self.share + INCREASE * (1 - behind_ms / WAIT_MS), 1.0)
        self._began_ms, self._waited_ms, self._worked_ms = now_ms, 0.0, 0.0
        self._requests = self._samples = 0

    def find_share(self, pace: Pace) -> float:
        """Return the fraction of its full speed at which a kind of work may run."""
        return max(self.share, pace.share_min)

    def find_duty(self, pace: Pace) -> float:
        """Return the fraction of the time that a kind of work may take."""
        if not self.has_clients:
            return pace.idle_duty
        return pace.duty * min(self.find_share(pace) / pace.slows_below, 1.0)

    def find_pause_ms(self, pace: Pace, took_ms: float) -> float:
        """Return the pause after a step that took this long."""
        return min(took_ms * (1 / self.find_duty(pace) - 1), pace.pause_ms_max)


class Job:
    """Times the steps of one component."""

    def __init__(self, governor: Governor, pace: Pace) -> None:
        self.governor, self.pace = governor, pace
        self.resume_ms = 0.0
        """The end of the pause."""
        self._ends_ms = inf
        """The end of the current step, by the governor's clock."""

    def has_time(self) -> bool:
        """Return whether the current step may go on.

        A job that stops with work left must keep its `deadline` due. The scheduler adds the pause.
        """
        return self.governor.read_clock_ms() < self._ends_ms

    def run_step[T](self, now_ms: float, step: Callable[..., T], *arguments: object) -> T:
        """Return `step(*arguments)`, and begin the pause after it.

        A message can start a step during a pause. What is left of the pause then shortens the step.
        """
        governor, began_ms = self.governor, self.governor.read_clock_ms()
        owed_ms = max(self.resume_ms - now_ms, 0.0) * governor.find_duty(self.pace)
        self._ends_ms = began_ms + (STEP_MS if governor.has_clients else IDLE_STEP_MS) - owed_ms
        result = step(*arguments)
        took_ms, self._ends_ms = governor.read_clock_ms() - began_ms, inf
        governor.record_work(took_ms)
        resume_ms = max(self.resume_ms, now_ms) + governor.find_pause_ms(self.pace, took_ms)
        self.resume_ms = min(resume_ms, now_ms + self.pace.pause_ms_max) + took_ms
        if took_ms >= STEP_MS / 2:
            governor.busy_until_ms = now_ms + took_ms + STEP_MS
        return result
