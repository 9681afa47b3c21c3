"""No order of writes, touches and merges undoes a TTL extension or revives an expired value.

The oracle keeps every expiry that each replica has seen for each operation.
"""

from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.model.causal_history import Dot
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.codec import compute_mark, decode_record, encode_record
from dynamo.records.expiry import (
    delete_expired,
    expired_operations,
    extend_expiries,
    live_values,
    strip_expired,
)
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    Record,
    RetryWindow,
    Value,
    apply_write,
    merge,
    operation_id,
    operation_state,
    reader_context,
    supersedes,
)

WINDOW = RetryWindow(64, 10_000)
REPLICAS = 3


class Model:
    """Three replicas that write, touch, ship and merge."""

    def __init__(self, rule: str) -> None:
        self.rule = rule
        self.records = [EMPTY_RECORD] * REPLICAS
        self.counters = [0] * REPLICAS
        self.operations: list[OperationId] = []
        self.expiries_seen: list[frozenset[tuple[OperationId, int]]] = [frozenset()] * REPLICAS

    def write(self, at: int, blind: bool, end: int) -> None:
        """Put a value that expires at `end` (0: never)."""
        self.operations.append(operation_id(len(self.operations) + 1 << 16, 1, 1))
        self._put(at, self.operations[-1], blind, end)

    def retry(self, at: int, number: int, end: int) -> None:
        """Repeat an earlier put later, at a coordinator that has not seen it."""
        if self.operations:
            operation = self.operations[number % len(self.operations)]
            if operation_state(self.records[at], operation) is None:
                self._put(at, operation, True, end)

    def _put(self, at: int, operation: OperationId, blind: bool, end: int) -> None:
        record = self.records[at]
        seen = EMPTY_CONTEXT if blind else reader_context(record)
        dot = self._dot(at)
        value = Value(*dot, Stamp(int.from_bytes(operation[:8], "big")), operation, b"value")
        rule: object = self.rule
        self.records[at] = apply_write(record, seen, value, rule, WINDOW, expires_ms=end)  # type: ignore[arg-type]
        self.expiries_seen[at] |= {(operation, end or NEVER)}

    def touch(self, at: int, after: int, until: int) -> None:
        """Extend the values that expire after `after`."""
        record = self.records[at]
        alive = {value.operation for value in live_values(record, after)}
        self.records[at] = extend_expiries(record, after, until)
        self.expiries_seen[at] |= {(operation, until) for operation in alive}

    def ship(self, source: int, target: int) -> None:
        """Merge one replica's record into another's."""
        incoming = decode_record(encode_record(self.records[source]))
        self.records[target] = self.join(self.records[target], incoming)
        self.expiries_seen[target] |= self.expiries_seen[source]

    def bury(self, at: int, now: int) -> Record:
        """Delete the replica's expired values."""
        record, over = self.records[at], expired_operations(self.records[at], now)
        grave = operation_id(1000 << 16, 0, at)
        rest: object = self.rule
        return delete_expired(record, over, self._dot(at), grave, rest, WINDOW, 0)  # type: ignore[arg-type]

    def join(self, one: Record, other: Record) -> Record:
        return merge(one, other, self.rule, WINDOW)  # type: ignore[arg-type]

    def _dot(self, at: int) -> Dot:
        self.counters[at] += 1
        return Dot(Actor(f"n{at}/x"), self.counters[at])


replica, moment = st.integers(0, 2), st.integers(1, 20)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("write"), replica, st.booleans(), st.integers(0, 20)),
        st.tuples(st.just("retry"), replica, st.integers(0, 9), moment),
        st.tuples(st.just("touch"), replica, moment, moment),
        st.tuples(st.just("ship"), replica, replica),
    ),
    max_size=25,
)
rules = st.sampled_from(["siblings", "lww"])


def run_steps(rule: str, moves: list[tuple]) -> Model:  # type: ignore[type-arg]
    model = Model(rule)
    for name, *arguments in moves:
        getattr(model, name)(*arguments)
    return model


@given(steps, rules)
@settings(max_examples=scale_examples(300))
def test_latest_known_expiry_wins(moves: list, rule: str) -> None:  # type: ignore[type-arg]
    model = run_steps(rule, moves)
    for record, expiries_seen in zip(model.records, model.expiries_seen, strict=True):
        for operation in {value.operation for value in record.values}:
            latest = max(end for each, end in expiries_seen if each == operation)
            assert record.expiries.get(operation, NEVER) == latest


@given(steps, rules)
@settings(max_examples=scale_examples(300))
def test_merge_with_expiries_is_a_join(moves: list, rule: str) -> None:  # type: ignore[type-arg]
    model = run_steps(rule, moves)
    (a, b, c), join = model.records, model.join
    assert join(a, a) == a
    assert join(a, b) == join(b, a)
    assert join(join(a, b), c) == join(a, join(b, c))
    assert supersedes(join(a, b), a)
    assert supersedes(join(a, b), b)


@given(steps, rules)
def test_encoding_and_mark_include_expiries(moves: list, rule: str) -> None:  # type: ignore[type-arg]
    model = run_steps(rule, moves)
    for record in model.records:
        assert decode_record(encode_record(record)) == record
    a, b, _ = model.records
    assert (compute_mark(a) == compute_mark(b)) == (supersedes(a, b) and supersedes(b, a))


@given(steps, rules, moment)
def test_reaped_values_are_invisible_everywhere(moves: list, rule: str, now: int) -> None:  # type: ignore[type-arg]
    model = run_steps(rule, moves)
    for at in (1, 2, 0):  # reaping requires equal replicas
        model.ship(at, (at + 1) % 3)
        model.ship((at + 1) % 3, at)
    record, alive = model.records[0], live_values(model.records[0], now)
    grave = model.bury(0, now) if expired_operations(record, now) else record
    assert live_values(grave, 0) == alive
    for late in (record, *run_steps(rule, moves).records):
        assert live_values(model.join(grave, late), 0) == alive
        assert live_values(model.join(late, grave), 0) == alive


@given(steps, moment, moment, moment)
def test_touch_after_expiry_extends_nothing(moves: list, now: int, before: int, until: int) -> None:  # type: ignore[type-arg]
    for record in run_steps("siblings", moves).records:
        over = expired_operations(record, now)
        touched = extend_expiries(record, now, until)
        assert over <= expired_operations(touched, now)
        assert set(live_values(touched, before)) >= set(live_values(record, before))


@given(steps, rules, st.tuples(moment, moment, moment))
@settings(max_examples=scale_examples(300))
def test_stripping_hides_nothing_that_any_replica_has_extended(moves, rule, times) -> None:
    model = run_steps(rule, moves)
    (x, y, z), join, now = model.records, model.join, max(times)
    a, b, c = map(strip_expired, model.records, times, strict=False)
    assert join(a, b) == join(b, a)
    assert join(join(a, b), c) == join(a, join(b, c))
    assert join(a, x) == x
    stripped, whole = (
        live_values(each, now) for each in (join(join(a, b), c), join(join(x, y), z))
    )
    assert {value.operation for value in stripped} == {value.operation for value in whole}
