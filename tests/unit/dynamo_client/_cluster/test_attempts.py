"""The retry policy's decision for each kind of response."""

import pytest

from dynamo.errors import Code, Failure
from dynamo.model.types import NodeId
from dynamo.operations.retries import Attempts, RetryStep
from dynamo_client._cluster.budget import TokenBucket

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def write(*asked: NodeId) -> Attempts:
    """Return a write that was sent to these nodes."""
    attempts = Attempts(is_write=True)
    for node in asked:
        attempts.sent(node)
    return attempts


@pytest.mark.parametrize(
    ("code", "others", "step"),
    [
        (Code.OVERLOADED, [N2], RetryStep.ELSEWHERE),
        (Code.OVERLOADED, [], RetryStep.LATER),
        (Code.NOT_SERVING, [N2], RetryStep.ELSEWHERE),
        (Code.NOT_SERVING, [], RetryStep.LATER),
        (Code.WRONG_RING, [], RetryStep.LATER),
        (Code.CORRUPT_DATA, [N2], RetryStep.ELSEWHERE),
        (Code.CORRUPT_DATA, [], RetryStep.END),
        (Code.QUORUM_NOT_REACHED, [N2], RetryStep.END),
        (Code.DEADLINE_EXCEEDED, [N2], RetryStep.END),
        (Code.TOO_MANY_SIBLINGS, [N2], RetryStep.END),
        (Code.WRITE_TOO_OLD, [N2], RetryStep.END),
    ],
)
def test_rejection_selects_the_retry_step(
    code: Code, others: list[NodeId], step: RetryStep
) -> None:
    attempts = write(N1)
    assert attempts.refused(N1, Failure(code), others) is step
    assert not attempts.is_open


def test_a_missed_quorum_during_a_ring_change_gets_one_more_round() -> None:
    """A joining owner cannot reach a node that has not learnt of it yet."""
    unlinked = Failure(Code.QUORUM_NOT_REACHED, causes=(("n9", "unreachable"),))
    attempts = write(N1, N2, N3)
    attempts.refused(N1, Failure(Code.WRONG_RING), [N2, N3])
    assert attempts.refused(N2, unlinked, [N3]) is RetryStep.ELSEWHERE
    assert attempts.refused(N3, unlinked, []) is RetryStep.LATER
    attempts.sent(N1)
    assert attempts.refused(N1, unlinked, [N2, N3]) is RetryStep.END


def test_missed_quorum_fails_over_to_a_reachable_owner() -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, causes=(("n2", "unreachable"),))
    assert write(N1).refused(N1, failure, [N2]) is RetryStep.ELSEWHERE
    assert write(N1).refused(N1, failure, [N3]) is RetryStep.END


def test_a_coordinator_that_cannot_count_itself_is_left() -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, causes=(("n1", "rebuilding"), ("n3", "unreachable")))
    assert write(N1).refused(N1, failure, [N2]) is RetryStep.ELSEWHERE
    assert write(N1).refused(N1, failure, []) is RetryStep.END


def test_owners_that_cannot_reach_each_other_get_one_more_round() -> None:
    """One of them may have just restarted."""
    without_n1 = Failure(Code.QUORUM_NOT_REACHED, causes=(("n1", "unreachable"),))
    without_n2 = Failure(Code.QUORUM_NOT_REACHED, causes=(("n2", "unreachable"),))
    attempts = write()
    for last_step in RetryStep.LATER, RetryStep.END:
        attempts.tried.clear()
        attempts.sent(N1)
        assert attempts.refused(N1, without_n2, [N2]) is RetryStep.ELSEWHERE
        attempts.sent(N2)
        assert attempts.refused(N2, without_n1, []) is last_step


def test_losing_a_node_from_an_earlier_round_fails_over() -> None:
    attempts = write(N1, N2)
    attempts.refused(N2, Failure(Code.OVERLOADED), [])
    attempts.tried.clear()
    attempts.sent(N2)
    assert attempts.lost(N1, "killed") is RetryStep.ELSEWHERE
    assert (attempts.pending, attempts.tried) == ([N2], [N2])


def test_lost_link_fails_over_with_an_unknown_outcome() -> None:
    attempts = write(N1)
    assert attempts.lost(N1, "killed") is RetryStep.ELSEWHERE
    assert attempts.lost(N2, "killed") is RetryStep.WAIT
    assert attempts.is_open
    verdict = attempts.verdict(Failure(Code.DEADLINE_EXCEEDED))
    assert verdict.unknown
    assert verdict.causes == ((N1, "killed"),)


def test_pending_attempt_delays_the_final_failure() -> None:
    attempts = write(N1, N2)
    assert attempts.refused(N2, Failure(Code.TOO_MANY_SIBLINGS), []) is RetryStep.WAIT
    assert attempts.is_open
    assert attempts.refused(N1, Failure(Code.TOO_MANY_SIBLINGS), []) is RetryStep.END
    assert not attempts.verdict(None).unknown


def test_rejection_of_a_repeated_attempt_leaves_the_outcome_unknown() -> None:
    attempts = write(N1, N1)
    attempts.refused(N1, Failure(Code.OVERLOADED), [])
    assert attempts.is_open


def test_unknown_outcome_is_sticky() -> None:
    attempts = write(N1)
    attempts.refused(N1, Failure(Code.QUORUM_NOT_REACHED, unknown=True), [N2])
    attempts.sent(N2)
    attempts.refused(N2, Failure(Code.OVERLOADED), [])
    assert attempts.verdict(None).unknown


def test_failed_read_is_never_unknown() -> None:
    attempts = Attempts(is_write=False)
    attempts.sent(N1)
    attempts.lost(N1, "killed")
    assert not attempts.is_open
    assert not attempts.verdict(None).unknown


def test_a_debt_of_at_most_one_burst_is_repaid_before_the_next_retry() -> None:
    budget = TokenBucket(share=1.0, burst=2.0)
    budget.borrow(100)
    for _ in range(3):
        assert not budget.spend()
        budget.earn()
    assert budget.spend()


def test_only_a_full_budget_passes_its_earnings_on() -> None:
    second = TokenBucket(share=0.5, burst=1.0)
    first = TokenBucket(share=0.5, burst=1.0, overflow=second)
    assert [first.spend(), second.spend()] == [True, True]
    for is_refilled in (False, True):
        first.earn()
        first.earn()
        assert second.spend() == is_refilled


def test_budget_accumulates_up_to_its_burst() -> None:
    budget = TokenBucket(share=0.25, burst=2.0)
    assert [budget.spend() for _ in range(3)] == [True, True, False]
    for _ in range(4):
        budget.earn()
    assert [budget.spend(), budget.spend()] == [True, False]
    for _ in range(100):
        budget.earn()
    assert [budget.spend() for _ in range(3)] == [True, True, False]
