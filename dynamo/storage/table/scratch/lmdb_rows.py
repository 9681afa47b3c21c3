"""`ScratchRows` for a Python that was built without SQLite. It takes more disk space."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import lmdb

from dynamo.storage.table import long_keys
from dynamo.storage.table.scratch.port import Row

FIRST_MAP_BYTES = 1 << 20
"""The map doubles whenever it is full, because the address space may be limited."""
_ADDED, _REPLACED = b"a", b"r"


class LmdbRows:
    def __init__(self, path: str) -> None:
        with _translating_errors():
            self._environment = lmdb.open(
                path, map_size=FIRST_MAP_BYTES, subdir=False, sync=False, lock=False, max_dbs=3
            )
            names = map(str.encode, long_keys.Databases._fields)
            self._trie = long_keys.Databases(*map(self._environment.open_db, names))

    def save(self, replaced: Sequence[Row], added: Sequence[Row]) -> None:
        with _translating_errors():
            while True:
                try:
                    return self._insert(replaced, added)
                except lmdb.MapFullError:
                    self._environment.set_mapsize(2 * self._environment.info()["map_size"])

    def find_added(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        with _translating_errors(), self._environment.begin() as reading:
            found = [(key, long_keys.get(reading, self._trie, _ADDED + key)) for key in keys]
        return {key: next_key for key, next_key in found if next_key is not None}

    def read_replaced(self, start: bytes, until: bytes, limit: int) -> list[Row]:
        start, until = _REPLACED + start, _REPLACED + until
        with _translating_errors(), self._environment.begin() as reading:
            value = long_keys.get(reading, self._trie, start)
            rows = [] if value is None else [(start, value)]
            rows += long_keys.read_rows(reading, self._trie, start, until, limit - len(rows))
        return [(key.removeprefix(_REPLACED), value) for key, value in rows]

    def close(self) -> None:
        self._environment.close()

    def _insert(self, replaced: Sequence[Row], added: Sequence[Row]) -> None:
        with self._environment.begin(write=True) as writing:
            for prefix, rows in (_REPLACED, replaced), (_ADDED, added):
                for key, value in rows:
                    entries = _ADDED + key, _REPLACED + key
                    if all(long_keys.get(writing, self._trie, each) is None for each in entries):
                        long_keys.put(writing, self._trie, prefix + key, value)


@contextmanager
def _translating_errors() -> Iterator[None]:
    try:
        yield
    except lmdb.Error as error:
        raise OSError(str(error)) from error
