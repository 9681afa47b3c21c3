"""Decodes a Parquet row group in a child process with limited memory.

A file's metadata gives only the size of a whole group, and pyarrow cannot be told to give up on a
row. The child finds a row that would exhaust the importer's memory.
"""

import io
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

TIMEOUT_S = 600.0
_EXHAUSTED = 3
_LEAN = {"ARROW_DEFAULT_MEMORY_POOL": "system", "OPENBLAS_NUM_THREADS": "1"}
"""Other allocators reserve memory that they do not use, which the limit would count."""


class RowProbe(ExitStack):
    """Probes the row groups of one seekable stream."""

    def __init__(self, stream: IO[bytes]) -> None:
        super().__init__()
        self._stream = stream

    def decode(self, group: int, batch_rows: int, memory: int) -> tuple[int, int | None]:
        """Return the batch size that fits `memory` bytes, and the first row that never does.

        There is no such row if the child fails for another reason, which the caller then meets.
        """
        command = [sys.executable, "-P", __file__, *map(str, (group, batch_rows, memory))]
        file = self._open_file().fileno()
        position = os.lseek(file, 0, os.SEEK_CUR)
        try:
            child = subprocess.run(
                command, stdin=file, capture_output=True, env=os.environ | _LEAN, timeout=TIMEOUT_S
            )
        except (OSError, subprocess.TimeoutExpired):
            return batch_rows, None
        finally:
            os.lseek(file, position, os.SEEK_SET)
        if child.returncode == _EXHAUSTED:
            return 1, int(child.stdout)
        return (int(child.stdout) if child.returncode == 0 else batch_rows), None

    def _open_file(self) -> IO[bytes]:
        """Return the stream as a plain file, copying it once if it is none."""
        if not isinstance(getattr(self._stream, "raw", None), io.FileIO):
            copy = self.enter_context(TemporaryFile())  # noqa: SIM115
            self._stream.seek(0)
            shutil.copyfileobj(self._stream, copy)
            copy.flush()
            self._stream = copy
        return self._stream


def _decode(group: int, batch_rows: int, memory: int) -> None:
    import resource

    import pyarrow.parquet

    file = pyarrow.parquet.ParquetFile(sys.stdin.buffer, pre_buffer=False, buffer_size=1 << 20)
    used = int(Path("/proc/self/statm").read_text().split()[5]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_DATA, (used + memory, used + memory))
    for size in dict.fromkeys((batch_rows, 1)):  # a batch of valid rows may be too large as well
        rows = 0
        try:
            for batch in file.iter_batches(size, row_groups=[group], use_threads=False):
                rows += len(batch)
            sys.stdout.write(str(size))
            return
        except MemoryError:
            continue
    sys.stdout.write(str(rows))
    sys.exit(_EXHAUSTED)


if __name__ == "__main__":
    _decode(*map(int, sys.argv[1:]))
