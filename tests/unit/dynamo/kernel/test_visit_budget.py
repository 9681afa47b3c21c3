"""The pace of removal follows the writes, without bursts."""

import pytest

from dynamo.due.budget import DEFERRED_PERIODS, HEADROOM, VisitBudget

STEPS, IDLE_ENTRIES, WRITES = 500, 64, 20


def run_period(budget, writes, *, is_loaded=False, refiled=0):
    """Return the visits of each step, with an endless backlog."""
    budget.begin_period()
    visits = []
    for _ in range(STEPS):
        visits.append(max(budget.begin_step(writes, IDLE_ENTRIES, is_loaded), 0))
        budget.credit -= visits[-1]
        budget.refiled += refiled
    return visits


@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_backlog_is_cleared_at_the_full_pace_without_writes(is_loaded):
    assert set(run_period(VisitBudget(), 0, is_loaded=is_loaded)) == {IDLE_ENTRIES}


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize("refiled", [0, WRITES, 2 * WRITES])
def test_a_busy_node_visits_slightly_more_than_its_writes_cause(refiled, is_loaded):
    budget = VisitBudget()
    for _ in range(DEFERRED_PERIODS + 2):
        visits = run_period(budget, WRITES, is_loaded=is_loaded, refiled=refiled)
    assert WRITES + refiled < min(visits) <= max(visits) < 1.3 * (WRITES + refiled)


def test_work_that_waited_for_clients_is_made_up_in_small_steps():
    budget = VisitBudget()
    run_period(budget, WRITES)
    assert sum(run_period(budget, WRITES, is_loaded=True)) == 0
    visits = run_period(budget, WRITES)
    assert sum(visits) > 2 * STEPS * WRITES
    assert max(visits) <= IDLE_ENTRIES + HEADROOM * WRITES
