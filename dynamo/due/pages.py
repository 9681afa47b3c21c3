"""The numbered pages of the due index, which are stored as node metadata.

    free ─▶ in use ─▶ released ─(a snapshot without it is durable)─▶ obsolete ─(emptied)─▶ free

Invariant: a page that the last durable snapshot lists is not reused, because a crash returns the
index to that snapshot.
"""

from collections.abc import Hashable, Iterable
from typing import Final, Protocol

from dynamo.errors import CorruptData

PAGE_PREFIX: Final = "due page "


class MetadataStore(Protocol):
    def put_meta(self, name: str, value: bytes, token: Hashable = None) -> None: ...

    def get_meta(self, name: str) -> bytes | None: ...


class DuePages:
    def __init__(self, store: MetadataStore, *, has_snapshots: bool) -> None:
        self.store, self._has_snapshots = store, has_snapshots
        self.count = 0
        """Every page's number is below this."""
        self.free: list[int] = []
        self.obsolete: list[int] = []
        self._released: list[int] = []
        self._unlisted: list[int] = []
        """Released before the snapshot that is being written."""
        self._new: set[int] = set()
        """The pages that no snapshot lists."""
        self._new_in_snapshot: set[int] = set()

    def write(self, data: bytes) -> int:
        """Store a page and return its number."""
        if unused := self.obsolete or self.free:
            number = unused.pop()
        else:
            number, self.count = self.count, self.count + 1
        self.store.put_meta(f"{PAGE_PREFIX}{number}", data)
        if self._has_snapshots:
            self._new.add(number)
        return number

    def read(self, number: int) -> bytes:
        """Return a page. Raises CorruptData, also if it is missing."""
        if not (data := self.store.get_meta(f"{PAGE_PREFIX}{number}")):
            raise CorruptData(f"page {number} of the due index is missing")
        return data

    def release(self, numbers: Iterable[int]) -> None:
        (self._released if self._has_snapshots else self.obsolete).extend(numbers)

    def empty_obsolete(self, limit: int) -> None:
        """Free the space of up to `limit` pages."""
        for _ in range(min(limit, len(self.obsolete))):
            self.free.append(self.obsolete.pop())
            self.store.put_meta(f"{PAGE_PREFIX}{self.free[-1]}", b"")

    def erase_unused(self) -> None:
        """Empty all unused pages now. A crash before the next snapshot then costs a scan."""
        for number in self.list_unused():
            self.store.put_meta(f"{PAGE_PREFIX}{number}", b"")

    def list_unused(self) -> list[int]:
        """Return the pages that are neither in use nor empty."""
        return [*self._released, *self._unlisted, *self.obsolete]

    def begin_snapshot(self) -> None:
        self._unlisted += self._released
        self._released = []
        self._new_in_snapshot, self._new = self._new, set()

    def abort_snapshot(self) -> None:
        """Empty the released pages that no durable snapshot lists, as the last one was not stored.

        They would otherwise make each attempt at a checkpoint larger than the one that failed.
        """
        self._new |= self._new_in_snapshot
        released, self._unlisted = self._unlisted + self._released, []
        self._released = [number for number in released if number not in self._new]
        self.obsolete += [number for number in released if number in self._new]
        self.empty_obsolete(len(released) - len(self._released))

    def commit_snapshot(self) -> None:
        self.obsolete += self._unlisted
        self._unlisted = []

    def discard_replayed(self, names: Iterable[str]) -> None:
        """Mark as obsolete the pages that were first written after the snapshot."""
        written = {int(each[len(PAGE_PREFIX) :]) for each in names if each.startswith(PAGE_PREFIX)}
        count = max(self.count, max(written, default=-1) + 1)
        self.obsolete += [*sorted(written.intersection(self.free)), *range(self.count, count)]
        self.free, self.count = [each for each in self.free if each not in written], count

    def discard_all(self) -> None:
        """Mark every stored page as obsolete, because no valid snapshot lists them."""
        while self._exists(self.count):
            self.count += 1
        self.free, self._released, self.obsolete = [], [], list(range(self.count))

    def _exists(self, number: int) -> bool:
        try:
            return self.store.get_meta(f"{PAGE_PREFIX}{number}") is not None
        except CorruptData:
            return True
