"""Each verdict can pass and fail."""

from collections import Counter

import pytest

from dynamo_bench.chaos.checks.health import Health
from dynamo_bench.chaos.checks.history import HistoryResult
from dynamo_bench.chaos.checks.verdicts import FinalState, Verdict, build_verdicts
from dynamo_bench.chaos.faults import InjectedFault
from dynamo_bench.chaos.load.cold_items import ColdItemsResult
from dynamo_bench.chaos.load.windows import ChangeStats, FaultStats, OperationTotals, Window
from dynamo_bench.chaos.members import MembershipChange
from dynamo_bench.chaos.schedule import Fault
from dynamo_bench.harness.measure import LatencyStats

GOOD = HistoryResult(100, 50, 20, 60, [], 0)
CLEAN_END = FinalState(0, 0, 0, 0, 3.0, [0, 0, 0])
LOW_REPAIR = Health(10_000, 4, 6)
NONE_FAILED = OperationTotals(9, Counter(), Counter(), Counter())


def window(begins: float, p99_ms: float, failed: int = 0, seconds: float = 5.0) -> Window:
    errors = {"overloaded": failed} if failed else {}
    return Window(begins, begins + seconds, LatencyStats(100, seconds, 1.0, p99_ms, p99_ms, errors))


def killed(during: list[Window], kind: str = "kill") -> FaultStats:
    injected = InjectedFault(Fault(kind, "n2", 10, 12, 0), 10, 22)
    return FaultStats(injected, 10, 22, window(5, 8.0), during, window(22, 8.0), 1.0)


def find_verdict(claim: str, verdicts: list[Verdict]) -> Verdict:
    (verdict,) = [each for each in verdicts if claim in each.claim]
    return verdict


FINE = killed([window(10, 300.0), window(15, 15.0)])


def test_healthy_run_passes() -> None:
    verdicts = build_verdicts(GOOD, [FINE, killed([], "wipe")], NONE_FAILED, CLEAN_END, LOW_REPAIR)
    assert [verdict.holds for verdict in verdicts] == [True] * 9


@pytest.mark.parametrize(
    ("claim", "check_result", "fault", "end"),
    [
        ("nothing acknowledged", GOOD._replace(violations=["k1 is lost"]), FINE, CLEAN_END),
        ("can be asked", GOOD, FINE, CLEAN_END._replace(unknown=1)),
        ("become alike", GOOD, FINE, CLEAN_END._replace(converged_after_s=None, differing=3)),
        ("hints are handed over", GOOD, FINE, CLEAN_END._replace(hints=2)),
        (
            "every item",
            GOOD,
            FINE,
            CLEAN_END._replace(items=ColdItemsResult(50, 49, ["ledger/i7 is missing"])),
        ),
        ("lost its disk", GOOD._replace(rebuild_violations=1), killed([], "wipe"), CLEAN_END),
        ("kill n2 under load", GOOD, killed([window(10, 9.0, failed=1)]), CLEAN_END),
        ("kill n2 under load", GOOD, killed([window(10, 9.0), window(15, 17.0)]), CLEAN_END),
        ("stop cleanly", GOOD, FINE, CLEAN_END._replace(statuses=[0, -9, 0])),
    ],
)
def test_each_check_can_fail(
    claim: str, check_result: HistoryResult, fault: FaultStats, end: FinalState
) -> None:
    assert (
        find_verdict(claim, build_verdicts(check_result, [fault], NONE_FAILED, end)).holds is False
    )


def test_latency_may_spike_right_after_a_kill() -> None:
    assert (
        find_verdict("kill n2", build_verdicts(GOOD, [FINE], NONE_FAILED, CLEAN_END)).holds is True
    )


def test_short_run_is_inconclusive() -> None:
    short = killed([window(10, 300.0, seconds=4.0)])
    assert (
        find_verdict("kill n2", build_verdicts(GOOD, [short], NONE_FAILED, CLEAN_END)).holds is None
    )
    unwatched = GOOD._replace(watched=0)
    assert (
        find_verdict(
            "lost its disk", build_verdicts(unwatched, [killed([], "wipe")], NONE_FAILED, CLEAN_END)
        ).holds
        is None
    )


def test_only_unexcused_failures_break_availability() -> None:
    def available(totals: OperationTotals) -> Verdict:
        return find_verdict("no operation fails", build_verdicts(GOOD, [], totals, CLEAN_END))

    assert (
        available(
            OperationTotals(9, Counter(), Counter({"quorum not reached": 7}), Counter())
        ).holds
        is True
    )
    refused = available(OperationTotals(9, Counter({"overloaded": 48}), Counter(), Counter()))
    assert (refused.holds, refused.because) == (False, "48 failed (overloaded: 48)")


def test_unresponsive_replicas_never_pass_the_safety_check() -> None:
    silent = CLEAN_END._replace(silent=3, converged_after_s=None)
    assert (
        find_verdict("nothing acknowledged", build_verdicts(GOOD, [], NONE_FAILED, silent)).holds
        is None
    )
    unreadable = silent._replace(unreadable=1)
    assert (
        find_verdict(
            "nothing acknowledged", build_verdicts(GOOD, [], NONE_FAILED, unreadable)
        ).holds
        is False
    )
    lost = GOOD._replace(violations=["k1 is lost"])
    assert (
        find_verdict("nothing acknowledged", build_verdicts(lost, [], NONE_FAILED, silent)).holds
        is False
    )


