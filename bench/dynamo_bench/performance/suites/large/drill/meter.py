"""Samples the disk space of a directory and the memory of the nodes in it."""

import asyncio
from collections import Counter
from contextlib import suppress
from pathlib import Path

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.machine import count_disk_bytes
from dynamo_bench.harness.memory import read_anonymous_bytes
from dynamo_bench.harness.nodes import Daemon

MEMORY_INTERVAL_S, DISK_INTERVAL_S = 0.1, 1.0


class Meter:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.nodes: list[Daemon] = []
        self.memory_bytes = Counter[str]()
        """The peak of each node's anonymous memory."""
        self._disk_bytes = self._node_disk_bytes = 0

    async def watch_memory(self) -> None:
        while True:
            for node in self.nodes:
                with suppress(CannotMeasure):  # The node is down.
                    self.memory_bytes |= Counter({node.name: read_anonymous_bytes(node.pid)})
            await asyncio.sleep(MEMORY_INTERVAL_S)

    async def watch_disk(self) -> None:
        while True:
            await self._sample_disk()
            await asyncio.sleep(DISK_INTERVAL_S)

    async def take_disk_peaks(self) -> tuple[int, int]:
        """Return the most bytes in all, and on one node, since the previous call."""
        await self._sample_disk()
        peaks = self._disk_bytes, self._node_disk_bytes
        self._disk_bytes = self._node_disk_bytes = 0
        return peaks

    async def _sample_disk(self) -> None:
        directories = [self._directory, *(node.directory for node in self.nodes)]
        total, *nodes = await asyncio.to_thread(lambda: [*map(count_disk_bytes, directories)])
        self._disk_bytes = max(self._disk_bytes, total)
        self._node_disk_bytes = max([self._node_disk_bytes, *nodes])
