"""The operation log of a client process, input to the history checker.

Times come from the system-wide monotonic clock and increase strictly within a process. `began` is
taken before the request is sent and `ended` after the response arrives.
"""

import math
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Literal, NamedTuple

import msgpack

Kind = Literal["read", "write", "outcome"]
Status = Literal["ok", "not applied", "unknown"]

STEPS_PER_PROCESS = 1 << 32
"""Size of each process's range of entry numbers, which makes them globally unique."""


KeyRef = tuple[str, bytes]
"""A table and a key."""


class JournalEntry(NamedTuple):
    """One read, write or outcome query."""

    number: int
    kind: Kind
    table: str
    key: bytes
    began: float
    ended: float
    status: Status
    payloads: tuple[bytes, ...]
    """The values read, or the value written; empty for a delete."""
    after: int
    """For a write, the entry that supplied its context (0: none); for an outcome, the write."""
    operation: str
    """The operation id of a write with an unknown outcome."""

    @property
    def ref(self) -> KeyRef:
        return self.table, self.key


class Operation(NamedTuple):
    """One application-level call, for latency and availability statistics."""

    kind: str
    intended: float
    ended: float
    error: str
    """The error kind; empty on success."""
    reason: str = ""
    """The error message."""
    table: str = ""
    key: bytes = b""


class MergedJournal(NamedTuple):
    steps: list[JournalEntry]
    operations: list[Operation]


class Journal:
    def __init__(self, process: int, clock: Callable[[], float]) -> None:
        self._clock, self._last = clock, 0.0
        self._number = process * STEPS_PER_PROCESS
        self.steps: list[JournalEntry] = []
        self.operations: list[Operation] = []

    def now(self) -> float:
        """Return a strictly increasing time."""
        self._last = max(self._clock(), math.nextafter(self._last, math.inf))
        return self._last

    def next(self) -> int:
        """Allocate an entry number."""
        self._number += 1
        return self._number

    def save(self, file: Path) -> None:
        with file.open("wb") as stream:
            stream.write(msgpack.packb([self.steps, self.operations]))


def load_journals(files: Iterable[Path]) -> MergedJournal:
    merged = MergedJournal([], [])
    for file in files:
        steps, operations = msgpack.unpackb(file.read_bytes(), use_list=False)
        merged.steps.extend(JournalEntry(*step) for step in steps)
        merged.operations.extend(Operation(*operation) for operation in operations)
    return merged
