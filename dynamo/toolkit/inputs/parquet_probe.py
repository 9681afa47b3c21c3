"""Decodes each Parquet row group in a child process with limited memory and CPU time first.

A file's metadata can understate its pages, and pyarrow cannot be told to give up on a row. The
probe finds a batch size that is safe, or a row that would exhaust the importer.

The child reads lines of `GROUP BATCH_ROWS`. It answers -1 if the group fits. Otherwise it answers
with the first row of the batch that does not, and exits. A thread enforces both limits, because
Windows has no `setrlimit`, and macOS does not limit memory with it.
"""

import io
import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryFile
from threading import Event, Lock, Thread
from typing import IO, Any, NoReturn

if sys.platform == "win32":
    import msvcrt
else:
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


class RowProbe(ExitStack):
    """Probes the row groups of one seekable stream, with `memory` bytes beside the pages'."""

    def __init__(self, stream: IO[bytes], memory: int, page_bytes: int) -> None:
        super().__init__()
        self._stream, self._memory, self.page_bytes = stream, memory, page_bytes
        self._child: subprocess.Popen[bytes] | None = None
        self.callback(self._stop)

    def decode(self, group: int, batch_rows: int) -> tuple[int, int | None]:
        """Return a batch size that fits, and the first row that never does. Raises OSError.

        There is no such row if the group is malformed, which the caller then meets.
        """
        file = self._find_descriptor()
        position = os.lseek(file, 0, os.SEEK_CUR)  # The child shares it.
        try:
            # A batch of valid rows may be too large as well.
            for size in dict.fromkeys((batch_rows, max(batch_rows // 32, 1), 1)):
                self._child = self._child or _start_child(file, self._memory, self.page_bytes)
                if (row := _ask_child(self._child, group, size)) == _FITS:
                    return size, None
                self._stop()
                if row is None:
                    return 1, 0
            return 1, row
        finally:
            os.lseek(file, position, os.SEEK_SET)

    def _find_descriptor(self) -> int:
        """Copy the stream to a temporary file, unless it is a file."""
        if not isinstance(getattr(self._stream, "raw", None), io.FileIO):
            copy = self.enter_context(TemporaryFile())  # noqa: SIM115
            self._stream.seek(0)
            shutil.copyfileobj(self._stream, copy)
            copy.flush()
            self._stream = copy
        return self._stream.fileno()

    def _stop(self) -> None:
        if self._child is not None:
            with self._child:
                self._child.kill()
            self._child = None


def _start_child(file: int, memory: int, page_bytes: int) -> subprocess.Popen[bytes]:
    import pyarrow

    major = int(pyarrow.__version__.partition(".")[0])
    needs_numpy = major < 18
    slow_imports = ["pandas"] if needs_numpy else ["pandas", "numpy"]
    inheritance: dict[str, Any]
    copy = os.dup(file)  # The file may be standard input, which is a pipe in the child.
    try:
        if sys.platform == "win32":
            handle = msvcrt.get_osfhandle(copy)
            os.set_handle_inheritable(handle, True)
            startup = subprocess.STARTUPINFO(lpAttributeList={"handle_list": [handle]})
            inheritance = {"startupinfo": startup}
        else:
            handle, inheritance = copy, {"pass_fds": [copy]}
        return subprocess.Popen(
            [
                sys.executable,
                "-P",
                __file__,
                *map(str, (handle, memory, page_bytes)),
                *slow_imports,
            ],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=os.environ | _LEAN | {"PYTHONPATH": os.pathsep.join(sys.path)},
            **inheritance,
        )
    finally:
        os.close(copy)


def _ask_child(child: subprocess.Popen[bytes], group: int, batch_rows: int) -> int | None:
    """Return the child's answer, or None if it ran out of time or crashed. Raises OSError."""
    assert child.stdin is not None and child.stdout is not None, "both are pipes"  # noqa: PT018
    with suppress(OSError):  # A closed pipe is EPIPE, or EINVAL on Windows.
        child.stdin.write(b"%d %d\n" % (group, batch_rows))
    if answer := child.stdout.readline():
        return int(answer)
    if child.wait() in _INTERPRETER_STATUSES:
        raise OSError(f"{sys.executable} could not check it, and exited with {child.returncode}")
    return None


class _Decoder:
    """The child's side. Its watchdog can run because pyarrow releases the GIL while it decodes."""

    def __init__(self, descriptor: int, memory: int, page_bytes: int) -> None:
        import pyarrow.parquet

        stream = os.fdopen(descriptor, "rb", buffering=0)
        self._file = pyarrow.parquet.ParquetFile(stream, pre_buffer=False, buffer_size=BUFFER_BYTES)
        types = self._file.schema_arrow.types
        self._repeats_values = any("dictionary<" in str(each) for each in types)
        if self._repeats_values:
            import pyarrow.compute  # before the memory is limited
        self._pool, self._batch_bytes_max = pyarrow.default_memory_pool(), memory // COPIES
        self._pool_bytes_max = self._pool.max_memory() + memory + page_bytes
        self._row_bytes_max, self._cpu_s = memory // 2, BATCH_CPU_S + page_bytes / PAGE_BYTES_PER_S
        self._row, self._deadline_s = 0, 0.0
        self._is_decoding, self._is_idle, self._answering = Event(), Event(), Lock()
        Thread(target=self._watch, daemon=True).start()

    def answer(self, group: int, batch_rows: int) -> None:
        import pyarrow

        self._row, self._deadline_s = 0, time.process_time() + self._cpu_s
        self._is_idle.clear()
        self._is_decoding.set()
        try:
            for batch in self._file.iter_batches(batch_rows, row_groups=[group], use_threads=False):
                self._check_batch(batch)
                self._row += len(batch)
                self._deadline_s = time.process_time() + self._cpu_s
        except MemoryError:
            self._refuse()
        except (OSError, OverflowError, ValueError, pyarrow.ArrowException) as error:
            if "alloc" in str(error):
                self._refuse()
        self._check_memory()
        self._is_decoding.clear()
        self._is_idle.set()
        with self._answering:
            os.write(sys.stdout.fileno(), b"%d\n" % _FITS)

    def _check_batch(self, batch: Any) -> None:
        encoded = _list_dictionary_arrays(*batch.columns) if self._repeats_values else []
        # Each batch has the whole dictionaries, which count as pages.
        shared = sum(array.dictionary.get_total_buffer_size() for array in encoded)
        size_max = self._batch_bytes_max if len(batch) > 1 else self._row_bytes_max
        if (
            batch.get_total_buffer_size() - shared > size_max
            or sum(map(_count_repeated_bytes, encoded)) > self._batch_bytes_max
        ):
            self._refuse()
        self._check_memory()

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


def _list_dictionary_arrays(*arrays: Any) -> list[Any]:
    """Return the dictionary-encoded arrays among these, and nested in them."""
    import pyarrow

    found = []
    for array in arrays:
        if isinstance(array, pyarrow.DictionaryArray):
            found.append(array)
        elif isinstance(array, pyarrow.ExtensionArray):
            found += _list_dictionary_arrays(array.storage)
        elif isinstance(array, pyarrow.StructArray):
            found += _list_dictionary_arrays(*array.flatten())
        elif hasattr(array, "values"):
            found += _list_dictionary_arrays(array.values)
    return found


def _count_repeated_bytes(array: Any) -> int:
    """Return the bytes of a dictionary-encoded array's strings, counting each use of one."""
    import pyarrow.compute

    with suppress(pyarrow.ArrowNotImplementedError):  # Other values have a fixed size.
        lengths = pyarrow.compute.binary_length(array.dictionary)
        return lengths.take(array.indices).sum().as_py() or 0
    return 0


def _add_kernel_limits(memory: int) -> None:
    """Linux refuses an allocation at once, and also counts those outside pyarrow's pool."""
    if sys.platform != "win32":
        with suppress(OSError, ValueError):  # There is no /proc, or the limit is lower already.
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            used = int(Path("/proc/self/statm").read_bytes().split()[5]) * resource.getpagesize()
            resource.setrlimit(resource.RLIMIT_DATA, (used + memory, used + memory))


def _serve(handle: int, memory: int, page_bytes: int, slow_imports: list[str]) -> None:
    for name in slow_imports:
        sys.modules[name] = None  # type: ignore[assignment]
    if sys.platform == "win32":
        handle = msvcrt.open_osfhandle(handle, os.O_RDONLY)
    decoder = _Decoder(handle, memory, page_bytes)
    _add_kernel_limits(memory + page_bytes)
    for line in sys.stdin.buffer:
        decoder.answer(*map(int, line.split()))


if __name__ == "__main__":
    _serve(int(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:])
