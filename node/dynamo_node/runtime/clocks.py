"""The operating system's side of the cluster time: suspensions, and the log."""

import structlog

from dynamo.model.cluster_time import ClusterTime
from dynamo.toolkit.process import real_time as time

log = structlog.get_logger()


def read_suspended_ms() -> float:
    """Return how long the machine has slept since it booted, which `time.monotonic` leaves out."""
    return time.read_suspended_s() * 1000


class ClockLog:
    """Logs when a node stops using its host's clock, returns to it, or delays deletion."""

    def __init__(self, clock: ClusterTime) -> None:
        self._clock, self._was_corrected = clock, False
        self._was_delayed = self._is_deletion_delayed()  # then an earlier run has logged it

    def note_change(self) -> None:
        is_delayed = self._is_deletion_delayed()
        if is_delayed and not self._was_delayed:
            log.warning(
                "the clock has jumped ahead, or the machine was off; if the time is wrong, correct "
                "it now: expired values are deleted within an hour",
                **self._clock.status(),
            )
        self._was_delayed = is_delayed
        if self._clock.is_corrected == self._was_corrected:
            return
        self._was_corrected = self._clock.is_corrected
        if self._was_corrected:
            log.warning("the system clock differs from the cluster time", **self._clock.status())
        else:
            log.info("the system clock agrees with the cluster time")

    def _is_deletion_delayed(self) -> bool:
        return self._clock.measure_suspect_jump_ms() > 0
