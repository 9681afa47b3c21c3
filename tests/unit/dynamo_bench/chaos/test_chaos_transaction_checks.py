"""The transaction checks accept what the guarantees allow, and name the claim that is broken."""

from pathlib import Path

import pytest

from dynamo_bench.chaos.checks.verdicts import Verdict, have_passed
from dynamo_bench.chaos.dynamodb.api import translate_error
from dynamo_bench.chaos.dynamodb.snapshots import Snapshot, judge_snapshots
from dynamo_bench.chaos.transactions.checks import (
    CONSERVED,
    INDEXED,
    LINEARIZABLE,
    LOGGED,
    ONCE,
    SERIALIZABLE,
    check_history,
)
from dynamo_bench.chaos.transactions.history import (
    ACCOUNTS,
    EARLY,
    OPENING_BALANCE,
    Attempt,
    Change,
    FinalState,
    History,
    Item,
    Step,
    Value,
    list_items,
)
from dynamo_bench.harness.cluster import CannotMeasure

A, B, C, D = (Item(EARLY, 0, name) for name in "abcd")
OPENED = Value((1,), OPENING_BALANCE, "red")
OPENING = tuple(Step(item, "equals", None, "put", OPENED) for item in list_items(0, ACCOUNTS))
DEBIT = Step(B, "covers", 5, "add", Value((2,), -5, "red"))
CREDIT = Step(D, "covers", 0, "add", Value((2,), 5, "red"))
TRANSFER = Attempt(2, "write", 2, 3, (DEBIT, CREDIT))


def build_final_state(*applied: Step) -> FinalState:
    values, log = {}, []
    for sequence, step in enumerate((*OPENING, *applied)):
        old = values.get(step.item)
        values[step.item] = step.apply(old)
        log.append(Change(sequence, step.item, old, values[step.item], False))
    items = [(item, value) for item, value in values.items() if value]
    return FinalState(100, items, items, {(EARLY, "0"): log})


def find_broken(final: FinalState, *attempts: Attempt) -> set[str]:
    history = History(1, [Attempt(1, "write", 0, 1, OPENING), *attempts])
    return {each.claim for each in check_history(history, final) if not each.holds}


@pytest.mark.parametrize(
    ("outcome", "times", "is_allowed"),
    [
        *(("done", times, times == 1) for times in range(3)),
        *(("unknown", times, times < 2) for times in range(3)),
        *(("not applied", times, times == 0) for times in range(2)),
    ],
)
def test_how_often_a_write_may_be_applied(outcome: str, times: int, is_allowed: bool) -> None:
    final = build_final_state(*TRANSFER.steps * times)
    broken = find_broken(final, TRANSFER._replace(outcome=outcome))
    assert not broken if is_allowed else ONCE in broken


def test_half_a_transfer() -> None:
    broken = find_broken(build_final_state(DEBIT), TRANSFER._replace(outcome="unknown"))
    assert {CONSERVED, ONCE, SERIALIZABLE} <= broken


@pytest.mark.parametrize(("began", "is_stale"), [(2.5, False), (3.5, True)])
def test_a_read_is_stale_only_after_the_acknowledgement(began: float, is_stale: bool) -> None:
    read = Attempt(3, "read", began, 4, (Step(B, "equals", OPENED),))
    broken = find_broken(build_final_state(DEBIT, CREDIT), TRANSFER, read)
    assert LINEARIZABLE in broken if is_stale else not broken


def test_write_skew_breaks_only_serializability() -> None:
    puts = [Step(it, "equals", None, "put", Value((id,), 0, "red")) for id, it in ((2, A), (3, C))]
    first = Attempt(2, "write", 2, 3, (Step(C, "equals", None), puts[0]))
    second = Attempt(3, "write", 2, 3, (Step(A, "equals", None), puts[1]))
    assert find_broken(build_final_state(*puts), first, second) == {SERIALIZABLE}


def test_a_condition_may_fail_only_if_it_was_false() -> None:
    rejected = TRANSFER._replace(outcome="rejected", false_tests=(0,))
    assert LINEARIZABLE in find_broken(build_final_state(), rejected)


def test_an_index_must_not_lack_an_item() -> None:
    final = build_final_state()
    assert find_broken(final._replace(indexed=final.indexed[1:])) == {INDEXED}
    query = Attempt(2, "query", 2, 3, (Step(B, "on shelf", "red", is_negated=True),))
    assert find_broken(final, query) == {INDEXED}


@pytest.mark.parametrize("order", [[1], [0, 0, 1], [0, 1, 1]], ids=["lost", "first twice", "twice"])
def test_a_log_must_have_each_change_once(order: list[int]) -> None:
    final = build_final_state(DEBIT, CREDIT)
    *opening, debit, credit = final.logs[EARLY, "0"]
    changes = [(debit, credit)[at]._replace(sequence=50 + n) for n, at in enumerate(order)]
    assert find_broken(final._replace(logs={(EARLY, "0"): opening + changes}), TRANSFER) == {LOGGED}


@pytest.mark.parametrize(
    ("kind", "outcome"),
    [
        ("InternalServerError", "unknown"),
        ("ServiceUnavailable", "not applied"),
        ("ConditionalCheckFailedException", "rejected"),
    ],
)
def test_only_an_internal_error_leaves_the_outcome_open(kind: str, outcome: str) -> None:
    assert translate_error("PutItem", {"__type": f"service#{kind}"}).outcome == outcome


def test_an_undocumented_error_ends_the_run() -> None:
    error = translate_error("PutItem", {"__type": "service#ResourceNotFoundException"})
    assert isinstance(error, CannotMeasure)


@pytest.mark.parametrize(
    ("outcomes", "holds"),
    [([], False), ([True, True], True), ([True, None], None), ([None, False, True], False)],
)
def test_a_run_passes_only_if_snapshots_were_restored_and_all_passed(
    outcomes: list[bool | None], holds: bool | None
) -> None:
    snapshot = Snapshot(Path("snapshot-1"), 0, 1, "kill")
    verdict = judge_snapshots([(snapshot, [Verdict(CONSERVED, each, "")]) for each in outcomes])
    assert verdict.holds is holds
    assert have_passed([verdict]) is bool(holds)
