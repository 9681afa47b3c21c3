"""Reads the CPU time of other processes."""

import time
from collections.abc import Sequence

from dynamo_bench.harness.cluster import CannotMeasure


def read_cpu_s(pids: Sequence[int]) -> float:
    """Sum the user and system time of all threads. Raises CannotMeasure if a process is gone."""
    try:
        # Clock ids are built as in clock_getcpuclockid(3), which Python does not expose.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
    except OSError:
        raise CannotMeasure(f"one of the server processes {list(pids)} has exited") from None
