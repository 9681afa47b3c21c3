"""What the callers were told about one item, and which reads that allows.

An item has one write in progress at a time. Its writes are numbered from 1, and a read is decoded
into the numbers that it shows. No check depends on how a request was routed or retried.
"""

from enum import StrEnum
from typing import NamedTuple

from dynamo.testing.cluster.store import Violation


class Kind(StrEnum):
    """The tables of a run, by name."""

    STRONG = "strong"
    """Every write is conditional, so a late one cannot replace its successor."""
    SIBLINGS = "siblings"
    LWW = "lww"
    SLOPPY = "sloppy"
    """Has siblings. Its reads may be stale until the hints are delivered."""
    CRDT = "crdt"
    """Write n adds 2**n to a counter."""
    ROWS = "rows"
    """Stands for an index. Its writes have no context to order them, so each has a new key."""
    TRANSACTIONAL = "transactional"
    """Write n appends n to a list."""


class Outcome(StrEnum):
    ACKNOWLEDGED = "acknowledged"
    NOT_APPLIED = "not applied"
    UNKNOWN = "unknown"


class Report(NamedTuple):
    outcome: Outcome
    details: str


class Item:
    def __init__(self, kind: Kind, key: bytes) -> None:
        self.kind, self.key = kind, key
        self.context, self.version = b"", 0
        """What the next write is based on."""
        self.is_busy = False
        self.required: frozenset[int] = frozenset()
        """The writes that a read which begins now must reflect."""
        self._reports: dict[int, Report] = {}
        self._readers: dict[int, str] = {}

    @property
    def number(self) -> int:
        """The number of the latest write."""
        return len(self._reports)

    @property
    def payload(self) -> bytes:
        return b"%d" % self.number

    def begin_write(self) -> None:
        self.is_busy = True
        self._reports[self.number + 1] = Report(Outcome.UNKNOWN, "in progress")

    def end_write(self, outcome: Outcome, details: str) -> None:
        """Raises Violation if a read has shown a write that is now reported as not applied."""
        self.is_busy = False
        self._reports[self.number] = Report(outcome, details)
        if outcome is Outcome.ACKNOWLEDGED:
            self.required |= {self.number}
        elif outcome is Outcome.NOT_APPLIED and self.number in self._readers:
            raise self._blame(self._readers[self.number], "shows", self.number)

    def check_read(self, shown: list[int], required: frozenset[int], reader: str) -> None:
        """Raises Violation. `required` is that attribute's value when the read began."""
        reader = f"{reader} returned {shown}, which"
        for number in shown:
            if number not in self._reports or self._has(number, Outcome.NOT_APPLIED):
                raise self._blame(reader, "shows", number)
            if shown.count(number) > 1:
                raise self._blame(reader, "repeats", number)
            self._readers.setdefault(number, reader)
        if self.kind in (Kind.CRDT, Kind.TRANSACTIONAL):
            if missing := required.difference(shown):
                raise self._blame(reader, "misses", min(missing))
        elif required:
            self._check_replaced(shown, max(required), reader)
        if self.kind in (Kind.STRONG, Kind.TRANSACTIONAL):
            self.required = self.required.union(shown)

    def _check_replaced(self, shown: list[int], latest: int, reader: str) -> None:
        # No context covers an unknown write, so it may have the highest timestamp.
        may_win = self.kind is Kind.LWW and any(self._has(each, Outcome.UNKNOWN) for each in shown)
        if max(shown, default=0) < latest and not may_win:
            raise self._blame(reader, "misses", latest)
        for number in shown:
            if number < latest and self._has(number, Outcome.ACKNOWLEDGED):
                raise self._blame(reader, "shows the replaced", number)

    def _has(self, number: int, outcome: Outcome) -> bool:
        return self._reports[number].outcome is outcome

    def _blame(self, reader: str, verb: str, number: int) -> Violation:
        report = ": ".join(self._reports.get(number, ["never sent"]))
        return Violation(f"{self.kind}/{self.key.decode()}: {reader} {verb} #{number} ({report})")
