"""The peak memory of a process and its descendants."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

INTERVAL_S = 3.0


class MemoryWatch:
    def __init__(self, pid: int) -> None:
        self._pid = pid
        self.peak_bytes = 0

    async def run(self) -> None:
        """Sample until cancelled."""
        while True:
            self.peak_bytes = max(self.peak_bytes, await asyncio.to_thread(self._measure_bytes))
            await asyncio.sleep(INTERVAL_S)

    def _measure_bytes(self) -> int:
        """Sum the proportional set sizes, which count a shared page once."""
        children = defaultdict[int, list[int]](list)
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):
                parent = int(stat.read_bytes().rpartition(b")")[2].split()[1])
                children[parent].append(int(stat.parent.name))
        total_kib, pids = 0, [self._pid]
        while pids:
            pids += children[pid := pids.pop()]
            with suppress(OSError):
                lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
                total_kib += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
        return total_kib * 1024
