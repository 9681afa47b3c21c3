"""Reads what Linux counts about this process's waits for a CPU."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from dynamo.toolkit.process.workers.cores import list_cgroups


class QueueCounter:
    """Follows how long some threads of this process have been runnable without running."""

    def __init__(self, thread_ids: Iterable[int]) -> None:
        self._files: list[int] = []
        try:
            for id in thread_ids:
                self._files.append(os.open(f"/proc/self/task/{id}/schedstat", os.O_RDONLY))
        except OSError:
            self.close()

    def read_queued_s(self) -> float | None:
        """Return the sum for all threads; None if that is unknown."""
        total_ns = 0
        for file in self._files:
            try:
                _, queued_ns, slices = os.pread(file, 128, 0).split()
                total_ns += int(queued_ns)
            except OSError, ValueError:
                return None
            if slices == b"0":
                return None
        return total_ns / 1e9 if self._files else None

    def close(self) -> None:
        while self._files:
            os.close(self._files.pop())


class ThrottleCounter:
    """Follows the CPU throttling of this process's cgroup and its ancestors."""

    def __init__(self, root: Path) -> None:
        files = {group / "cpu.stat" for group in list_cgroups(root, "cpu")}
        self._last = {file: counts for file in files if (counts := _read_counts(file))}

    def take_throttled_s(self, elapsed_s: float) -> float:
        """Return for how much of the `elapsed_s` since the last call a group was throttled."""
        worst_s = 0.0
        for file, before in self._last.items():
            after = self._last[file] = _read_counts(file) or before
            periods, throttled, time_s = (new - old for new, old in zip(after, before, strict=True))
            # The time is a sum over all CPUs, so it can exceed the length of the throttled periods.
            worst_s = max(worst_s, min(time_s, elapsed_s * throttled / max(periods, 1)))
        return worst_s


def _read_counts(file: Path) -> tuple[int, int, float] | None:
    """Return the periods, the throttled periods and the throttled seconds, in version 1 or 2."""
    with suppress(OSError, ValueError, KeyError):
        stat = {name: int(count) for name, count in map(str.split, file.read_text().splitlines())}
        time_s = stat.get("throttled_usec", 0) / 1e6 + stat.get("throttled_time", 0) / 1e9
        return stat["nr_periods"], stat["nr_throttled"], time_s
    return None
