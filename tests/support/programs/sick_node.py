"""Run `dynamo-node` with disk faults triggered by files in the directory $SICK.

    fsync-fails   every fdatasync fails with EIO
    no-room       free space is zero and creating a file fails with ENOSPC

Small segments and a 4 MiB reserve also let a test fill a small real filesystem.
"""

import errno
import os
from pathlib import Path
from typing import Any

from dynamo.storage import files
from dynamo.storage.port import EngineOptions
from dynamo_node.cli import main
from dynamo_node.runtime import engines

SICK = Path(os.environ["SICK"])
SMALL = {"segment_bytes": 1 << 20, "log_bytes_max": 3 << 20, "disk_reserve_bytes": 4 << 20}

_Healthy = files.OsFiles


class FaultyFiles(_Healthy):
    """A real directory that fails while a trigger file exists."""

    def fdatasync(self, handle: int) -> None:
        if (SICK / "fsync-fails").exists():
            raise files._translated(OSError(errno.EIO, "Input/output error"), "sync", self._path)
        super().fdatasync(handle)

    def create(self, name: str, size: int, *, written: bool = True) -> None:
        if (SICK / "no-room").exists():
            raise files._translated(OSError(errno.ENOSPC, "No space left"), "create", name)
        super().create(name, size, written=written)

    def free_bytes(self) -> int:
        return 0 if (SICK / "no-room").exists() else super().free_bytes()


def small_disk_options(**options: Any) -> EngineOptions:
    return EngineOptions(**{**options, **SMALL})


if __name__ == "__main__":
    from dynamo.storage import opening

    opening.OsFiles = FaultyFiles  # type: ignore[misc]
    engines.EngineOptions = small_disk_options  # type: ignore[assignment,misc]
    main()
