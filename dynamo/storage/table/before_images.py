"""A scratch file with the rows that checkpoints have changed since a view was opened.

    replaced    key -> its stored value at that time, encrypted if the table's was
    added       key -> the table's next key when this one was inserted

Invariant: the first entry for a key stands. No row from an added key up to its next key is
unchanged, so a scan skips a long run of new rows without reading it.

The file is an SQLite database, which updates pages in place and has a bounded cache. It is never
synced, because no view outlives its process.
"""

import os
import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain, count
from pathlib import Path
from threading import Thread

ROWS_PER_STATEMENT = 256
"""Rows that one call may save or look up. Older SQLite versions allow 999 parameters."""

Row = tuple[bytes, bytes]

_PREFIX = "before-images-"
_SETUP = """
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA temp_store = MEMORY;
    PRAGMA cache_size = -2048;
    CREATE TABLE replaced (key BLOB UNIQUE, value BLOB);
    CREATE TABLE added (key BLOB PRIMARY KEY, next BLOB) WITHOUT ROWID;
"""
_numbers = count(1)


def remove_before_images(directory: str) -> None:
    """Delete the files that a crash has left."""
    for path in Path(directory).glob(f"{_PREFIX}*"):
        with suppress(OSError):
            path.unlink()


class BeforeImages:
    """Use it from one thread at a time. After sqlite3.Error or OSError, only `delete` works."""

    def __init__(self, directory: str) -> None:
        self._path = f"{directory}/{_PREFIX}{next(_numbers)}"
        self._db: sqlite3.Connection | None = None
        self.file_bytes = 0

    def save(self, replaced: Sequence[Row], added: Sequence[Row]) -> None:
        """Record the keys that have no entry yet. The first call creates the file."""
        if self._db is None:
            self._db = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)
            self._db.executescript(_SETUP)
        for table, rows in ("replaced", replaced), ("added", added):
            if rows:  # One statement, because each step has to take the GIL again.
                values = ",".join(["(?,?)"] * len(rows))
                self._db.execute(
                    f"INSERT OR IGNORE INTO {table} SELECT * FROM (VALUES {values}) "
                    "WHERE NOT EXISTS (SELECT 1 FROM added WHERE key = column1)",
                    [*chain.from_iterable(rows)],
                )
        self.file_bytes = os.path.getsize(self._path)

    def find_added(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return those of the keys that were inserted, each with its next key."""
        marks = ",".join("?" * len(keys))
        return dict(self._select(f"SELECT key, next FROM added WHERE key IN ({marks})", keys))

    def read_replaced(self, start: bytes, until: bytes, limit: int) -> list[Row]:
        """Return up to `limit` old rows with start <= key < until, in order."""
        query = "SELECT key, value FROM replaced WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
        return self._select(query, (start, until, limit))

    def delete(self, *, waits: bool) -> None:
        """Delete the file. Unless the caller `waits`, a thread frees its blocks, which is slow."""
        db, self._db, self.file_bytes = self._db, None, 0
        if db is None:
            return
        with suppress(OSError):
            os.unlink(self._path)
        if not waits:
            with suppress(RuntimeError):  # no thread can start while the interpreter exits
                Thread(target=db.close, name="before-images", daemon=True).start()
                return
        db.close()

    def _select(self, query: str, parameters: Sequence[bytes | int]) -> list[Row]:
        return [] if self._db is None else self._db.execute(query, parameters).fetchall()
