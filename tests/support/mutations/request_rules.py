"""Mutations of the rules that the client and the nodes apply to requests and their pages.

Each changes one expression. The tests that import them show which scenario detects each.
"""

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from textwrap import dedent
from typing import Any

import pytest

from dynamo.coordination.reads.quorum_read import find_unconfirmed
from dynamo.operations.retries import keep_open, mark_retry
from dynamo.records.restamping import may_restamp
from dynamo.records.touch_scope import _has_newer
from dynamo.repair.recovery.stale_records import StaleRecords
from dynamo.ring.joint import Rings
from dynamo.ring.quorums import count_needed
from dynamo.strong.edits import decide_edit
from dynamo.strong.increments import decide_increment, refuse_spent_id
from dynamo.strong.requests import RequestTracker
from dynamo_client._requests.batch.operations import BatchOperations
from dynamo_client._requests.batch.scattered_read import ScatteredRead
from dynamo_client._requests.first_round import FirstRound
from dynamo_client._requests.register_read import find_direct_table
from dynamo_client.caching.own_writes import invalidate_all
from dynamo_client.caching.reads import CachedReads
from dynamo_node.transactions.store import NodeStore, _translate
from mutations.mutation import Mutation, Patch, apply_mutation

EDITS: dict[str, tuple[Any, str, str]] = {
    "one replica is trusted": (find_unconfirmed, "found[at] != each", "False"),
    "quorums ignore a change of N": (count_needed, "table.extra", "0"),
    "quorums ignore a move": (Rings.quorum, "self.is_moving(partition, n)", "False"),
    "scattered reads trust one owner": (ScatteredRead._count, "== 1", "> 0"),
    "strong reads ignore a change": (
        find_direct_table,
        "view.rings.has_plain_quorums(table)",
        "True",
    ),
    "plain quorums ignore a change of N": (Rings.has_plain_quorums, "table.extra", "0"),
    "plain quorums ignore a move": (Rings.has_plain_quorums, "self.target is None", "True"),
    "first rounds ignore the quorum": (FirstRound._begin_read, "quorum.is_any(r)", "True"),
    "first rounds ignore further owners": (
        FirstRound._choose_owners,
        "!= count_owners",
        "< count_owners",
    ),
    "first rounds share a quorum between tables": (FirstRound._begin_read, "table.n_least", "0"),
    "caches ignore a new epoch": (CachedReads._is_valid, "self._router.generation", "generation"),
    "caches outlive a lock": (invalidate_all, "invalidate_table(table)", "pass"),
    "a page covers later keys": (StaleRecords.drop_collected, "not page.last", "False"),
    "a page covers earlier keys": (StaleRecords.drop_collected, "max(first, after)", "first"),
    "a failover forgets an attempt": (keep_open, "not is_open", "True"),
    "a single retry forgets its batch": (
        BatchOperations._put_alone,
        "(operation, failure.unknown)",
        "(operation, False)",
    ),
    "retries are not marked": (mark_retry, "not is_open", "True"),
    "an uncertain write gets a new id": (may_restamp, "failure.unknown", "False"),
    "an uncertain swap is sent again": (_translate, "error.failure.unknown", "False"),
    "increments ignore receipts": (decide_increment, "latest.answers(operation)", "False"),
    "a late increment is applied": (refuse_spent_id, "operation < latest.operation", "False"),
    "refusals leave no receipt": (
        decide_increment,
        "not change.retried:\n",
        "True:\n        return register, _report(register, increment, verdict, number, True)\n",
    ),
    "edits ignore receipts": (decide_edit, "latest.answers(operation)", "False"),
    "touches ignore their stamp": (_has_newer, "scope.stamp > 0", "False"),
    "touches leave no receipt": (
        RequestTracker._parse_touch,
        "= touch.operation,",
        "= NO_OPERATION,",
    ),
    "failed rows are ignored": (NodeStore._write_rows, "raise result", "pass"),
}
"""(function, text in its source, replacement)"""


@contextmanager
def expect_detection(*names: str) -> Iterator[None]:
    """Apply mutations, and require that an assertion of the test, not of the product, fails."""
    mutation = Mutation(", ".join(names), tuple(map(_build_patch, names)))
    with apply_mutation(mutation), pytest.raises(AssertionError) as raised:
        yield
    assert raised.traceback[-1].name.startswith("test_")


def _build_patch(name: str) -> Patch:
    function, correct, wrong = EDITS[name]
    source, scope = dedent(inspect.getsource(function)), dict(function.__globals__)
    assert source.count(correct) == 1, f"the mutation {name!r} no longer fits the code"
    exec(source.replace(correct, wrong), scope)
    return function, "__code__", scope[function.__name__].__code__
