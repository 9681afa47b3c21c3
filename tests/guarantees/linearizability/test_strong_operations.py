"""P7: linearizability and message cost of strong tables, in hand-built scenarios.

tests/simulation checks whole histories under random faults.
"""

import pytest
from clusters.disk_cluster import CLIENT
from clusters.ledger_cluster import LEDGER, Ledger, result_of

from dynamo.errors import Code
from dynamo.messages.kv import Failed
from dynamo.messages.strong import (
    STRONG_GET,
    StrongGet,
)
from dynamo.model.types import TableId
from dynamo.strong.register import NEVER, NO_VALUE, Verdict


def test_every_member_reads_the_last_write() -> None:
    ledger = Ledger(4)
    for version, node in enumerate(("n1", "n2", "n3", "n4", "n1"), 1):
        assert result_of(ledger.change(node, node.encode())) == (Verdict.APPLIED, version, None)
        for other in ("n1", "n2", "n3", "n4"):
            assert result_of(ledger.get_item(other)) == (Verdict.READ, version, node.encode())


def test_last_proposer_skips_the_prepare_phase() -> None:
    ledger = Ledger()
    ledger.change("n1", b"a")
    assert ledger.take_request_counts() == {"PrepareRequest": 2, "AcceptRequest": 2}
    ledger.change("n1", b"b")
    assert ledger.take_request_counts() == {"AcceptRequest": 2}
    ledger.change("n2", b"c")
    assert ledger.take_request_counts() == {"PrepareRequest": 2, "AcceptRequest": 2}


def test_a_read_is_one_round_trip_and_writes_nothing() -> None:
    ledger = Ledger()
    ledger.change("n1", b"a")
    ledger.take_request_counts()
    log_bytes = [machine.engine.figures().log_bytes for machine in ledger.machines.values()]
    assert result_of(ledger.get_item("n3")) == (Verdict.READ, 1, b"a")
    assert ledger.take_request_counts() == {"AcceptorStateRequest": 2}
    assert log_bytes == [machine.engine.figures().log_bytes for machine in ledger.machines.values()]


def test_read_waits_for_unsynced_votes() -> None:
    ledger = Ledger()
    ledger.change("n1", b"a")
    for node in ("n2", "n3"):
        ledger.machines[node].disk_stopped = True
    changing = ledger.begin("n1", b"b")
    ledger.settle()
    assert changing not in ledger.answers
    assert ledger.get_item("n2") is None
    for node in ("n2", "n3"):
        ledger.machines[node].disk_stopped = False
    ledger.settle()
    assert result_of(ledger.answers[changing]) == (Verdict.APPLIED, 2, None)


def test_concurrent_writes_to_one_item_share_a_round() -> None:
    ledger = Ledger()
    ledger.change("n1", b"0")
    ledger.take_request_counts()
    ids = [ledger.begin("n1", b"%d" % number, expected=1) for number in range(32)]
    ledger.settle()
    verdicts = [result_of(ledger.answers[id])[0] for id in ids]
    assert verdicts.count(Verdict.APPLIED) == 1
    assert ledger.take_request_counts() == {"AcceptRequest": 4}


def test_request_does_not_join_a_round_in_progress() -> None:
    """Another proposer may have completed a write since that round began."""
    ledger = Ledger()
    ledger.change("n1", b"a")
    for other in ("n2", "n3"):
        ledger.hold(other, "n1")
    first = ledger.begin("n1", b"b")
    ledger.settle()
    assert result_of(ledger.change("n2", b"c")) == (Verdict.APPLIED, 3, None)
    late = ledger.begin("n1", b"d", expected=2)
    ledger.release()
    ledger.pass_ms(100)
    assert result_of(ledger.answers[first])[:2] == (Verdict.APPLIED, 2)
    assert result_of(ledger.answers[late]) == (Verdict.CONFLICT, 3, b"c")


def test_competing_proposers_all_make_progress() -> None:
    ledger = Ledger()
    ids = [ledger.begin(node, b"x") for _ in range(5) for node in ("n1", "n2", "n3")]
    ledger.settle()
    ledger.pass_ms(1000)
    versions = [result_of(ledger.answers[id])[1] for id in ids]
    assert sorted(versions) == list(range(1, 16))


def test_second_create_conflicts_and_returns_the_first() -> None:
    ledger = Ledger()
    assert result_of(ledger.change("n1", b"a", NO_VALUE))[0] is Verdict.APPLIED
    assert result_of(ledger.change("n2", b"b", NO_VALUE)) == (Verdict.CONFLICT, 1, b"a")


def test_retry_through_another_member_reports_applied() -> None:
    ledger = Ledger()
    operation = ledger.operation()
    ledger.change("n1", b"a", NO_VALUE, operation=operation)
    again = ledger.change("n2", b"a", NO_VALUE, operation=operation, retried=True)
    assert result_of(again)[:2] == (Verdict.APPLIED, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lost", "outcome", "shown"),
    [("answer", Verdict.APPLIED, (2, b"a")), ("question", Verdict.CONFLICT, (1, b"0"))],
)
def test_outcome_query_resolves_an_unknown_write(
    lost: str, outcome: Verdict, shown: tuple[int, bytes]
) -> None:
    ledger = Ledger()
    ledger.change("n1", b"0")
    operation = ledger.operation()
    for other in ("n2", "n3"):
        ledger.hold(*(("n1", other) if lost == "question" else (other, "n1")))
    id = ledger.begin("n1", b"a", operation=operation)
    ledger.settle()
    ledger.pass_ms(5000)
    answer = ledger.answers[id]
    assert isinstance(answer, Failed)
    assert (answer.code, answer.unknown) == (Code.DEADLINE_EXCEEDED, True)
    lookup = ledger.change("n2", None, NEVER, operation=operation, retried=True)
    assert result_of(lookup)[0] is outcome
    ledger.release()
    ledger.pass_ms(100)
    assert result_of(ledger.get_item("n3"))[1:] == shown


def test_requests_fail_immediately_without_a_majority() -> None:
    ledger = Ledger()
    ledger.change("n1", b"a")
    ledger.crash("n2")
    assert result_of(ledger.change("n1", b"b"))[0] is Verdict.APPLIED
    ledger.crash("n3")
    answer = ledger.change("n1", b"c")
    assert isinstance(answer, Failed)
    assert (answer.code, answer.unknown, answer.needed) == (Code.QUORUM_NOT_REACHED, False, 2)
    assert ledger.get_item("n1").code == Code.QUORUM_NOT_REACHED
    ledger.start("n2")
    assert result_of(ledger.get_item("n1")) == (Verdict.READ, 2, b"b")


def test_request_must_match_the_table_kind() -> None:
    ledger = Ledger()
    assert ledger.put("n1", b"k", b"v", table=LEDGER).code == Code.INVALID_REQUEST
    id = next(ledger.numbers)
    ledger.feed_message("n1", StrongGet(STRONG_GET, id, 0, 0, TableId(1), b"k", b""), CLIENT)
    ledger.settle()
    assert ledger.answers[id].code == Code.INVALID_REQUEST
