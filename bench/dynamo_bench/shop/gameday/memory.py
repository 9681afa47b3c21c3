"""The peak memory of a process and its descendants."""

import asyncio
from contextlib import suppress

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.cpu import list_process_tree
from dynamo_bench.harness.memory import read_proportional_bytes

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
        total_bytes = 0
        for pid in list_process_tree(self._pid):
            with suppress(CannotMeasure):  # It has just exited.
                total_bytes += read_proportional_bytes(pid)
        return total_bytes
