"""The checker against known histories and a brute-force search."""

from itertools import permutations
from math import inf
from random import Random

import pytest

from dynamo.strong.register import ANY_VERSION, Verdict
from dynamo.testing.checkers.linearizability import Undecided, is_linearizable
from dynamo.testing.checkers.register_model import (
    INITIAL_STATE,
    RegisterCall,
    RegisterRequest,
    RegisterResult,
    RegisterState,
    step,
)


def put(began: float, ended: float, payload: bytes, version: int, expected: int = ANY_VERSION):
    return RegisterCall(
        began, ended, RegisterRequest(payload, expected), RegisterResult(Verdict.APPLIED, version)
    )


def lost(began: float, payload: bytes | None, expected: int = ANY_VERSION) -> RegisterCall:
    return RegisterCall(began, inf, RegisterRequest(payload, expected), None)


def get(began: float, ended: float, payload: bytes | None, version: int) -> RegisterCall:
    return RegisterCall(
        began, ended, RegisterRequest(is_read=True), RegisterResult(Verdict.READ, version, payload)
    )


def conflict(began: float, ended: float, expected: int, current: bytes | None, version: int):
    result = RegisterResult(Verdict.CONFLICT, version, current)
    return RegisterCall(began, ended, RegisterRequest(b"?", expected), result)


GOOD = {
    "nothing happened": [],
    "one after the other": [put(0, 1, b"a", 1), get(2, 3, b"a", 1)],
    "a read beside a write sees it": [put(0, 5, b"a", 1), get(1, 2, b"a", 1)],
    "a read beside a write does not see it yet": [put(0, 5, b"a", 1), get(1, 2, None, 0)],
    "two writes at once, in either order": [
        put(0, 9, b"a", 2),
        put(1, 8, b"b", 1),
        get(2, 3, b"b", 1),
        get(4, 5, b"a", 2),
    ],
    "a lost write happens late": [
        lost(0, b"a"),
        get(1, 2, None, 0),
        put(3, 4, b"b", 1),
        get(5, 6, b"a", 2),
    ],
    "a lost write never happens": [lost(0, b"a"), get(1, 2, None, 0), get(8, 9, None, 0)],
    "a conflict with what another wrote": [
        put(0, 1, b"a", 1),
        conflict(2, 3, 0, b"a", 1),
    ],
    "of two that expect the same one wins": [
        put(0, 1, b"a", 1),
        put(2, 9, b"b", 2, 1),
        conflict(2, 9, 1, b"b", 2),
    ],
    "a lost delete explains a creation": [
        put(0, 1, b"a", 1),
        lost(2, None),
        put(3, 4, b"b", 3, 0),
    ],
}

BAD = {
    "a read misses what was written before": [put(0, 1, b"a", 1), get(2, 3, None, 0)],
    "a read shows what nobody wrote": [put(0, 1, b"a", 1), get(2, 3, b"b", 1)],
    "reads go backwards": [
        put(0, 1, b"a", 1),
        put(2, 9, b"b", 2),
        get(3, 4, b"b", 2),
        get(5, 6, b"a", 1),
    ],
    "a write is undone": [
        put(0, 1, b"a", 1),
        put(2, 3, b"b", 2),
        get(4, 5, b"a", 1),
    ],
    "two make one version": [put(0, 9, b"a", 1), put(0, 9, b"b", 1)],
    "both that expect the same win": [
        put(0, 1, b"a", 1),
        put(2, 9, b"b", 2, 1),
        put(2, 9, b"c", 3, 1),
    ],
    "a conflict with a value that came later": [
        put(0, 1, b"a", 1),
        conflict(2, 3, 0, b"b", 2),
        put(4, 5, b"b", 2),
    ],
    "a lost write happens twice": [
        lost(0, b"a"),
        get(1, 2, b"a", 1),
        put(3, 4, b"b", 2),
        get(5, 6, b"a", 3),
    ],
    "a lost write happens before it began": [get(0, 1, b"a", 1), lost(2, b"a")],
}


@pytest.mark.parametrize("name", GOOD)
def test_good_histories(name: str) -> None:
    assert is_linearizable(GOOD[name], INITIAL_STATE, step)


@pytest.mark.parametrize("name", BAD)
def test_bad_histories(name: str) -> None:
    assert not is_linearizable(BAD[name], INITIAL_STATE, step)


def test_search_limit_raises_undecided() -> None:
    many = [put(0, 100, b"%d" % number, 30) for number in range(20)]
    with pytest.raises(Undecided):
        is_linearizable(
            [*many, *map(lost, range(20), [b"x"] * 20, strict=False)], INITIAL_STATE, step, 1000
        )


def is_get(request: RegisterRequest) -> bool:
    return request.is_read


def test_concurrent_reads_do_not_exhaust_the_search() -> None:
    calls = [put(0, 1, b"a", 1), *[get(2, 4, b"a", 1)] * 24, put(2, 3, b"b", 2)]
    with pytest.raises(Undecided):
        is_linearizable([*calls, get(5, 6, b"a", 1)], INITIAL_STATE, step, 100)
    assert is_linearizable(calls, INITIAL_STATE, step, 100, is_read=is_get)
    assert not is_linearizable(
        [*calls, get(5, 6, b"a", 1)], INITIAL_STATE, step, 100, is_read=is_get
    )


def any_order_explains(calls: list[RegisterCall]) -> bool:
    """Check linearizability by trying every order."""
    answered = [call for call in calls if call.ended < inf]
    unknown = [call for call in calls if call.ended == inf]
    for chosen in range(1 << len(unknown)):
        happened = answered + [call for at, call in enumerate(unknown) if chosen >> at & 1]
        if any(_explains(order) for order in permutations(happened)):
            return True
    return False


def _explains(order: tuple[RegisterCall, ...]) -> bool:
    state: RegisterState | None = INITIAL_STATE
    for at, call in enumerate(order):
        if any(later.ended < call.began for later in order[at + 1 :]):
            return False
        state = None if state is None else step(state, call)
    return state is not None


def draw_calls(rng: Random) -> list[RegisterCall]:
    """Five calls whose answers are mostly plausible."""
    calls = []
    for number in range(5):
        began, version = rng.randint(0, 8), rng.randint(1, 3)
        ended = began + rng.randint(0, 6)
        payload = b"%d" % number
        calls.append(
            rng.choice(
                (
                    put(began, ended, payload, version),
                    put(began, ended, payload, version, version - 1),
                    get(began, ended, b"%d" % rng.randint(0, 4), version),
                    get(began, ended, None, 0),
                    lost(began, payload),
                )
            )
        )
    return calls


@pytest.mark.slow
def test_checker_agrees_with_brute_force() -> None:
    rng, verdicts = Random(1), [0, 0]
    for _ in range(400):
        calls = draw_calls(rng)
        expected = any_order_explains(calls)
        assert is_linearizable(calls, INITIAL_STATE, step) == expected, calls
        assert is_linearizable(calls, INITIAL_STATE, step, is_read=is_get) == expected, calls
        verdicts[expected] += 1
    assert min(verdicts) > 20
