"""Reads the CPU time of other processes and of the machine."""

import time
from collections.abc import Sequence
from contextlib import suppress

import psutil

from dynamo_bench.harness.cluster import CannotMeasure


def list_process_tree(root: int) -> list[int]:
    """Return the ids of a process and its descendants."""
    with suppress(psutil.NoSuchProcess):
        return [root, *(child.pid for child in psutil.Process(root).children(recursive=True))]
    return [root]


def read_cpu_s(pids: Sequence[int]) -> float:
    """Sum the user and system time of all threads. Raises CannotMeasure if a process is gone."""
    try:
        # Clock ids are built as in clock_getcpuclockid(3), which Python does not expose.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
    except OSError:
        raise CannotMeasure(f"one of the server processes {list(pids)} has exited") from None


def read_busy_s() -> float:
    """Return the CPU time that all of this machine's cores have worked since it started."""
    times = psutil.cpu_times()._asdict()
    return float(sum(times.get(state, 0) for state in ("user", "nice", "system", "irq", "softirq")))
