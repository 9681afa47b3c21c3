"""CRDT documents match a naive model under writes, merges and crashes.

The model of a replica is the set of operations that it has seen; a value is their sum, union or
maximum.
"""

from functools import partial
from typing import Any, NamedTuple

from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.coordination.writes.documents import apply_changes, compute_expiry
from dynamo.crdt.documents import read, read_as_python
from dynamo.crdt.entries import Change, Entry, Kind, Removal, decode_entry
from dynamo.model.causal_history import Dot
from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    CausalContext,
    Record,
    RetryWindow,
    Value,
    merge,
    operation_id,
    reader_context,
    siblings,
    supersedes,
)

WINDOW = RetryWindow(64, 10_000)
REPLICAS = 3
LIKES, TAGS, NAME, BEST, HELD = (("likes",), ("tags",), ("name",), ("best",), ("held",))


class ModelChange(NamedTuple):
    """A change in the model."""

    number: int
    entry: Entry | None
    removes: frozenset[int]
    """The operations that its writer had seen."""


class Model:
    """Three replicas, each with the operations that it has seen."""

    def __init__(self) -> None:
        self.records = [EMPTY_RECORD] * REPLICAS
        self.known_changes: list[frozenset[ModelChange]] = [frozenset()] * REPLICAS
        self.synced = list(zip(self.records, self.known_changes, strict=True))
        self.counters, self.unclean = [0] * REPLICAS, [0] * REPLICAS
        self.operations = 0

    def change(self, at: int, path: tuple[str, ...], kind: Kind, content: Any) -> None:
        self._write(at, [Entry(path, kind, content)], EMPTY_CONTEXT, [frozenset()])

    def remove(self, at: int, reader: int, element: bytes) -> None:
        """Remove an element through one replica, with a context from another."""
        self.change_all(at, reader, [element], [])

    def change_all(self, at: int, reader: int, out: list[bytes], comes: list[Entry]) -> None:
        """Apply removals and additions atomically."""
        if out and not self.records[at].history.descends(self.records[reader].history):
            self.ship(reader, at)  # the coordinator would refuse and be repaired
        seen = reader_context(self.records[reader])
        removals = [Removal(TAGS, Kind.SET, element) for element in out]
        removes = [
            frozenset(
                done.number
                for done in self.known_changes[reader]
                if done.entry == Entry(TAGS, Kind.SET, element)
            )
            for element in out
        ]
        self._write(at, [*removals, *comes], seen, [*removes, *[frozenset[int]()] * len(comes)])

    def ship(self, source: int, target: int) -> None:
        """Merge one replica's record into another's."""
        incoming = decode_record(encode_record(self.records[source]))
        self.records[target] = merge(self.records[target], incoming, "crdt", WINDOW)
        self.known_changes[target] |= self.known_changes[source]

    def sync(self, at: int) -> None:
        """Make the replica's state durable."""
        self.synced[at] = self.records[at], self.known_changes[at]

    def crash(self, at: int) -> None:
        """Drop unsynced state, which other replicas may have received."""
        self.records[at], self.known_changes[at] = self.synced[at]
        self.counters[at] += 1
        self.unclean[at] = self.counters[at]

    def visible(self, at: int) -> dict[str, Any]:
        """Return the replica's document."""
        return read_as_python(siblings(self.records[at]), (), bytes) or {}

    def expected(self, at: int) -> dict[str, Any]:
        """Return the model's document."""
        known_changes = self.known_changes[at]
        removed = frozenset[int]().union(*(done.removes for done in known_changes))
        live = [done.entry for done in known_changes if done.entry and done.number not in removed]
        found: dict[str, Any] = {}
        by_path = {path: [e.content for e in live if e.path == path] for path in (LIKES, TAGS)}
        by_path |= {path: [e.content for e in live if e.path == path] for path in (BEST, HELD)}
        if by_path[LIKES]:
            found["likes"] = sum(by_path[LIKES])  # type: ignore[arg-type]
        if by_path[TAGS]:
            found["tags"] = set(by_path[TAGS])
        if by_path[BEST]:
            found["best"] = max(by_path[BEST])
        if by_path[HELD]:
            found["held"] = True
        return found

    def _write(
        self, at: int, changes: list[Change], seen: CausalContext, removes: list[frozenset[int]]
    ) -> None:
        first = self.operations + 1
        self.operations += len(changes)
        stamp = Stamp(1000 << 16 | self.operations)
        operation = operation_id(stamp, 1, self.operations)
        value = Value(Actor(f"n{at}/x"), self._dot(at).counter, stamp, operation, None)
        rest = partial(self._dot, at), compute_expiry(0, 0, 0), WINDOW, self.unclean[at]
        confirmed = value.counter - 1  # the model sends no duplicates
        self.records[at] = apply_changes(
            self.records[at], seen, changes, value, *rest, confirmed=confirmed
        )
        self.known_changes[at] |= {
            ModelChange(number, change if isinstance(change, Entry) else None, gone)
            for number, (change, gone) in enumerate(zip(changes, removes, strict=True), first)
        }

    def _dot(self, at: int, above: int = 0) -> Dot:
        assert above in (0, self.counters[at]), "the dots of one change are consecutive"
        self.counters[at] += 1
        return Dot(Actor(f"n{at}/x"), self.counters[at])


