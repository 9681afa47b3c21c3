"""The checkers reject invalid histories and accept valid ones."""

import pytest

from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.types import Actor, Stamp
from dynamo.records.record import EMPTY_RECORD, ConflictRule, Record, Value, operation_id
from dynamo.testing.checkers.guarantees import check_context, check_final, check_read
from dynamo.testing.checkers.history import BLIND, Context, KeyHistory, Write
from dynamo.testing.cluster.store import Violation


class HistoryBuilder:
    """Writes and reads of one key, one after the other."""

    def __init__(self, rule: ConflictRule = "siblings") -> None:
        self.history = KeyHistory(1, rule, b"k")
        self.now = 0.0

    def begin(self, payload: bytes | None, context: Context = BLIND, stamp: int = 0) -> Write:
        self.now += 1
        number = len(self.history.writes)
        operation = operation_id(stamp or int(self.now) << 16, 1, number)
        return self.history.invoke(operation, payload, context, self.now)

    def put(self, payload: bytes | None, context: Context = BLIND, stamp: int = 0) -> Context:
        write = self.begin(payload, context, stamp)
        self.history.acknowledge(write, self.now)
        return Context(b"", write.replaces | write.bit, write.lww_order[0])

    def read(self, *payloads: bytes, stamp: int = 0) -> Context:
        read = self.history.begin_read(self.now)
        found = check_read(self.history, read, payloads, stamp, "the read")
        return self.history.context_of_read(b"", found, read, stamp)


def test_read_must_return_acknowledged_writes() -> None:
    item = HistoryBuilder()
    item.put(b"a")
    item.read(b"a")
    with pytest.raises(Violation, match="does not show acknowledged"):
        item.read()


def test_replacement_is_transitive() -> None:
    item = HistoryBuilder()
    context = item.put(b"a")
    context = item.put(b"b", context)
    item.put(b"c", context)
    item.read(b"c")
    with pytest.raises(Violation, match="replaced by"):
        item.read(b"a", b"c")


def test_unanswered_write_is_optional() -> None:
    item = HistoryBuilder()
    context = item.put(b"a")
    item.begin(b"b", context)
    item.read(b"a")
    item.read(b"b")
    with pytest.raises(Violation, match="beside its successor"):
        item.read(b"a", b"b")


def test_read_must_return_exactly_the_concurrent_writes() -> None:
    item = HistoryBuilder()
    item.put(b"a")
    item.put(b"b")
    item.read(b"a", b"b")
    with pytest.raises(Violation, match="does not show"):
        item.read(b"a")
    with pytest.raises(Violation, match="twice"):
        item.read(b"a", b"b", b"a")
    with pytest.raises(Violation, match="nobody wrote"):
        item.read(b"a", b"b", b"c")


def test_delete_replaces_earlier_writes() -> None:
    item = HistoryBuilder()
    context = item.put(b"a")
    item.put(None, context)
    item.read()
    with pytest.raises(Violation, match="replaced by"):
        item.read(b"a")


def test_read_context_covers_replaced_writes() -> None:
    item = HistoryBuilder()
    context = item.put(b"a")
    unknown = item.begin(b"b", context)
    item.put(b"c", item.read(b"b"))
    assert unknown.status == "open"
    item.read(b"c")


def test_not_applied_write_must_not_be_returned() -> None:
    item = HistoryBuilder()
    write = item.begin(b"a")
    item.read(b"a")
    item.history.deny(write, item.now)
    item.read()
    with pytest.raises(Violation, match="reported as not applied"):
        item.read(b"a")


def test_retried_write_may_reappear_only_until_convergence() -> None:
    item = HistoryBuilder()
    write = item.begin(b"a")
    write.uncertain = 2
    item.put(b"b", item.read(b"a"))
    item.read(b"a", b"b")
    with pytest.raises(Violation, match="is back"):
        check_final(item.history, 0b11, EMPTY_RECORD)


def test_late_retry_is_counted_instead_of_rejected() -> None:
    item = HistoryBuilder()
    write = item.begin(b"a")
    context = item.read(b"a")
    item.put(b"b", context)
    write.uncertain = 2
    forgotten = EMPTY_RECORD._replace(floor=int(write.invoked_ms) << 16)
    late = forgotten._replace(retried=(write.operation,))
    for record in (EMPTY_RECORD._replace(retried=(write.operation,)), forgotten):
        with pytest.raises(Violation, match="is back"):
            check_final(item.history, 0b11, record)
    assert check_final(item.history, 0b11, late) == 1
    assert check_final(item.history, 0b10, late) == 0


def test_lww_returns_only_the_latest_write() -> None:
    item = HistoryBuilder("lww")
    item.put(b"a", stamp=5 << 16)
    item.put(b"b", stamp=4 << 16)
    item.read(b"a", stamp=5 << 16)
    with pytest.raises(Violation, match="does not show"):
        item.read(b"b", stamp=4 << 16)
    with pytest.raises(Violation, match="shows siblings"):
        item.read(b"a", b"b", stamp=5 << 16)


def test_lww_context_overrides_the_clock() -> None:
    item = HistoryBuilder("lww")
    context = item.put(b"a", stamp=9 << 16)
    item.put(b"b", context, stamp=4 << 16)
    item.read(b"b", stamp=(9 << 16) + 1)
    with pytest.raises(Violation, match="replaced by"):
        item.read(b"a", stamp=9 << 16)


def build_record(incarnations: int, siblings: int) -> Record:
    actors = [Actor(f"n{i % 5}/0loyw{i:04}") for i in range(incarnations)]
    values = [
        Value(actors[0], (1 << 32) + i, Stamp(i), operation_id(1 << 60, 9, i), b"")
        for i in range(siblings)
    ]
    return Record(History(dict.fromkeys(actors, 2 << 32), NO_GAPS), 0, {}, tuple(values))


def test_context_size_is_bounded() -> None:
    history = KeyHistory(1, "siblings", b"k")
    check_context(history, build_record(incarnations=20, siblings=100))
    with pytest.raises(Violation, match="has 1358 bytes"):
        check_context(history, build_record(incarnations=60, siblings=1))