def test_restart_window_is_excluded_from_p99() -> None:
    starting = [window(10, 300.0), window(15, 9.0), window(20, 90.0)]
    assert (
        find_verdict(
            "kill n2", build_verdicts(GOOD, [killed(starting)], NONE_FAILED, CLEAN_END)
        ).holds
        is True
    )


def test_missing_hint_count_is_inconclusive() -> None:
    silent = CLEAN_END._replace(hints=None)
    assert (
        find_verdict("hints are handed over", build_verdicts(GOOD, [], NONE_FAILED, silent)).holds
        is None
    )


def test_missing_cold_items_are_named() -> None:
    def check_cold(items: ColdItemsResult) -> Verdict:
        return find_verdict(
            "every item", build_verdicts(GOOD, [], NONE_FAILED, CLEAN_END._replace(items=items))
        )

    assert check_cold(ColdItemsResult(50_000, 50_000, [])).holds is True
    missing = check_cold(ColdItemsResult(50_000, 49_999, ["ledger/i7 is missing"]))
    assert missing.holds is False
    assert "49,999 of 50,000" in missing.because
    assert "ledger/i7 is missing" in missing.because


def test_sloppy_puts_must_survive_two_kills() -> None:
    def check_sloppy(succeeded: int, failed: int) -> Verdict:
        injected = InjectedFault(Fault("two", "n2", 10, 12, 0, "n4"), 10, 22)
        fault = killed([window(10, 9.0)])._replace(injected=injected, sloppy=(succeeded, failed))
        return find_verdict("kill n2 and n4", build_verdicts(GOOD, [fault], NONE_FAILED, CLEAN_END))

    assert check_sloppy(100, 0).holds is True
    assert check_sloppy(100, 1).holds is False
    assert check_sloppy(0, 0).holds is None


def test_repair_rate_is_limited_before_the_first_fault() -> None:
    def healthy(health: Health | None) -> Verdict:
        return find_verdict("in health", build_verdicts(GOOD, [], NONE_FAILED, CLEAN_END, health))

    assert healthy(LOW_REPAIR).holds is True
    worse = healthy(LOW_REPAIR._replace(repairs=7))
    assert (worse.holds, worse.because) == (
        False,
        "0.11 %, 4 hints and 7 repairs in 10,000 operations before the first fault",
    )
    assert healthy(Health(1000, 9, 0)).holds is None, "one pause of a busy machine may do that"
    assert healthy(Health(1000, 0, 0)).holds is True
    assert healthy(Health(0, 0, 0)).holds is None
    assert healthy(None).holds is None


JOINED = MembershipChange("join n4", 10.0, 14.0, 128, {"n4": 128}, {"n4": 128}, 128)
LEFT = MembershipChange("leave n1", 16.0, 19.0, 128, {"n4": 128}, {}, 128)


def check_changes(
    *changes: MembershipChange, failed: int = 0, was_under_load: bool = True, kind: str = "members"
) -> list[Verdict]:
    injected = InjectedFault(Fault(kind, "n1", 10, 20, 0, "", ("n4",), ("n1",)), 9, 20)
    fault = killed([window(10, 9.0, failed)])._replace(
        injected=injected,
        changes=[ChangeStats(change, window(10, 9.0), was_under_load) for change in changes],
    )
    return build_verdicts(GOOD, [fault], NONE_FAILED, CLEAN_END)


def test_membership_changes_must_not_fail_operations() -> None:
    fine = find_verdict("every change ends", check_changes(JOINED, LEFT))
    assert (fine.holds, fine.because) == (True, "2 changes in 9.0 s, nothing failed")
    assert find_verdict("every change ends", check_changes(JOINED, LEFT, failed=1)).holds is False
    idle = find_verdict("every change ends", check_changes(JOINED, LEFT, was_under_load=False))
    assert idle.holds is None


def test_late_kill_is_inconclusive() -> None:
    def killing(*changes: MembershipChange) -> Verdict:
        return find_verdict("every change ends", check_changes(*changes, kind="members-kill"))

    assert killing(JOINED._replace(killed="n2"), LEFT).holds is True
    late = killing(JOINED, LEFT)
    assert (late.holds, late.because) == (
        None,
        "nothing failed, but the change was over before the kill",
    )


def test_incomplete_change_fails() -> None:
    stuck = find_verdict(
        "every change ends", check_changes(JOINED, LEFT._replace(failure="busy: not now"))
    )
    assert (stuck.holds, stuck.because) == (
        False,
        "1 of 2 changes completed; busy: not now",
    )
    assert find_verdict("every change ends", check_changes(JOINED)).holds is False


def test_movement_must_match_the_plan() -> None:
    fine = find_verdict("moves what was planned", check_changes(JOINED, LEFT))
    assert (fine.holds, fine.because) == (True, "256 partition replicas in 2 changes")
    more = LEFT._replace(gained={"n4": 128, "n2": 1})
    wrong = find_verdict("moves what was planned", check_changes(JOINED, more))
    assert wrong.holds is False
    assert "leave n1 was planned to move 128" in wrong.because
    assert "differ by 129" in wrong.because
    assert find_verdict("moves what was planned", check_changes()).holds is None
