"""Checks client journals and replica reads with the simulator's checkers.

The events of all processes are merged by time. On a tie, a start sorts before an end, so a read is
never required to see a concurrent write.

A read of a sloppy table may miss writes held by fallback nodes. It is checked only for rejected,
unwritten or duplicate values; the final state is checked in full.

The client library does not report retries. A write may have several dots (`Write.uncertain`) if it
was slow or if a connection may have broken during it.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from dynamo.model.types import OperationId
from dynamo.records.codec import decode_record
from dynamo.records.record import EMPTY_RECORD, Record
from dynamo.testing.checkers.guarantees import check_final, check_read, check_record
from dynamo.testing.checkers.history import BLIND, Context, KeyHistory, Read, Write
from dynamo.testing.cluster.store import Violation
from dynamo_bench.chaos.load.journal import JournalEntry, KeyRef

RETRY_AFTER_S = 0.1
"""A slower write may have been retried: the client waits 250 ms for a coordinator and 150 ms on a
silent connection."""
DISRUPTION_MARGIN_S = 0.3
"""A write this close to the start or end of a fault may have lost its connection."""

BEGIN, END = 0, 1
NO_OPERATION = OperationId(b"\0" * 20)


class RebuildRead(NamedTuple):
    """A direct read from a node that is rebuilding after disk loss."""

    node: str
    ref: KeyRef
    record: bytes | None
    since: float
    """The record must include every write acknowledged before this time."""
    answered: float


class HistoryResult(NamedTuple):
    reads: int
    writes: int
    watched: int
    """Reads from rebuilding replicas."""
    replicas: int
    """Replica records checked at the end."""
    violations: list[str]
    rebuild_violations: int
    """Violations by replicas that had lost their disk."""

    @property
    def holds(self) -> bool:
        return not self.violations


class HistoryChecker:
    """Builds the history of each key and collects violations."""

    def __init__(
        self, sloppy: Iterable[str], disruptions: Sequence[float], *, checks_retried: bool = False
    ) -> None:
        """With `checks_retried`, a write that may have been retried must stay replaced too."""
        self._checks_retried = checks_retried
        self._sloppy, self._disruptions = frozenset(sloppy), sorted(disruptions)
        self._histories: dict[KeyRef, KeyHistory] = {}
        self._contexts: dict[int, Context] = {}
        self._writes: dict[int, Write] = {}
        self._reads: dict[int, Read] = {}
        self._violated: set[KeyRef] = set()
        self.violations: list[str] = []
        self.rebuild_violations = 0

    def check(
        self,
        steps: Sequence[JournalEntry],
        watched: Sequence[RebuildRead],
        final: Mapping[KeyRef, Mapping[str, bytes | None]],
    ) -> HistoryResult:
        events: list[tuple[float, int, int, Callable[[], None]]] = []
        for number, entry in enumerate(steps):
            for time, side, apply in self._events_of(entry):
                events.append((time, side, number, apply))
        for number, observed in enumerate(watched, len(steps)):
            events.append((observed.since, BEGIN, number, self._watch_begins(observed, number)))
            events.append((observed.answered, END, number, self._watch_ends(observed, number)))
        for _, _, _, apply in sorted(events, key=lambda event: event[:3]):
            apply()
        self._check_end(final)
        return HistoryResult(
            reads=sum(entry.kind == "read" for entry in steps),
            writes=sum(entry.kind == "write" for entry in steps),
            watched=len(watched),
            replicas=sum(map(len, final.values())),
            violations=self.violations,
            rebuild_violations=self.rebuild_violations,
        )

    def _events_of(self, entry: JournalEntry) -> list[tuple[float, int, Callable[[], None]]]:
        if entry.kind == "read":
            return [
                (entry.began, BEGIN, lambda: self._on_read_start(entry)),
                (entry.ended, END, lambda: self._on_read_end(entry)),
            ]
        if entry.kind == "write":
            return [
                (entry.began, BEGIN, lambda: self._on_write_start(entry)),
                (entry.ended, END, lambda: self._on_write_end(entry, entry.number)),
            ]
        return [(entry.ended, END, lambda: self._on_write_end(entry, entry.after))]

    def _on_read_start(self, entry: JournalEntry) -> None:
        self._reads[entry.number] = self._begin_read(self._history(entry), entry.began)

    def _on_read_end(self, entry: JournalEntry) -> None:
        history, read = self._history(entry), self._reads.pop(entry.number)
        where = f"a read of {history.name} from {entry.began:.3f} to {entry.ended:.3f}"
        found = self._run_check(
            entry.ref, lambda: check_read(history, read, entry.payloads, 0, where)
        )
        self._contexts[entry.number] = history.context_of_read(b"", found or 0, read, 0)

    def _on_write_start(self, entry: JournalEntry) -> None:
        history = self._history(entry)
        context = self._contexts.get(entry.after, BLIND)
        payload = entry.payloads[0] if entry.payloads else None
        write = history.invoke(NO_OPERATION, payload, context, entry.began)
        write.uncertain = 2 if self._may_be_retried(entry) else 1
        self._writes[entry.number] = write

    def _on_write_end(self, entry: JournalEntry, number: int) -> None:
        history, write = self._history(entry), self._writes[number]
        self._contexts[number] = Context(b"", write.replaces | write.bit, 0)
        if entry.status == "ok":
            history.acknowledge(write, entry.ended)
            write.client_notified = self._checks_retried and entry.kind == "write"
        elif entry.status == "not applied":
            history.deny(write, entry.ended)
        else:
            history.doubt(write, entry.ended)

    def _watch_begins(self, observed: RebuildRead, number: int) -> Callable[[], None]:
        def begin() -> None:
            history = self._histories.get(observed.ref)
            if history is not None:
                self._reads[-number] = self._begin_read(history, observed.since)

        return begin

    def _watch_ends(self, observed: RebuildRead, number: int) -> Callable[[], None]:
        def end() -> None:
            read = self._reads.pop(-number, None)
            if read is None or observed.ref in self._violated:
                return
            history = self._histories[observed.ref]
            where = f"{observed.node}, which had lost its disk, at {observed.answered:.3f}"
            record = _decoded(observed.record)
            found = self._run_check(
                observed.ref, lambda: check_record(history, read, record, where)
            )
            self.rebuild_violations += found is None

        return end

    def _check_end(self, final: Mapping[KeyRef, Mapping[str, bytes | None]]) -> None:
        for ref, records in final.items():
            history = self._histories.get(ref)
            for node, data in records.items():
                if history is not None:
                    self._check_replica(ref, history, _decoded(data), f"{node} at the end")

    def _check_replica(self, ref: KeyRef, history: KeyHistory, record: Record, where: str) -> None:
        read = history.begin_read(0.0)

        def check() -> int:
            found = check_record(history, read, record, f"{where} ({history.name})")
            check_final(history, found)
            return found

        self._run_check(ref, check)

    def _run_check(self, ref: KeyRef, check: Callable[[], int]) -> int | None:
        """Run a check; return None on a violation. Only the first per key is reported."""
        if ref in self._violated:
            return 0
        try:
            return check()
        except Violation as violation:
            self._violated.add(ref)
            self.violations.append(str(violation))
            return None

    def _begin_read(self, history: KeyHistory, at: float) -> Read:
        read = history.begin_read(at)
        if self._table(history) in self._sloppy:
            return read._replace(acknowledged=0, forbidden=0)
        return read

    def _history(self, entry: JournalEntry) -> KeyHistory:
        ref = entry.ref
        history = self._histories.get(ref)
        if history is None:
            history = self._histories[ref] = KeyHistory(0, "siblings", entry.key)
            history.name = f"{entry.table}/{entry.key.decode()}"
        return history

    def _table(self, history: KeyHistory) -> str:
        return history.name.partition("/")[0]

    def _may_be_retried(self, entry: JournalEntry) -> bool:
        if entry.ended - entry.began > RETRY_AFTER_S:
            return True
        near = bisect_left(self._disruptions, entry.began - DISRUPTION_MARGIN_S)
        return (
            near < len(self._disruptions)
            and self._disruptions[near] <= entry.ended + DISRUPTION_MARGIN_S
        )


def _decoded(record: bytes | None) -> Record:
    return EMPTY_RECORD if record is None else decode_record(record)
