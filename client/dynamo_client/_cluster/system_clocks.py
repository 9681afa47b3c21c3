"""Reads what the event loop's clock misses while the machine sleeps or is paused."""

import time
from typing import Final

READ_S_MAX: Final = 0.01
"""A slower reading was interrupted, and is repeated."""
READ_ATTEMPTS: Final = 3


def read_wall_offset_ms() -> float:
    """Return the wall clock less the monotonic clock. Sleep and steps change it.

    A paused virtual machine looks like a step, so the caller cannot tell whether time has passed.
    """
    for _ in range(READ_ATTEMPTS):
        before_s, wall_s = time.monotonic(), time.time()
        if time.monotonic() - before_s <= READ_S_MAX:
            break
    return (wall_s - before_s) * 1000


def read_suspended_s() -> float:
    """Return how long the machine has slept, as far as its operating system knows."""
    if not hasattr(time, "CLOCK_MONOTONIC"):
        return 0.0
    with_sleep = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
    return round(time.clock_gettime(with_sleep) - time.monotonic(), 1)
