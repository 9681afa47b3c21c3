"""`ScratchRows` in SQLite, which updates pages in place and has a bounded cache."""

import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain

from dynamo.storage.table.scratch.port import Row

_SETUP = """
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA temp_store = MEMORY;
    PRAGMA cache_size = -2048;
    CREATE TABLE replaced (key BLOB UNIQUE, value BLOB);
    CREATE TABLE added (key BLOB PRIMARY KEY, next BLOB) WITHOUT ROWID;
"""


class SqliteRows:
    def __init__(self, path: str) -> None:
        try:
            self._db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
            self._db.executescript(_SETUP)
        except sqlite3.Error as error:
            raise OSError(str(error)) from error

    def save(self, replaced: Sequence[Row], added: Sequence[Row]) -> None:
        for table, rows in ("replaced", replaced), ("added", added):
            if rows:  # One statement, because each step has to take the GIL again.
                values = ",".join(["(?,?)"] * len(rows))
                self._execute(
                    f"INSERT OR IGNORE INTO {table} SELECT * FROM (VALUES {values}) "
                    "WHERE NOT EXISTS (SELECT 1 FROM added WHERE key = column1)",
                    [*chain.from_iterable(rows)],
                )

    def find_added(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        marks = ",".join("?" * len(keys))
        return dict(self._execute(f"SELECT key, next FROM added WHERE key IN ({marks})", keys))

    def read_replaced(self, start: bytes, until: bytes, limit: int) -> list[Row]:
        query = "SELECT key, value FROM replaced WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
        return self._execute(query, (start, until, limit))

    def close(self) -> None:
        with suppress(sqlite3.Error):
            self._db.close()

    def _execute(self, query: str, parameters: Sequence[bytes | int]) -> list[Row]:
        try:
            return self._db.execute(query, parameters).fetchall()
        except sqlite3.Error as error:
            raise OSError(str(error)) from error
