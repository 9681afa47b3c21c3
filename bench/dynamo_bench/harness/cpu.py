"""Reads the CPU time of other processes and of the machine."""

import os
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from dynamo_bench.harness.cluster import CannotMeasure


def list_process_tree(root: int) -> list[int]:
    """Return the ids of a process and its descendants."""
    children = defaultdict[int, list[int]](list)
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parent = int(stat.read_bytes().rpartition(b")")[2].split()[1])
            children[parent].append(int(stat.parent.name))
    pids = [root]
    for pid in pids:
        pids += children[pid]
    return pids


def read_cpu_s(pids: Sequence[int]) -> float:
    """Sum the user and system time of all threads. Raises CannotMeasure if a process is gone."""
    try:
        # Clock ids are built as in clock_getcpuclockid(3), which Python does not expose.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
    except OSError:
        raise CannotMeasure(f"one of the server processes {list(pids)} has exited") from None


def read_busy_s() -> float:
    """Return the CPU time that all of this machine's cores have worked since it started.

    It is 0 on systems without /proc.
    """
    if not (stat := Path("/proc/stat")).exists():
        return 0.0
    user, nice, system, _, _, irq, softirq = map(int, stat.read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")
