"""Reads the memory use of other processes. Each function raises CannotMeasure if it cannot."""

import re
from contextlib import suppress
from pathlib import Path

import psutil

from dynamo_bench.harness.cluster import CannotMeasure


def read_anonymous_bytes(pid: int) -> int:
    """Return the resident memory, without file pages and shared memory."""
    with suppress(psutil.Error, AttributeError):
        memory = psutil.Process(pid).memory_info()
        if memory.rss:  # A zombie has none.
            return int(memory.rss - memory.shared)
    raise _describe_failure(pid)


def read_resident_bytes(pid: int) -> int:
    with suppress(psutil.Error):
        return int(psutil.Process(pid).memory_info().rss)
    raise _describe_failure(pid)


def read_proportional_bytes(pid: int) -> int:
    """Return the PSS, which divides each page among the processes that share it."""
    with suppress(psutil.Error, AttributeError):
        return int(psutil.Process(pid).memory_full_info().pss)
    raise _describe_failure(pid)


def read_peak_bytes(pid: int) -> int:
    """Return the highest resident memory so far, which psutil does not report."""
    with suppress(OSError):
        if found := re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text()):
            return int(found[1]) * 1024
    raise _describe_failure(pid)


def _describe_failure(pid: int) -> CannotMeasure:
    return CannotMeasure(f"cannot read the memory of process {pid}, which must run on Linux")
