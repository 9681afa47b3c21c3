"""The peak memory of a process and its descendants."""

import asyncio
from contextlib import suppress
from pathlib import Path

from dynamo_bench.harness.cpu import list_process_tree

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
        total_kib = 0
        for pid in list_process_tree(self._pid):
            with suppress(OSError):
                lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
                total_kib += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
        return total_kib * 1024
