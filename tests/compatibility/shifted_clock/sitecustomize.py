"""Shift the wall clock of each Python process that has this directory on its path.

Workers inherit the shift with the environment. Nodes and shop services read the wall clock with
`time.time_ns`. Backups also use `time.time` and `datetime.now`, which SHIFT_EVERY_CLOCK adds. That
is for processes without gRPC calls, whose deadlines gRPC compares with the system clock.

SLEPT_S adds to the machine's uptime. Without it, nodes take a shift for a wrong clock, and delete
expired values an hour later.
"""

import datetime
import os
import time

UPTIME = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
system_time_ns, read_clock = time.time_ns, time.clock_gettime


def read_setting(name: str) -> int:
    """Read it each time, because a fork gets its environment after this module has run."""
    return int(os.environ.get(name, "0"))


class ShiftedDatetime(datetime.datetime):
    __slots__ = ()  # C extensions check the size of the class.

    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> ShiftedDatetime:
        return cls.fromtimestamp(time.time(), tz)


time.time_ns = lambda: system_time_ns() + read_setting("CLOCK_OFFSET_S") * 10**9
time.clock_gettime = lambda clock: read_clock(clock) + read_setting("SLEPT_S") * (clock == UPTIME)
if os.environ.get("SHIFT_EVERY_CLOCK"):
    time.time = lambda: time.time_ns() / 10**9
    datetime.datetime = ShiftedDatetime
