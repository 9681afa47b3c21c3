"""Sorts more rows than fit in memory, in a temporary directory. Every call blocks."""

from collections.abc import Iterable, Iterator
from heapq import merge
from shutil import rmtree
from tempfile import mkdtemp
from weakref import finalize

from dynamo.encryption.keyring import Keyring
from dynamo.model.types import ItemKey
from dynamo_client.backups.repository.chains import ALL_PARTITIONS
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.locations import DirectoryLocation
from dynamo_client.backups.repository.streams import (
    ROW_OVERHEAD_BYTES,
    Extent,
    Part,
    Row,
    StreamWriter,
    decode_part,
    part_file,
)

MEMORY_BYTES_MAX = 128 << 20
"""Rows that are sorted in memory."""
PART_BYTES = 512 << 10
RUNS_MAX = 64
"""Runs of one size that are merged into a longer one. A reader holds one part of each run."""

_Run = tuple[str, list[tuple[Part, Extent]]]


class Spool:
    """Its files are encrypted with `keyring`, and deleted with the object. Raises LocationError."""

    def __init__(self, keyring: Keyring | None) -> None:
        self._keyring, self._runs = keyring, 0
        self._directory: str | None = None
        self._levels: list[list[_Run]] = []
        self._rows: list[Row] = []
        self._bytes = self.total_bytes = 0

    def add(self, key: ItemKey, value: bytes) -> None:
        self._rows.append((key, value))
        self.total_bytes += len(key) + len(value)
        self._bytes += len(key) + len(value) + ROW_OVERHEAD_BYTES
        if self._bytes >= MEMORY_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Move all rows to files, which a pickled copy can read while this object exists."""
        if self._rows:
            self._add_run(sorted(self._rows), 0)
            self._rows, self._bytes = [], 0

    def read(self, partitions: range = ALL_PARTITIONS) -> Iterator[Row]:
        """Yield the rows of these partitions, sorted by key and then by value."""
        self._rows.sort()
        stored = (self._read(run, partitions) for runs in self._levels for run in runs)
        for row in merge(self._rows, *stored):
            if int.from_bytes(row[0][:2]) in partitions:
                yield row

    def _add_run(self, rows: Iterable[Row], level: int) -> None:
        name, self._runs = f"runs/{self._runs}", self._runs + 1
        writer = StreamWriter(self._open(), name, self._keyring, PART_BYTES)
        for key, value in rows:
            writer.write(key, value)
        writer.flush()
        if level == len(self._levels):
            self._levels.append([])
        self._levels[level].append((name, [*zip(writer.parts, writer.extents, strict=True)]))
        if len(self._levels[level]) == RUNS_MAX:
            runs, self._levels[level] = self._levels[level], []
            self._add_run(merge(*map(self._read, runs)), level + 1)
            for name, parts in runs:
                for number in range(len(parts)):
                    self._open().delete(part_file(name, number))

    def _read(self, run: _Run, partitions: range = ALL_PARTITIONS) -> Iterator[Row]:
        name, parts = run
        for part, (number, first, last) in parts:
            if first < partitions.stop and last >= partitions.start:
                yield from decode_part(self._open(), part_file(name, number), part, self._keyring)

    def _open(self) -> DirectoryLocation:
        if self._directory is None:
            try:
                self._directory = mkdtemp(prefix="dynamo-restore-")
            except OSError as error:
                raise LocationError(f"cannot sort the log: {error}; check TMPDIR") from None
            finalize(self, rmtree, self._directory, ignore_errors=True)
        return DirectoryLocation(self._directory)
