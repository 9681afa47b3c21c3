"""Simulates a full disk without root: a ballast file pushes free space below a node's reserve.

    |── data ──|── ballast ──|──────── free ────────|        room: free = reserve + ROOM
    |── data ──|──── ballast ────|── free ──|                full: free = reserve - ROOM
                                |── reserve ──────|

The file holds real blocks (`posix_fallocate`) and is resized to offset other programs' disk use.
"""

import asyncio
import os
import shutil
from pathlib import Path

ROOM_BYTES = 1 << 30
"""Margin between free space and the reserve. Raise it to tolerate faster unrelated writers."""
CUSHION_BYTES = 4 << 30
"""Initial ballast size: the most that other programs may add to the disk during a run."""
FREE_BYTES_MIN = 16 << 30
"""The fault is skipped below this much free space, so that it never really fills a disk."""
ADJUST_S = 0.1


class Ballast:
    def __init__(self, directory: Path) -> None:
        self._file = directory / "ballast"
        self._free_bytes = shutil.disk_usage(directory).free
        self._target_bytes = 0

    @property
    def is_possible(self) -> bool:
        return self._free_bytes >= FREE_BYTES_MIN

    @property
    def reserve_bytes(self) -> int:
        """The `disk_reserve_bytes` to configure on the target node."""
        return self._free_bytes - CUSHION_BYTES - ROOM_BYTES

    async def keep(self) -> None:
        """Hold free space at the target until cancelled."""
        try:
            self.release()
            while True:
                await asyncio.to_thread(self._adjust)
                await asyncio.sleep(ADJUST_S)
        finally:
            self._file.unlink(missing_ok=True)

    def take(self) -> None:
        """Make the disk appear full to the target node."""
        self._target_bytes = self.reserve_bytes - ROOM_BYTES

    def release(self) -> None:
        self._target_bytes = self.reserve_bytes + ROOM_BYTES

    def _adjust(self) -> None:
        with self._file.open("ab") as file:
            size = os.fstat(file.fileno()).st_size
            new_size = size + shutil.disk_usage(self._file.parent).free - self._target_bytes
            if new_size < size:
                file.truncate(max(new_size, 0))
            elif new_size > size:
                os.posix_fallocate(file.fileno(), size, new_size - size)
