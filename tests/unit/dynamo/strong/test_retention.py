"""A register keeps more ids only while it is contended or retried, and applies none twice."""

from itertools import count

from dynamo.model.types import ItemKey
from dynamo.records.record import CONTENDED_FACTOR, RETRIED_FACTOR, RetryWindow, operation_id
from dynamo.strong.register import (
    ANY_VERSION,
    EMPTY,
    RegisterChange,
    Verdict,
    decide,
    decode_register,
    encode_register,
)
from dynamo.strong.requests import StrongRequest
from dynamo.strong.retention import widen_window

USUAL = 16
WINDOW = RetryWindow(USUAL, 10_000)


class Item:
    def __init__(self) -> None:
        self.register, self._stamps = EMPTY, count(1)
        self.changes: list[RegisterChange] = []

    def run(self, rounds: int, size: int, retried: bool = False) -> int:
        """Decide rounds of new puts, and return the number of ids that remain."""
        for _ in range(rounds):
            ids = [operation_id(next(self._stamps), 1, 0) for _ in range(size)]
            changes = [RegisterChange(id, ANY_VERSION, b"v", retried) for id in ids]
            requests = [StrongRequest(1, 1, ItemKey(b"k"), each, 0.0) for each in changes]
            register, window = widen_window(self.register, requests, WINDOW)
            for change in changes:
                register, _ = decide(register, change, window)
            self.register = decode_register(encode_register(register), (1, 1, "n1"))
            self.changes += changes
        return len(self.register.outcomes)


def test_the_window_follows_the_size_of_the_rounds() -> None:
    item = Item()
    assert item.run(40, size=1) == USUAL
    assert item.run(10, size=12) == CONTENDED_FACTOR * USUAL
    assert item.run(1, size=1) == CONTENDED_FACTOR * USUAL - 1
    assert item.run(60, size=1) == USUAL


def test_a_retry_widens_a_full_window_until_its_note_is_forgotten() -> None:
    item = Item()
    assert item.run(4, size=1, retried=True) == 4
    item.run(20, size=1)
    assert item.run(3, size=1, retried=True) == USUAL + 2 * 3
    assert item.run((RETRIED_FACTOR - 1) * USUAL, size=1) == RETRIED_FACTOR * USUAL
    assert [version for _, version in item.register.outcomes].count(0) == 3
    assert item.run(6 * USUAL, size=1) == USUAL
    assert all(version for _, version in item.register.outcomes)


def test_a_proposer_that_ignores_the_note_repeats_no_change() -> None:
    item = Item()
    item.run(10, size=12, retried=True)
    register, _ = decide(item.register, RegisterChange(operation_id(999, 1, 0), -1, b""), WINDOW)
    assert len(register.outcomes) == USUAL
    for version, change in enumerate(item.changes, 1):
        after, outcome = decide(register, change, WINDOW)
        assert after is register
        assert outcome.verdict is Verdict.FORGOTTEN or outcome.version == version