replicas = st.integers(0, REPLICAS - 1)
elements = st.sampled_from([b"a", b"b", b"c"])
counted = st.integers(-3, 9)
adds = (
    st.tuples(
        st.just("change"), replicas, st.just(LIKES), st.just(Kind.COUNTER), st.integers(-3, 9)
    ),
    st.tuples(st.just("change"), replicas, st.just(TAGS), st.just(Kind.SET), elements),
    st.tuples(st.just("change"), replicas, st.just(BEST), st.just(Kind.MAX), st.integers(0, 9)),
    st.tuples(st.just("change"), replicas, st.just(HELD), st.just(Kind.FLAG), st.just(True)),
)
entries = st.one_of(
    st.builds(Entry, st.just(LIKES), st.just(Kind.COUNTER), counted),
    st.builds(Entry, st.just(TAGS), st.just(Kind.SET), elements),
    st.builds(Entry, st.just(BEST), st.just(Kind.MAX), st.integers(0, 9)),
)
travels = (
    st.tuples(st.just("ship"), replicas, replicas),
    st.tuples(st.just("sync"), replicas),
    st.tuples(st.just("remove"), replicas, replicas, elements),
)
several = st.tuples(
    st.just("change_all"),
    replicas,
    replicas,
    st.lists(elements, max_size=2, unique=True),
    st.lists(entries, min_size=1, max_size=4),
)
steps = st.lists(st.one_of(*adds, *travels, several), max_size=40)
turns = st.lists(
    st.tuples(st.integers(0, 1), st.booleans(), st.booleans(), st.booleans()), max_size=12
)
"""An increment, then whether to sync, to replicate and to crash."""


def run_steps(moves: list[Any]) -> Model:
    model = Model()
    for name, *arguments in moves:
        getattr(model, name)(*arguments)
    return model


@given(steps)
@settings(max_examples=scale_examples(300))
def test_each_replica_matches_the_model(moves: list[Any]) -> None:
    model = run_steps(moves)
    for at in range(REPLICAS):
        assert model.visible(at) == model.expected(at)


@given(turns)
@settings(max_examples=scale_examples(500))
def test_crashes_neither_double_nor_lose_increments(
    turns: list[tuple[int, bool, bool, bool]],
) -> None:
    """A coordinator replicates a sum before syncing it, so a crash can leave it the older share."""
    model = Model()
    for at, durable, shipped, crashes in turns:
        model.change(at, LIKES, Kind.COUNTER, 1)
        if durable:
            model.sync(at)
        if shipped:
            model.ship(at, 1 - at)
        if crashes:
            model.crash(at)
        assert [model.visible(each) for each in (0, 1)] == [model.expected(each) for each in (0, 1)]


@given(steps)
@settings(max_examples=scale_examples(300))
def test_joining_is_commutative_associative_idempotent_and_monotone(moves: list[Any]) -> None:
    a, b, c = run_steps(moves).records

    def join(one: Record, other: Record) -> Record:
        return merge(one, other, "crdt", WINDOW)

    assert join(a, a) == a
    assert join(a, b) == join(b, a)
    assert join(join(a, b), c) == join(a, join(b, c))
    assert supersedes(join(a, b), a)
    assert supersedes(join(a, b), b)


@given(steps)
def test_replaced_and_removed_entries_leave_nothing(moves: list[Any]) -> None:
    """Only shares, live elements and each writer's uncompacted increments remain."""
    model = run_steps(moves)
    for at in range(REPLICAS):
        for entry in dict.fromkeys(
            decode_entry(value.payload) for value in model.records[at].values
        ):
            model.change(at, *entry)
    for at in range(REPLICAS):
        for target in range(REPLICAS):
            model.ship(target, at)
        visible = model.visible(at)
        most = sum(len(value) if name == "tags" else 1 for name, value in visible.items())
        assert len(model.records[at].values) <= REPLICAS * (most + ("likes" in visible))


@given(st.lists(st.tuples(replicas, st.integers(0, 20), st.binary(max_size=2)), min_size=1))
def test_a_register_shows_the_latest_value(writes: list[tuple[int, int, bytes]]) -> None:
    """Concurrent writers are ordered by stamp, and each one's own writes in sequence."""
    model, latest = Model(), (0, b"")
    for at, _, content in writes:
        model.change(at, NAME, Kind.REGISTER, content)
        latest = max(latest, (model.operations, content))
    for source in range(1, REPLICAS):
        model.ship(source, 0)
    assert read(model.records[0].values, NAME, Kind.REGISTER, bytes) == latest[1]
