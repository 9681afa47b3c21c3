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

from dynamo.siblings.codec import decode_record
from dynamo.siblings.record import NOTHING, Record
from dynamo.testing.checkers import check_final, check_read, check_record
from dynamo.testing.history import BLIND, Context, KeyHistory, Read, Write
from dynamo.testing.store import Violation
from dynamo.types import OperationId
from dynamo_bench.chaos.load.journal import Place, Step

RETRY_AFTER_S = 0.1
"""A slower write may have been retried: the client waits 250 ms for a coordinator and 150 ms on a
silent connection."""
MOMENT_S = 0.3
"""A write this close to the start or end of a fault may have lost its connection."""

BEGIN, END = 0, 1
NO_OPERATION = OperationId(b"\0" * 20)


class Said(NamedTuple):
    """A direct read from a node that is rebuilding after disk loss."""

    node: str
    ref: Place
    record: bytes | None
    since: float
    """The record must include every write acknowledged before this time."""
    answered: float


class Judgement(NamedTuple):
    reads: int
    writes: int
    watched: int
    """Reads from rebuilding replicas."""
    replicas: int
    """Replica records checked at the end."""
    violations: list[str]
    denied_what_was_there: int
    """Violations by replicas that had lost their disk."""

    @property
    def holds(self) -> bool:
        return not self.violations


class Judge:
    """Builds the history of each key and collects violations."""

    def __init__(self, sloppy: Iterable[str], moments: Sequence[float]) -> None:
        self._sloppy, self._moments = frozenset(sloppy), sorted(moments)
        self._histories: dict[Place, KeyHistory] = {}
        self._contexts: dict[int, Context] = {}
        self._writes: dict[int, Write] = {}
        self._reads: dict[int, Read] = {}
        self._violated: set[Place] = set()
        self.violations: list[str] = []
        self.rebuild_violations = 0

    def check(
        self,
        steps: Sequence[Step],
        watched: Sequence[Said],
        final: Mapping[Place, Mapping[str, bytes | None]],
    ) -> Judgement:
        events: list[tuple[float, int, int, Callable[[], None]]] = []
        for number, step in enumerate(steps):
            for time, side, apply in self._events_of(step):
                events.append((time, side, number, apply))
        for number, observed in enumerate(watched, len(steps)):
            events.append((observed.since, BEGIN, number, self._watch_begins(observed, number)))
            events.append((observed.answered, END, number, self._watch_ends(observed, number)))
        for _, _, _, apply in sorted(events, key=lambda event: event[:3]):
            apply()
        self._check_end(final)
        return Judgement(
            reads=sum(step.kind == "read" for step in steps),
            writes=sum(step.kind == "write" for step in steps),
            watched=len(watched),
            replicas=sum(map(len, final.values())),
            violations=self.violations,
            denied_what_was_there=self.rebuild_violations,
        )

    def _events_of(self, step: Step) -> list[tuple[float, int, Callable[[], None]]]:
        if step.kind == "read":
            return [
                (step.began, BEGIN, lambda: self._on_read_start(step)),
                (step.ended, END, lambda: self._on_read_end(step)),
            ]
        if step.kind == "write":
            return [
                (step.began, BEGIN, lambda: self._on_write_start(step)),
                (step.ended, END, lambda: self._on_write_end(step, step.number)),
            ]
        return [(step.ended, END, lambda: self._on_write_end(step, step.after))]

    def _on_read_start(self, step: Step) -> None:
        self._reads[step.number] = self._begin_read(self._history(step), step.began)

    def _on_read_end(self, step: Step) -> None:
        history, read = self._history(step), self._reads.pop(step.number)
        where = f"a read of {history.name} from {step.began:.3f} to {step.ended:.3f}"
        found = self._run_check(
            step.ref, lambda: check_read(history, read, step.payloads, 0, where)
        )
        self._contexts[step.number] = history.context_of_read(b"", found or 0, read, 0)

    def _on_write_start(self, step: Step) -> None:
        history = self._history(step)
        context = self._contexts.get(step.after, BLIND)
        payload = step.payloads[0] if step.payloads else None
        write = history.invoke(NO_OPERATION, payload, context, step.began)
        write.uncertain = 2 if self._may_be_retried(step) else 1
        self._writes[step.number] = write

    def _on_write_end(self, step: Step, number: int) -> None:
        history, write = self._history(step), self._writes[number]
        if step.status == "ok":
            history.acknowledge(write, step.ended)
            self._contexts[number] = Context(b"", write.replaces | write.bit, 0)
        elif step.status == "not applied":
            history.deny(write, step.ended)
        else:
            history.doubt(write, step.ended)

    def _watch_begins(self, observed: Said, number: int) -> Callable[[], None]:
        def begin() -> None:
            history = self._histories.get(observed.ref)
            if history is not None:
                self._reads[-number] = self._begin_read(history, observed.since)

        return begin

    def _watch_ends(self, observed: Said, number: int) -> Callable[[], None]:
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

    def _check_end(self, final: Mapping[Place, Mapping[str, bytes | None]]) -> None:
        for ref, records in final.items():
            history = self._histories.get(ref)
            for node, data in records.items():
                if history is not None:
                    self._check_replica(ref, history, _decoded(data), f"{node} at the end")

    def _check_replica(self, ref: Place, history: KeyHistory, record: Record, where: str) -> None:
        read = history.begin_read(0.0)

        def check() -> int:
            found = check_record(history, read, record, f"{where} ({history.name})")
            check_final(history, found)
            return found

        self._run_check(ref, check)

    def _run_check(self, ref: Place, check: Callable[[], int]) -> int | None:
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

    def _history(self, step: Step) -> KeyHistory:
        ref = step.ref
        history = self._histories.get(ref)
        if history is None:
            history = self._histories[ref] = KeyHistory(0, "siblings", step.key)
            history.name = f"{step.table}/{step.key.decode()}"
        return history

    def _table(self, history: KeyHistory) -> str:
        return history.name.partition("/")[0]

    def _may_be_retried(self, step: Step) -> bool:
        if step.ended - step.began > RETRY_AFTER_S:
            return True
        near = bisect_left(self._moments, step.began - MOMENT_S)
        return near < len(self._moments) and self._moments[near] <= step.ended + MOMENT_S


def _decoded(record: bytes | None) -> Record:
    return NOTHING if record is None else decode_record(record)
