"""What a change makes of a register, and what its caller is told."""

from dynamo.model.types import OperationId
from dynamo.records.record import RetryWindow, operation_id
from dynamo.strong.register import (
    ANY_VERSION,
    EMPTY,
    NEVER,
    NO_VALUE,
    Change,
    Decided,
    Register,
    Verdict,
    decide,
    decode_register,
    encode_register,
    lived_out,
)

WINDOW = RetryWindow(operations_max=12, retry_window_ms=10_000)


def operation(number: int, at_ms: int = 1_000_000) -> OperationId:
    return operation_id(at_ms << 16 | number, 7, number)


def done(register: Register, *changes: Change) -> tuple[Register, Decided]:
    for change in changes:
        register, told = decide(register, change, WINDOW)
    return register, told


def put(number: int, payload: bytes | None = b"x", expected: int = ANY_VERSION) -> Change:
    return Change(operation(number), expected, payload)


def test_each_change_makes_the_next_version() -> None:
    register, told = done(EMPTY, put(1, b"a"), put(2, b"b"))
    assert told == Decided(Verdict.APPLIED, 2)
    assert (register.version, register.payload) == (2, b"b")


def test_a_conflict_tells_what_is_there_and_changes_nothing() -> None:
    register, _ = done(EMPTY, put(1, b"a"), put(2, b"b"))
    assert done(register, put(3, b"c", expected=1)) == (
        register,
        Decided(Verdict.CONFLICT, 2, b"b", final=True),
    )


def test_what_was_deleted_has_no_version_and_its_old_one_never_returns() -> None:
    register, _ = done(EMPTY, put(1, b"a"), put(2, None))
    assert register.version == NO_VALUE
    _, stale = done(register, put(3, b"c", expected=1))
    assert stale.verdict is Verdict.CONFLICT
    _, created = done(register, put(3, b"c", expected=NO_VALUE))
    assert created == Decided(Verdict.APPLIED, 3)


def test_a_retry_is_told_what_became_of_the_first_attempt() -> None:
    register, _ = done(EMPTY, put(1, b"a", expected=NO_VALUE), put(2, b"b"))
    again = put(1, b"a", expected=NO_VALUE)._replace(retried=True)
    assert done(register, again) == (register, Decided(Verdict.APPLIED, 1))


def test_a_conflict_of_a_retry_stays_one_when_the_value_is_gone() -> None:
    retry = put(2, b"b", expected=NO_VALUE)._replace(retried=True)
    register, refused = done(EMPTY, put(1, b"a"), retry)
    assert refused.verdict is Verdict.CONFLICT
    _, late = done(register, put(3, None), put(2, b"b", expected=NO_VALUE))
    assert late.verdict is Verdict.CONFLICT


def test_a_single_attempt_that_expected_no_value_is_not_final() -> None:
    _, refused = done(EMPTY, put(1, b"a"), put(2, b"b", expected=NO_VALUE))
    assert not refused.final


def test_a_conflict_of_a_retry_stays_one_when_its_version_comes_later() -> None:
    once = put(2, b"b", expected=2)
    _, refused = done(EMPTY, put(1, b"a"), once)
    assert not refused.final, "another attempt may meet that version"
    register, refused = done(EMPTY, put(1, b"a"), once._replace(retried=True))
    assert refused.verdict is Verdict.CONFLICT
    _, late = done(register, put(3), once)
    assert late.verdict is Verdict.CONFLICT


def test_asking_what_became_of_an_operation_settles_it() -> None:
    question = Change(operation(1), NEVER, None, retried=True)
    register, told = done(EMPTY, question)
    assert told.verdict is Verdict.CONFLICT
    _, late = done(register, put(1, b"a"))
    assert late.verdict is Verdict.CONFLICT
    register, told = done(EMPTY, put(1, b"a"), put(2), question)
    assert told == Decided(Verdict.APPLIED, 1)


def test_what_was_forgotten_is_never_applied_again() -> None:
    register, _ = done(EMPTY, *map(put, range(1, 15)))
    assert len(register.fates) == 12
    before = register
    register, told = done(register, put(2, b"late"))
    assert (register, told.verdict) == (before, Verdict.FORGOTTEN)


def test_few_operations_are_remembered_for_ever() -> None:
    old, new = range(8), operation(9, at_ms=2_000_000)
    register, _ = done(EMPTY, *map(put, old), Change(new, ANY_VERSION, b"x"))
    assert len(register.fates) == 8
    assert register.fates[-1] == (new, 9)


def test_an_operation_from_a_clock_far_ahead_shuts_nobody_out() -> None:
    ahead = Change(operation(1, at_ms=9_000_000), ANY_VERSION, b"x")
    register, _ = done(EMPTY, ahead, *map(put, range(2, 40)))
    assert register.changes == 39


def test_registers_survive_their_encoding() -> None:
    register, _ = done(EMPTY, put(1, b"a"), put(2, None))
    ending, _ = done(EMPTY, put(1, b"a")._replace(expires_ms=7))
    for each in (register, ending):
        assert decode_register(encode_register(each)) == each
    assert decode_register(encode_register(ending), (1, 2, "p")).expires_ms == 7
    assert decode_register(b"") == EMPTY


def test_a_value_that_has_ended_goes_by_a_version_of_its_own() -> None:
    register, _ = done(EMPTY, put(1, b"a")._replace(expires_ms=7))
    assert lived_out(register, lambda: 6) is register
    ended = lived_out(register, lambda: 7)
    assert (ended.changes, ended.version, ended.steps) == (2, NO_VALUE, (b"a",))
    assert lived_out(ended, lambda: 8) is ended
    assert done(ended, put(1, b"a"))[1] == Decided(Verdict.APPLIED, 1), "it was there"
