"""Measures the share of time for which the whole process does not run.

A sleeping thread wakes promptly even while the event loop is saturated. A long delay means that the
process was stopped or swapped out, or its virtual machine paused. A short one counts only as far as
a busy machine or process does not explain it. A cgroup reports its throttling itself.
"""

from collections import deque
from contextlib import closing
from pathlib import Path
from threading import Lock, Thread, get_native_id
from typing import NamedTuple, Self

from dynamo.toolkit.process import real_time as time
from dynamo_node.observability.vitals.scheduling import QueueCounter, ThrottleCounter

TICK_S = 0.05
PAUSE_S_MIN = 0.015
"""A shorter delay is ignored. Lowering it counts imprecise timers as pauses."""
LONG_PAUSE_S = 0.1
"""From here on, a delay counts whatever its cause. Lowering it makes a busy machine look faulty."""
PAUSE_S_MAX = 2.0
"""A longer pause counts as this long, so that a single one is not taken for a pattern."""
CGROUP_INTERVAL_S = 1.0
WINDOW_S = 15.0


class Wakeup(NamedTuple):
    """The clocks at one wake-up of the meter's thread."""

    now_s: float
    cpu_s: float
    """Of the whole process."""
    queued_s: float | None
    """How long the meter's thread and the event loop's have waited for a CPU, if that is known."""


def measure_pause_s(before: Wakeup, after: Wakeup) -> float:
    """Return for how long the process was paused during a sleep of `TICK_S`."""
    paused_s = after.now_s - before.now_s - TICK_S
    if paused_s < LONG_PAUSE_S:
        if before.queued_s is None or after.queued_s is None:
            return 0.0
        paused_s -= after.queued_s - before.queued_s + max(after.cpu_s - before.cpu_s - TICK_S, 0)
    return paused_s if paused_s >= PAUSE_S_MIN else 0.0


class _Window:
    """The pauses of the last `WINDOW_S`, and their share of it."""

    def __init__(self) -> None:
        self._pauses: deque[tuple[float, float]] = deque()
        self.share = 0.0

    def record(self, paused_s: float, now_s: float) -> None:
        pauses = self._pauses
        if not (paused_s or pauses):
            return
        if paused_s:
            pauses.append((now_s, min(paused_s, PAUSE_S_MAX)))
        while pauses and pauses[0][0] < now_s - WINDOW_S:
            pauses.popleft()
        self.share = min(sum(each_s for _, each_s in pauses) / WINDOW_S, 1.0)


class PauseMeter:
    """Runs a thread within its context. Create it on the event loop's thread."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._late, self._throttled = _Window(), _Window()
        self._cgroups, self._loop_id = ThrottleCounter(root), get_native_id()
        self._running = Lock()
        """Held within the context. Waiting for it costs far less than for an `Event`."""
        self._thread = Thread(target=self._run, name="pause meter", daemon=True)

    def __enter__(self) -> Self:
        self._running.acquire()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._running.release()
        self._thread.join()

    @property
    def share(self) -> float:
        """Of the last `WINDOW_S`. Both measurements may have seen the same pause."""
        return max(self._late.share, self._throttled.share)

    @property
    def throttled_share(self) -> float:
        """The same for the CPU limits of cgroups alone."""
        return self._throttled.share

    def _run(self) -> None:
        with closing(QueueCounter((get_native_id(), self._loop_id))) as queued:
            before = _read_clocks(queued)
            counted_s = before.now_s
            while not self._running.acquire(timeout=TICK_S):
                after = _read_clocks(queued)
                self._late.record(measure_pause_s(before, after), after.now_s)
                before = after
                if (elapsed_s := after.now_s - counted_s) >= CGROUP_INTERVAL_S:
                    counted_s = after.now_s
                    self._throttled.record(self._cgroups.take_throttled_s(elapsed_s), counted_s)


def _read_clocks(queued: QueueCounter) -> Wakeup:
    queued_s = queued.read_queued_s()
    return Wakeup(time.monotonic(), time.process_time(), queued_s)
