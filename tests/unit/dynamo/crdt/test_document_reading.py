"""Reading a document takes time linear in its entries."""

from typing import Any

import pytest

from dynamo.crdt.documents import list_crdts, read_as_python
from dynamo.crdt.entries import Entry, Kind, encode_change


class CountingEntry:
    """Counts accesses to its payload."""

    stamp, operation = 1, b""
    looks = 0

    def __init__(self, name: str) -> None:
        self._payload = encode_change(Entry(("fields", name), Kind.COUNTER, 2))

    @property
    def payload(self) -> bytes:
        self.looks += 1
        return self._payload


@pytest.mark.parametrize("count", [1, 200])
def test_accesses_per_entry_are_bounded(count: int) -> None:
    entries: Any = [CountingEntry(f"n{number}") for number in range(count)]
    assert read_as_python(entries, (), bytes) == {
        "fields": {f"n{number}": 2 for number in range(count)}
    }
    assert [value for _, _, value in list_crdts(entries, bytes)] == [2] * count
    assert max(entry.looks for entry in entries) <= 4
