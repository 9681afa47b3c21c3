"""The history checker accepts valid histories and detects each kind of violation."""

from collections.abc import Mapping, Sequence

from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import encode_record
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    RetryWindow,
    Value,
    apply_write,
    operation_id,
)
from dynamo_bench.chaos.checks.history import HistoryChecker, HistoryResult, RebuildRead
from dynamo_bench.chaos.load.journal import JournalEntry, Kind, Status

TABLE, SLOPPY, KEY = "ledger", "basket", b"k1"


def step(
    number: int,
    kind: Kind,
    at: float,
    *payloads: bytes,
    after: int = 0,
    status: Status = "ok",
    took: float = 0.01,
    table: str = TABLE,
) -> JournalEntry:
    return JournalEntry(number, kind, table, KEY, at, at + took, status, payloads, after, "")


def check_history(
    *steps: JournalEntry,
    watched: Sequence[RebuildRead] = (),
    final: Mapping[str, bytes | None] | None = None,
    disruptions: Sequence[float] = (),
) -> HistoryResult:
    ends = {(TABLE, KEY): final} if final is not None else {}
    return HistoryChecker([SLOPPY], disruptions).check(steps, watched, ends)


def record(*payloads: bytes) -> bytes:
    stored = EMPTY_RECORD
    for number, payload in enumerate(payloads, 1):
        value = Value(Actor(f"n{number}"), 1, Stamp(1), operation_id(1, 1, number), payload)
        stored = apply_write(stored, EMPTY_CONTEXT, value, "siblings", RetryWindow(64, 10_000))
    return encode_record(stored)


A = step(1, "write", 1.0, b"a")
READ_A = step(2, "read", 2.0, b"a")
B_OVER_A = step(3, "write", 3.0, b"b", after=2)
"""`b` replaces `a`: its writer had read it."""


def test_valid_history_passes() -> None:
    result = check_history(
        A,
        READ_A,
        B_OVER_A,
        step(4, "read", 4.0, b"b"),
        final={node: record(b"b") for node in ("n1", "n2", "n3")},
    )
    assert result.holds
    assert (result.reads, result.writes, result.replicas) == (2, 2, 3)


def test_detects_stale_read() -> None:
    (violation,) = check_history(A, step(2, "read", 2.0)).violations
    assert "does not show acknowledged <ledger/k1 #0 a acknowledged 1.0>" in violation


def test_detects_lost_write_in_final_state() -> None:
    result = check_history(A, final={"n1": record(b"a"), "n2": None})
    assert "n2 at the end" in result.violations[0]


def test_detects_resurrected_value() -> None:
    assert (
        "replaced by"
        in check_history(A, READ_A, B_OVER_A, step(4, "read", 4.0, b"a")).violations[0]
    )
    back = check_history(A, READ_A, B_OVER_A, final={"n1": record(b"a", b"b")})
    assert back.violations


def test_detects_visible_rejected_write() -> None:
    denied = step(1, "write", 1.0, b"a", status="not applied")
    assert (
        "reported as not applied" in check_history(denied, step(2, "read", 2.0, b"a")).violations[0]
    )


def test_detects_unwritten_value() -> None:
    assert "which nobody wrote" in check_history(A, step(2, "read", 2.0, b"a", b"x")).violations[0]


def test_detects_duplicate_value() -> None:
    assert "twice" in check_history(A, step(2, "read", 2.0, b"a", b"a")).violations[0]


def test_concurrent_writes_must_both_survive() -> None:
    both = (step(1, "write", 1.0, b"a"), step(2, "write", 1.001, b"b"))
    assert check_history(*both, step(3, "read", 2.0, b"a", b"b")).holds
    assert not check_history(*both, step(3, "read", 2.0, b"b")).holds


def test_concurrent_read_may_miss_a_write() -> None:
    for shown in ((), (b"a",)):
        assert check_history(A, step(2, "read", 0.9, *shown, took=0.5)).holds


def test_unknown_write_is_optional_until_resolved() -> None:
    unknown = step(1, "write", 1.0, b"a", status="unknown")
    missed, shown = step(3, "read", 9.0), step(3, "read", 9.0, b"a")
    assert check_history(unknown, missed).holds
    assert check_history(unknown, shown).holds
    applied = step(2, "outcome", 5.0, b"a", after=1, status="ok")
    assert check_history(unknown, applied, shown).holds
    assert not check_history(unknown, applied, missed).holds
    denied = step(2, "outcome", 5.0, b"a", after=1, status="not applied")
    assert check_history(unknown, denied, missed).holds
    assert not check_history(unknown, denied, shown).holds


def test_delete_covers_only_its_context() -> None:
    delete = step(3, "write", 3.0, after=2)
    assert check_history(A, READ_A, delete, step(4, "read", 4.0)).holds
    later = step(5, "write", 3.5, b"c")
    assert not check_history(A, READ_A, delete, later, step(6, "read", 5.0)).holds


def test_sloppy_reads_may_be_stale_but_must_converge() -> None:
    write = step(1, "write", 1.0, b"a", table=SLOPPY)
    behind = step(2, "read", 2.0, table=SLOPPY)
    assert check_history(write, behind).holds
    assert not check_history(write, step(2, "read", 2.0, b"x", table=SLOPPY)).holds
    lost = HistoryChecker([SLOPPY], []).check([write, behind], [], {(SLOPPY, KEY): {"n1": None}})
    assert not lost.holds


def test_retried_write_may_reappear_until_the_end() -> None:
    read = step(4, "read", 4.0, b"a", b"b")
    slow = A._replace(ended=1.5)
    assert not check_history(A, READ_A, B_OVER_A, read).holds
    assert check_history(slow, READ_A, B_OVER_A, read).holds
    assert check_history(A, READ_A, B_OVER_A, read, disruptions=[1.1]).holds
    assert not check_history(slow, READ_A, B_OVER_A, final={"n1": record(b"a", b"b")}).holds


def test_rebuilding_node_must_return_acknowledged_writes() -> None:
    observed = RebuildRead("n2", (TABLE, KEY), None, since=2.0, answered=3.0)
    result = check_history(A, watched=[observed])
    assert result.rebuild_violations == 1
    assert "n2, which had lost its disk" in result.violations[0]
    assert check_history(A, watched=[observed._replace(record=record(b"a"))]).holds
    assert check_history(A, watched=[observed._replace(since=0.5)]).holds


def test_reports_one_violation_per_key() -> None:
    stale_reads = [step(number, "read", 2.0 + number) for number in range(2, 9)]
    assert len(check_history(A, *stale_reads).violations) == 1
