"""Versions, conflicts and deduplication in a register."""

import pytest

from dynamo.messages.ttl import NOT_REPORTED
from dynamo.model.types import OperationId
from dynamo.records.record import RetryWindow, operation_id
from dynamo.records.restamping import restamp
from dynamo.strong.register import (
    ANY_VERSION,
    EMPTY,
    NEVER,
    NO_VALUE,
    ChangeOutcome,
    Register,
    RegisterChange,
    Verdict,
    apply_expiry,
    decide,
    decode_register,
    encode_register,
    list_puts,
)
from dynamo.strong.slots import Slots

WINDOW = RetryWindow(operations_max=12, retry_window_ms=10_000)


def operation(number: int, at_ms: int = 1_000_000) -> OperationId:
    return operation_id(at_ms << 16 | number, 7, number)


def apply_all(register: Register, *changes: RegisterChange) -> tuple[Register, ChangeOutcome]:
    for change in changes:
        register, outcome = decide(register, change, WINDOW)
    return register, outcome


def put(number: int, payload: bytes | None = b"x", expected: int = ANY_VERSION) -> RegisterChange:
    return RegisterChange(operation(number), expected, payload)


def test_each_change_creates_a_version() -> None:
    register, outcome = apply_all(EMPTY, put(1, b"a"), put(2, b"b"))
    assert outcome == ChangeOutcome(Verdict.APPLIED, 2)
    assert (register.version, register.payload) == (2, b"b")


def test_conflict_returns_the_current_value() -> None:
    register, _ = apply_all(EMPTY, put(1, b"a"), put(2, b"b"))
    assert apply_all(register, put(3, b"c", expected=1)) == (
        register,
        ChangeOutcome(Verdict.CONFLICT, 2, b"b", final=True),
    )


def test_versions_are_not_reused_after_a_delete() -> None:
    register, _ = apply_all(EMPTY, put(1, b"a"), put(2, None))
    assert register.version == NO_VALUE
    _, stale = apply_all(register, put(3, b"c", expected=1))
    assert stale.verdict is Verdict.CONFLICT
    _, created = apply_all(register, put(3, b"c", expected=NO_VALUE))
    assert created == ChangeOutcome(Verdict.APPLIED, 3)


def test_retry_returns_the_first_outcome() -> None:
    register, _ = apply_all(EMPTY, put(1, b"a", expected=NO_VALUE), put(2, b"b"))
    again = put(1, b"a", expected=NO_VALUE)._replace(retried=True)
    applied = ChangeOutcome(Verdict.APPLIED, 1, expires_ms=NOT_REPORTED)
    assert apply_all(register, again) == (register, applied)


def test_retried_conflict_persists_after_a_delete() -> None:
    retry = put(2, b"b", expected=NO_VALUE)._replace(retried=True)
    register, refused = apply_all(EMPTY, put(1, b"a"), retry)
    assert refused.verdict is Verdict.CONFLICT
    _, late = apply_all(register, put(3, None), put(2, b"b", expected=NO_VALUE))
    assert late.verdict is Verdict.CONFLICT


def test_first_conflict_on_absence_is_not_final() -> None:
    _, refused = apply_all(EMPTY, put(1, b"a"), put(2, b"b", expected=NO_VALUE))
    assert not refused.final


def test_retried_conflict_persists_when_the_version_arrives() -> None:
    once = put(2, b"b", expected=2)
    _, refused = apply_all(EMPTY, put(1, b"a"), once)
    assert not refused.final, "another attempt may meet that version"
    register, refused = apply_all(EMPTY, put(1, b"a"), once._replace(retried=True))
    assert refused.verdict is Verdict.CONFLICT
    _, late = apply_all(register, put(3), once)
    assert late.verdict is Verdict.CONFLICT


def test_outcome_lookup_fences_the_operation() -> None:
    lookup = RegisterChange(operation(1), NEVER, None, retried=True)
    register, outcome = apply_all(EMPTY, lookup)
    assert outcome.verdict is Verdict.CONFLICT
    _, late = apply_all(register, put(1, b"a"))
    assert late.verdict is Verdict.CONFLICT
    register, outcome = apply_all(EMPTY, put(1, b"a"), put(2), lookup)
    assert outcome == ChangeOutcome(Verdict.APPLIED, 1, expires_ms=NOT_REPORTED)


