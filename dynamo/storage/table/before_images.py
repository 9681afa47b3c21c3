"""A scratch file with the rows that checkpoints have changed since a view was opened.

    replaced    key -> its stored value at that time, encrypted if the table's was
    added       key -> the table's next key when this one was inserted

Invariant: the first entry for a key stands. No row from an added key up to its next key is
unchanged, so a scan skips a long run of new rows without reading it.

The file is never synced, because no view outlives its process.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import Thread

from dynamo.storage.table.scratch.lmdb_rows import LmdbRows
from dynamo.storage.table.scratch.port import Row, ScratchRows

ROWS_PER_STATEMENT = 256
"""Rows that one call may save or look up. Older SQLite versions allow 999 parameters."""

_PREFIX = "before-images-"
_numbers = count(1)


def remove_before_images(directory: str) -> None:
    """Delete the files that a crash has left."""
    for path in Path(directory).glob(f"{_PREFIX}*"):
        with suppress(OSError):
            path.unlink()


class BeforeImages:
    """Use it from one thread at a time. After OSError, only `delete` works."""

    def __init__(self, directory: str) -> None:
        self._path, self._pid = f"{directory}/{_PREFIX}{next(_numbers)}", os.getpid()
        self._handle = -1
        self._rows: ScratchRows | None = None
        self.file_bytes = 0

    def save(self, replaced: Sequence[Row], added: Sequence[Row]) -> None:
        """Record the keys that have no entry yet. The first call creates the file."""
        if self._rows is None:
            self._handle = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
            self._rows = _open_rows(self._path)
        self._rows.save(replaced, added)
        self.file_bytes = os.fstat(self._handle).st_size

    def find_added(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return those of the keys that were inserted, each with its next key."""
        return {} if self._rows is None else self._rows.find_added(keys)

    def read_replaced(self, start: bytes, until: bytes, limit: int) -> list[Row]:
        """Return up to `limit` old rows with start <= key < until, in order."""
        return [] if self._rows is None else self._rows.read_replaced(start, until, limit)

    def delete(self, *, waits: bool) -> None:
        """Delete the file. Unless the caller `waits`, a thread frees its blocks, which is slow."""
        if self._handle < 0 or self._pid != os.getpid():
            return
        file = self._rows, self._handle
        self._rows, self._handle, self.file_bytes = None, -1, 0
        with suppress(OSError):
            os.unlink(self._path)
        if not waits:
            with suppress(RuntimeError):  # no thread can start while the interpreter exits
                Thread(target=_free_blocks, args=file, name="before-images", daemon=True).start()
                return
        _free_blocks(*file)


def _open_rows(path: str) -> ScratchRows:
    try:
        from dynamo.storage.table.scratch.sqlite_rows import SqliteRows
    except ImportError:  # sqlite3 is an optional part of Python
        return LmdbRows(path)
    return SqliteRows(path)


def _free_blocks(rows: ScratchRows | None, handle: int) -> None:
    if rows is not None:
        rows.close()
    with suppress(OSError), open(handle, "wb", buffering=0) as file:
        file.truncate(0)  # A forked child may have it open too.
