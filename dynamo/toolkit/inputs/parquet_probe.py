"""Decodes each Parquet row group in a child process with limited memory and CPU time first.

A file's metadata can understate its pages, and pyarrow cannot be told to give up on a row. The
probe finds a batch size that is safe, or a row that would exhaust the importer.

One child serves a whole import, and reads a `ProbeRequest` from each line. It answers -1 if the
group fits. Otherwise it answers with the first row of the batch that does not, and exits. A thread
enforces both limits, because Windows has no `setrlimit`, and macOS does not limit memory with it.
"""

import json
import os
import subprocess
import sys
import time
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from threading import Event, Lock, Thread
from typing import Any, NamedTuple, NoReturn

if sys.platform != "win32":
    import resource

BATCH_CPU_S = 4.0
"""Decoding a valid batch takes milliseconds, apart from its pages."""
PAGE_BYTES_PER_S = 100 << 20
"""The slowest decompression of pages to allow for."""
BUFFER_BYTES = 64 << 10
"""The read buffer of each column. Without one, pyarrow reads a whole row group at once."""
POLL_S = 0.005
"""How often the limits are checked. Raising it lets the child exceed its memory by more."""
COPIES = 4
"""A row's bytes are in memory as a page, a dictionary, an array and Python objects."""
_LEAN = {"ARROW_DEFAULT_MEMORY_POOL": "system", "OPENBLAS_NUM_THREADS": "1"}
"""Other allocators reserve memory that they do not use, which the limit would count."""
_FITS = -1
_OUT_OF_TIME = 3
_INTERPRETER_STATUSES = (0, 1, 2)
"""Python's own exit statuses, which say nothing about the file."""


class ProbeRequest(NamedTuple):
    """A row group to decode with `memory_bytes`, beside the `page_bytes` for its pages."""

    path: str
    group: int
    batch_rows: int
    memory_bytes: int
    page_bytes: int
    element_bytes: int


