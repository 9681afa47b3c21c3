"""Collections in temporary files, which keep an import's memory independent of its file's size.

Values are copies: store a changed one again. Only this process can reach the files, so they may
hold pickles. Every method raises sqlite3.OperationalError if the disk is full.
"""

import pickle
import sqlite3
import weakref
from collections.abc import Iterator, MutableMapping


def open_scratch(owner: object, schema: str) -> sqlite3.Connection:
    """Return a database in TMPDIR with a 2 MB cache. It vanishes with its owner or the process."""
    database = sqlite3.connect("", check_same_thread=False)
    database.executescript(f"PRAGMA journal_mode = OFF; {schema}")
    weakref.finalize(owner, database.close)
    return database


class Spool[T]:
    """A list that only grows."""

    def __init__(self) -> None:
        self._database = open_scratch(self, "CREATE TABLE items (at INTEGER PRIMARY KEY, value)")
        self._length = 0

    def append(self, value: T) -> None:
        self[self._length] = value
        self._length += 1

    def __setitem__(self, at: int, value: T) -> None:
        self._database.execute("REPLACE INTO items VALUES (?, ?)", (at, pickle.dumps(value)))

    def __getitem__(self, at: int) -> T:
        for (data,) in self._database.execute("SELECT value FROM items WHERE at = ?", (at,)):
            value: T = pickle.loads(data)
            return value
        raise IndexError(at)

    def __iter__(self) -> Iterator[T]:
        for (data,) in self._database.execute("SELECT value FROM items ORDER BY at"):
            yield pickle.loads(data)

    def __len__(self) -> int:
        return self._length


class SpooledDict[T](MutableMapping[str, T]):
    """Keeps the order of insertion."""

    def __init__(self) -> None:
        self._database = open_scratch(self, "CREATE TABLE items (key TEXT UNIQUE, value)")

    def __setitem__(self, key: str, value: T) -> None:
        self._database.execute(
            "INSERT INTO items VALUES (?, ?) ON CONFLICT(key) DO UPDATE SET value = excluded.value",
            (key, pickle.dumps(value)),
        )

    def __getitem__(self, key: str) -> T:
        for (data,) in self._database.execute("SELECT value FROM items WHERE key = ?", (key,)):
            value: T = pickle.loads(data)
            return value
        raise KeyError(key)

    def __delitem__(self, key: str) -> None:
        if not self._database.execute("DELETE FROM items WHERE key = ?", (key,)).rowcount:
            raise KeyError(key)

    def __iter__(self) -> Iterator[str]:
        for (key,) in self._database.execute("SELECT key FROM items ORDER BY rowid"):
            yield key

    def __len__(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM items").fetchone()[0])
