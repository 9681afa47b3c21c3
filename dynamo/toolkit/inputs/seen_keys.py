"""Find different items with the same key among any number of them, in bounded memory."""

from collections.abc import Hashable
from typing import TYPE_CHECKING

from dynamo.errors import InvalidRequest

if TYPE_CHECKING:
    import sqlite3

KEYS_IN_MEMORY_MAX = 1_000_000
"""About 110 bytes each. Further keys go to a temporary file, which is slower."""


class SeenKeys:
    """The hash of each key and of its first content. One thread may use it at a time."""

    def __init__(self) -> None:
        self._in_memory: dict[int, int] = {}
        self._on_disk: sqlite3.Connection | None = None

    def add(self, key: Hashable, content: Hashable) -> bool:
        """Return whether the key first came with another content. Raises InvalidRequest."""
        key_hash = hash(key)
        digest = hash(content)
        if key_hash in self._in_memory or len(self._in_memory) < KEYS_IN_MEMORY_MAX:
            return self._in_memory.setdefault(key_hash, digest) != digest
        return self._add_to_disk(key_hash, digest) != digest

    def close(self) -> None:
        """Delete the temporary file, if any."""
        if self._on_disk is not None:
            self._on_disk.close()

    def _add_to_disk(self, key_hash: int, digest: int) -> int:
        """Return the key's first digest."""
        problem = f"cannot check more than {KEYS_IN_MEMORY_MAX:,} keys for repeats"
        try:
            import sqlite3
        except ImportError:
            raise InvalidRequest(f"{problem}; use a Python that has sqlite3") from None
        try:
            if self._on_disk is None:
                self._on_disk = sqlite3.connect("", check_same_thread=False)  # a temporary file
                self._on_disk.execute("CREATE TABLE seen (key INTEGER PRIMARY KEY, digest INTEGER)")
            self._on_disk.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (key_hash, digest))
            found = self._on_disk.execute("SELECT digest FROM seen WHERE key = ?", (key_hash,))
            first: int = found.fetchone()[0]
        except sqlite3.Error as error:
            raise InvalidRequest(f"{problem}: {error}; check TMPDIR") from None
        return first