class RowProbe:
    """The parent's side. The child starts with the first request, and again after a refusal."""

    def __init__(self) -> None:
        self._child: subprocess.Popen[bytes] | None = None

    def decode(self, request: ProbeRequest) -> tuple[int, int | None]:
        """Return a batch size that fits, and the first row that never does. Raises OSError.

        There is no such row if the group is malformed, which the caller then meets.
        """
        # A batch of valid rows may be too large as well.
        for size in dict.fromkeys((request.batch_rows, max(request.batch_rows // 32, 1), 1)):
            if (row := self._ask(request._replace(batch_rows=size))) == _FITS:
                return size, None
            self.close()
            if row is None:
                return 1, 0
        return 1, row

    def close(self) -> None:
        if self._child is not None:
            with self._child:
                self._child.kill()
            self._child = None

    def _ask(self, request: ProbeRequest) -> int | None:
        """Return the child's answer, or None if it ran out of time or crashed. Raises OSError."""
        child = self._child = self._child or subprocess.Popen(
            [sys.executable, "-P", __file__],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=os.environ | _LEAN | {"PYTHONPATH": os.pathsep.join(sys.path)},
        )
        assert child.stdin is not None and child.stdout is not None, "both are pipes"  # noqa: PT018
        with suppress(OSError):  # A closed pipe is EPIPE, or EINVAL on Windows.
            child.stdin.write(json.dumps(request).encode() + b"\n")
        if answer := child.stdout.readline():
            return int(answer)
        if (status := child.wait()) in _INTERPRETER_STATUSES:
            raise OSError(f"{sys.executable} could not check it, and exited with {status}")
        return None


class _Decoder:
    """The child's side. Its watchdog can run because pyarrow releases the GIL while it decodes."""

    def __init__(self) -> None:
        import pyarrow.parquet

        self._pool = pyarrow.default_memory_pool()
        self._read_metadata = lru_cache(1)(pyarrow.parquet.read_metadata)
        self._row = self._pool_bytes_max = 0
        self._deadline_s = 0.0
        self._is_decoding, self._is_idle, self._answering = Event(), Event(), Lock()
        Thread(target=self._watch, daemon=True).start()

    def answer(self, request: ProbeRequest) -> None:
        import pyarrow.parquet

        _limit_data(None)
        metadata = self._read_metadata(request.path)
        with pyarrow.parquet.ParquetFile(
            request.path, metadata=metadata, pre_buffer=False, buffer_size=BUFFER_BYTES
        ) as file:
            self._decode(file, request)
        with self._answering:
            os.write(sys.stdout.fileno(), b"%d\n" % _FITS)

    def _decode(self, file: Any, request: ProbeRequest) -> None:
        import pyarrow

        if any("dictionary<" in str(each) for each in file.schema_arrow.types):
            import pyarrow.compute  # before the memory is limited
        allowed_bytes = request.memory_bytes + request.page_bytes
        # The pool reports only its peak, which an earlier file may have set within its own limit.
        self._pool_bytes_max = max(self._pool.max_memory(), allowed_bytes)
        _limit_data(allowed_bytes)
        cpu_s = BATCH_CPU_S + request.page_bytes / PAGE_BYTES_PER_S
        self._row, self._deadline_s = 0, time.process_time() + cpu_s
        self._is_idle.clear()
        self._is_decoding.set()
        try:
            for batch in file.iter_batches(request.batch_rows, [request.group], use_threads=False):
                copies = COPIES if len(batch) > 1 else 2
                size = sum(_estimate_bytes(each, request, copies) for each in batch.columns)
                if size > request.memory_bytes:
                    self._refuse()
                self._check_memory()
                self._row += len(batch)
                self._deadline_s = time.process_time() + cpu_s
        except MemoryError:
            self._refuse()
        except (OSError, OverflowError, ValueError, pyarrow.ArrowException) as error:
            if "alloc" in str(error):
                self._refuse()
        self._check_memory()
        self._is_decoding.clear()
        self._is_idle.set()

    def _check_memory(self) -> None:
        if self._pool.max_memory() > self._pool_bytes_max:
            self._refuse()

    def _watch(self) -> None:
        try:
            while self._is_decoding.wait() and time.process_time() < self._deadline_s:
                if not self._is_idle.wait(POLL_S):
                    self._check_memory()
        except MemoryError:
            self._refuse()
        finally:
            os._exit(_OUT_OF_TIME)

    def _refuse(self) -> NoReturn:
        with self._answering:
            os.write(sys.stdout.fileno(), b"%d\n" % self._row)
            os._exit(0)


def _estimate_bytes(array: Any, request: ProbeRequest, copies: int) -> int:
    """Return the memory of an array's values once the parent has made Python objects of them."""
    import pyarrow

    array = getattr(array, "storage", array)  # of an extension type
    size = request.element_bytes * len(array)
    if isinstance(array, pyarrow.StructArray):  # a dict counts thrice
        return 3 * size + sum(_estimate_bytes(each, request, copies) for each in array.flatten())
    if hasattr(array, "values"):
        return size + _estimate_bytes(array.values, request, copies)
    if not isinstance(array, pyarrow.DictionaryArray):
        return size + copies * int(array.get_total_buffer_size())
    import pyarrow.compute

    # Each batch has the whole dictionary, which counts as a page. Each use of a string is a copy.
    with suppress(pyarrow.ArrowNotImplementedError):  # Other values have a fixed size.
        lengths = pyarrow.compute.binary_length(array.dictionary)
        size += COPIES * (lengths.take(array.indices).sum().as_py() or 0)
    return size


def _limit_data(more_bytes: int | None) -> None:
    """Linux refuses an allocation at once, and also counts those outside pyarrow's pool."""
    if sys.platform != "win32":
        with suppress(OSError, ValueError):  # There is no /proc, or the hard limit is lower.
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            used = int(Path("/proc/self/statm").read_bytes().split()[5]) * resource.getpagesize()
            hard = resource.getrlimit(resource.RLIMIT_DATA)[1]
            soft = hard if more_bytes is None else used + more_bytes
            resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


if __name__ == "__main__":
    for slow_import in ("pandas", "numpy"):
        sys.modules[slow_import] = None  # type: ignore[assignment]
    decoder = _Decoder()
    for line in sys.stdin.buffer:
        decoder.answer(ProbeRequest(*json.loads(line)))
