"""Follows the read latency of a disk, which decides whether prefetching beats waiting.

The figures are the kernel's (Documentation/block/stat.rst). Timing reads in this process would also
count its waits for the processor, so an overloaded node would take its disk for a slow one.
"""

import os
from pathlib import Path
from typing import Final

SAMPLE_MS: Final = 500.0
"""The least time between samples. Lowering it: a disk that has slowed down is noticed sooner."""
SAMPLE_READS: Final = 32
"""The fewest reads in a sample; the kernel reports their total time in whole milliseconds."""

_READS, _READ_MS = 0, 3


def find_statistics(path: str) -> Path:
    """Return the counters of the device that holds `path`. Raises OSError.

    The file does not exist for a file system without a single device, such as ZFS or NFS.
    """
    device = os.stat(path).st_dev
    return Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")


class DiskSpeed:
    """The mean latency of a device's recent reads, by all processes."""

    def __init__(self, statistics: Path) -> None:
        self._statistics, self._due_ms = statistics, 0.0
        self._previous: tuple[int, int] | None = None
        self._read_ms = float("inf")

    def measure_read_ms(self, now_ms: float) -> float:
        """Return the latency in the latest sample, or infinity if there is none."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + SAMPLE_MS
            try:
                fields = self._statistics.read_bytes().split()
                self._sample(int(fields[_READS]), int(fields[_READ_MS]))
            except OSError, ValueError, IndexError:
                self._previous, self._read_ms = None, float("inf")
        return self._read_ms

    def _sample(self, reads: int, total_ms: int) -> None:
        previous = self._previous
        if previous is None or reads < previous[0] or total_ms < previous[1]:  # Counters wrap.
            self._previous = reads, total_ms
        elif reads - previous[0] >= SAMPLE_READS:
            self._read_ms = (total_ms - previous[1]) / (reads - previous[0])
            self._previous = reads, total_ms
