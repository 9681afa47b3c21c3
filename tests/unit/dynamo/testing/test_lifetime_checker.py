"""The checker of expiring items rejects wrong reads, and accepts those that a retry allows."""

from math import inf

import pytest

from dynamo.config import ConflictRule
from dynamo.records.record import operation_id
from dynamo.testing.checkers.history import BLIND
from dynamo.testing.checkers.lifetimes import ExpiringHistory, Extension, Lifetime
from dynamo.testing.cluster.store import Violation


def build_history(rule: ConflictRule, *stamps: list[int], replaces: int = 0) -> ExpiringHistory:
    """Return acknowledged puts of b"0", b"1" and so on, which expire between 100 and 200 ms."""
    history = ExpiringHistory(1, rule, b"k", b"")
    for number, attempts in enumerate(stamps):
        context = BLIND._replace(seen=replaces if number else 0)
        write = history.invoke(operation_id(attempts[0], 1, number), b"%d" % number, context, 0.0)
        history.lifetimes.append(Lifetime(write, 100, 200, stamps=attempts, is_acknowledged=True))
    history.maybe_replaced = replaces
    return history


def accepts(history: ExpiringHistory, now_ms: float, *payloads: bytes) -> bool:
    try:
        history.check_converged(payloads, now_ms, "n1")
    except Violation:
        return False
    return True


@pytest.mark.parametrize("rule", ["siblings", "lww"])
def test_a_value_is_read_once_until_it_expires(rule: ConflictRule) -> None:
    history = build_history(rule, [1, 1])
    assert [accepts(history, now_ms, b"0") for now_ms in (50, 150, 250)] == [True, True, False]
    assert [accepts(history, now_ms) for now_ms in (50, 150, 250)] == [False, True, True]
    assert not accepts(history, 50, b"0", b"0")


@pytest.mark.parametrize("rule", ["siblings", "lww"])
def test_only_an_acknowledged_touch_must_extend_a_value(rule: ConflictRule) -> None:
    history = build_history(rule, [1, 1])
    history.extensions.append(Extension(10, 20, inf))
    assert [accepts(history, 250), accepts(history, 250, b"0")] == [True, True]
    history.record_touch(10, 30, inf, was_hinted=False)
    assert [accepts(history, 250), accepts(history, 250, b"0")] == [False, True]


def test_only_a_context_replaces_a_sibling() -> None:
    concurrent = build_history("siblings", [1], [2])
    replaced = build_history("siblings", [1], [2], replaces=1)
    assert [accepts(each, 50, b"1") for each in (concurrent, replaced)] == [False, True]
    assert [accepts(each, 50, b"0", b"1") for each in (concurrent, replaced)] == [True, False]


def test_any_attempt_may_win_under_lww_but_one_must() -> None:
    assert not accepts(build_history("lww", [1, 1], [2]), 50, b"0")
    history = build_history("lww", [1, 3], [2])
    assert [accepts(history, 50, *read) for read in ([b"0"], [b"1"], [])] == [True, True, False]