def test_forgotten_operation_is_not_reapplied() -> None:
    register, _ = apply_all(EMPTY, *map(put, range(1, 15)))
    assert len(list_puts(register)) == 12
    before = register
    register, outcome = apply_all(register, put(2, b"late"))
    assert (register, outcome.verdict) == (before, Verdict.FORGOTTEN)


def test_minimum_history_is_kept_regardless_of_age() -> None:
    old, new = range(8), operation(9, at_ms=2_000_000)
    register, _ = apply_all(EMPTY, *map(put, old), RegisterChange(new, ANY_VERSION, b"x"))
    assert len(list_puts(register)) == 8
    assert list_puts(register)[-1] == (new, 9)


def build_slot_put(number: int) -> RegisterChange:
    """Return a put in the same slot as all others."""
    first = Slots().take(operation_id(0, 7, 0))
    return RegisterChange(restamp(first, 1_000_000 << 16 | number), ANY_VERSION, b"x", True)


def test_packed_ids_that_differ_only_in_their_time_apply_once_in_any_order() -> None:
    ids = [operation_id(1_000_000 << 16 | number, 7, 0) for number in (3, 1, 2)]
    register = EMPTY
    for version, id in 2 * [*enumerate(ids, 1)]:
        register, outcome = apply_all(register, RegisterChange(id, ANY_VERSION, b"x", True))
        assert outcome[:2] == (Verdict.APPLIED, version)
    assert register.changes == 3


def test_puts_of_one_slot_leave_one_receipt_and_push_out_no_other() -> None:
    register, _ = apply_all(EMPTY, put(1), *map(build_slot_put, range(2, 2000)))
    assert len(list_puts(register)) == 2
    assert apply_all(register, put(1))[1][:2] == (Verdict.APPLIED, 1)


@pytest.mark.parametrize("listed", range(4))
def test_no_put_is_applied_twice_after_an_upgrade(listed: int) -> None:
    """A register that was stored below protocol 18 has the puts of a slot in its list of ids."""
    outcomes = tuple((build_slot_put(number).operation, number) for number in range(1, listed + 1))
    register = EMPTY._replace(changes=listed, payload=b"x" if listed else None, outcomes=outcomes)
    for number in range(listed + 1, 4):
        register, _ = decide(register, build_slot_put(number), WINDOW)
    for number in 1, 2, 3:
        after, outcome = decide(register, build_slot_put(number), WINDOW)
        assert after == register
        assert outcome.verdict is Verdict.FORGOTTEN or outcome[:2] == (Verdict.APPLIED, number)


def test_puts_from_before_an_upgrade_are_forgotten_in_time() -> None:
    register = EMPTY
    for number in range(1, 13):
        register, _ = decide(register, put(number), WINDOW)
    assert (len(register.outcomes), register.receipts) == (12, b"")
    register, _ = apply_all(register, build_slot_put(1 << 40))
    assert len(register.outcomes) == 8


def test_future_stamp_does_not_block_other_writers() -> None:
    ahead = RegisterChange(operation(1, at_ms=9_000_000), ANY_VERSION, b"x")
    register, _ = apply_all(EMPTY, ahead, *map(put, range(2, 40)))
    assert register.changes == 39


def test_encoding_round_trips() -> None:
    register, _ = apply_all(EMPTY, put(1, b"a"), put(2, None))
    expiring, _ = apply_all(EMPTY, put(1, b"a")._replace(expires_ms=7))
    for each in (register, expiring):
        assert decode_register(encode_register(each)) == each
    assert decode_register(encode_register(expiring), (1, 2, "p")).expires_ms == 7
    assert decode_register(b"") == EMPTY


def test_expiry_creates_a_version() -> None:
    register, _ = apply_all(EMPTY, put(1, b"a")._replace(expires_ms=7))
    assert apply_expiry(register, lambda: 6) is register
    expired = apply_expiry(register, lambda: 7)
    assert (expired.changes, expired.version, expired.steps) == (2, NO_VALUE, (b"a",))
    assert apply_expiry(expired, lambda: 8) is expired
    applied = ChangeOutcome(Verdict.APPLIED, 1, expires_ms=7)
    assert apply_all(register, put(1, b"a"))[1] == applied
    _, retried = apply_all(expired, put(1, b"a"))
    assert retried == applied._replace(expires_ms=NOT_REPORTED), "it was there"
