"""Reading a document takes time linear in its entries."""

from typing import Any

import pytest

from dynamo.crdt.documents import parts, plain
from dynamo.crdt.entries import Entry, Kind, packed


class CountingEntry:
    """Counts accesses to its payload."""

    stamp, operation = 1, b""
    looks = 0

    def __init__(self, name: str) -> None:
        self._payload = packed(Entry(("fields", name), Kind.COUNTER, 2))

    @property
    def payload(self) -> bytes:
        self.looks += 1
        return self._payload


@pytest.mark.parametrize("count", [1, 200])
def test_accesses_per_entry_are_bounded(count: int) -> None:
    entries: Any = [CountingEntry(f"n{number}") for number in range(count)]
    assert plain(entries, (), bytes) == {"fields": {f"n{number}": 2 for number in range(count)}}
    assert [value for _, _, value in parts(entries, bytes)] == [2] * count
    assert max(entry.looks for entry in entries) <= 4
