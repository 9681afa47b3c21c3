"""Statistics windows and the attribution of failures to faults."""

import pytest

from dynamo_bench.chaos.faults import InjectedFault
from dynamo_bench.chaos.load.journal import Operation
from dynamo_bench.chaos.load.windows import (
    RECONNECT_S,
    count_outcomes,
    measure_fault,
    measure_window,
    measure_windows,
)
from dynamo_bench.chaos.members import MembershipChange
from dynamo_bench.chaos.schedule import Fault, FaultSchedule

ORIGIN = 1000.0


def operation(
    at: float, took: float = 0.01, error: str = "", table: str = "ledger", kind: str = "get"
) -> Operation:
    reason = "too slow" if error else ""
    return Operation(kind, ORIGIN + at, ORIGIN + at + took, error, reason, table, b"k1")


def test_window_is_chosen_by_scheduled_start() -> None:
    late = operation(4.9, took=7.0)
    assert measure_window([late], ORIGIN, 0, 5).stats.p99_ms == pytest.approx(7000, rel=0.01)
    assert measure_window([late], ORIGIN, 5, 10).stats.operations == 0


def test_failures_are_counted_by_kind_and_have_no_latency() -> None:
    measured = measure_window([operation(1), operation(2, 5.0, "overloaded")], ORIGIN, 0, 5)
    assert (measured.failed, measured.stats.errors) == (1, {"overloaded": 1})
    assert measured.stats.p99_ms < 20
    assert measured.stats.ops_per_s == pytest.approx(0.2)


def test_last_window_may_be_shorter() -> None:
    spans = [(each.begins, each.ends) for each in measure_windows([], ORIGIN, 10.0, 22.0)]
    assert spans == [(10.0, 15.0), (15.0, 20.0), (20.0, 22.0)]
    assert [(w.begins, w.ends) for w in measure_windows([], ORIGIN, 0.0, 10.0)] == [(0, 5), (5, 10)]
    assert [(w.begins, w.ends) for w in measure_windows([], ORIGIN, 1.0, 4.0)] == [(1.0, 4.0)]


def test_before_during_and_after_a_fault() -> None:
    injected = InjectedFault(Fault("kill", "n2", 10, 12, 0), ORIGIN + 10.5, ORIGIN + 23.5)
    operations = [operation(at, took=at / 100) for at in range(40)]
    result = measure_fault(injected, operations, ORIGIN, FaultSchedule(1, 27.0, 5.0, ()), 1.5)
    assert (result.began, result.healed, result.caught_up_s) == (10.5, 23.5, 1.5)
    assert (result.before.begins, result.before.ends) == (5.5, 10.5)
    assert [w.begins for w in result.during] == [10.5, 15.5, 20.5]
    assert (result.after.begins, result.after.ends) == (23.5, 27.0)
    assert result.before.stats.p99_ms == pytest.approx(100, rel=0.01)
    cut_off = measure_fault(injected, operations, ORIGIN, FaultSchedule(1, 18.0, 5.0, ()), 1.5)
    assert [w.ends for w in cut_off.during] == [15.5, 18.0]


def test_crash_excuses_failures_but_kill_does_not() -> None:
    def injected(kind: str) -> InjectedFault:
        return InjectedFault(Fault(kind, "n2", 10, 1, 0), ORIGIN + 10, ORIGIN + 13)

    ends = 13 + RECONNECT_S
    timings = [(9.0, 0.5), (9.0, 1.5), (12.0, 0.1), (ends - 0.1, 5.0), (ends, 0.1)]
    failed = [operation(at, took, "deadline exceeded") for at, took in timings]
    crashed = count_outcomes([*failed, operation(11)], [injected("kill"), injected("crash")])
    assert crashed[:3] == (1, {"deadline exceeded": 2}, {"deadline exceeded": 3})
    assert crashed.messages == {"too slow": 2}
    assert count_outcomes(failed, [injected("kill")]).unexcused.total() == 5


def test_lost_quorum_excuses_only_affected_keys() -> None:
    both = frozenset({("ledger", b"k1"), ("basket", b"k1")})
    dead = InjectedFault(Fault("two", "n2", 10, 1, 0, "n4"), ORIGIN + 10, ORIGIN + 13)
    failed = [operation(11.0, 5.0, "deadline exceeded")]
    assert count_outcomes(failed, [dead._replace(without_quorum=both)]).excused.total() == 1
    assert count_outcomes(failed, [dead]).unexcused.total() == 1
    elsewhere = [failed[0]._replace(key=b"k2")]
    assert count_outcomes(elsewhere, [dead._replace(without_quorum=both)]).unexcused.total() == 1
    sloppy_failures = [failed[0]._replace(table="basket", kind=kind) for kind in ("put", "update")]
    assert count_outcomes(sloppy_failures, [dead._replace(without_quorum=both)])[1:3] == (
        {"deadline exceeded": 1},
        {"deadline exceeded": 1},
    )
    late = [operation(13 + RECONNECT_S, 5.0, "deadline exceeded")]
    assert count_outcomes(late, [dead._replace(without_quorum=both)]).unexcused.total() == 1


def test_sloppy_writes_during_a_fault_are_counted() -> None:
    dead = InjectedFault(Fault("two", "n2", 10, 3, 0, "n4"), ORIGIN + 10, ORIGIN + 13)
    operations = [operation(at, table="basket", kind="put") for at in (9.9, 10.0, 12.9, 13.0)]
    operations += [operation(11, error="overloaded", table="basket", kind="blind")]
    operations += [operation(11, kind="put"), operation(11, table="basket", kind="update")]
    result = measure_fault(dead, operations, ORIGIN, FaultSchedule(1, 27.0, 5.0, ()), 1.5)
    assert result.sloppy == (2, 1)


def test_each_membership_change_has_a_window() -> None:
    change = MembershipChange("join n4", ORIGIN + 10, ORIGIN + 14, 128, {"n4": 128}, {}, 128)
    fault = Fault("members", "n1", 10, 20, 0, "", ("n4",), ())
    injected = InjectedFault(fault, ORIGIN + 9, ORIGIN + 15, "", (change,))
    failed = operation(13.5, 5.0, "overloaded")
    operations = [operation(at) for at in (9.5, 11.0, 12.0, 14.5)]
    schedule = FaultSchedule(1, 27.0, 5.0, ())
    (result,) = measure_fault(injected, [*operations, failed], ORIGIN, schedule, None).changes
    assert (result.window.stats.operations, result.window.failed) == (2, 1)
    assert (result.window.begins, result.window.ends, result.was_under_load) == (10, 14, True)
    short = schedule._replace(seconds=13.0)
    (cut_off,) = measure_fault(injected, operations, ORIGIN, short, None).changes
    assert not cut_off.was_under_load
