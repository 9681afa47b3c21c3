"""What a register keeps for retries of pops, and the header of an expire."""

import pytest

from dynamo.messages.strong import Expire, Pop
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.record import RetryWindow, operation_id
from dynamo.strong import edits
from dynamo.strong.edits import decide_edit, forget_removed
from dynamo.strong.formats import unpack_register
from dynamo.strong.register import (
    ANY_VERSION,
    Register,
    RegisterChange,
    Verdict,
    decode_register,
    encode_register,
)

WINDOW, NOW_MS = RetryWindow(64, 10_000), 50_000
UNREAD = Pop(0)


def apply(register, edit, slot=1, now_ms=NOW_MS):
    change = RegisterChange(operation_id(now_ms << LOGICAL_BITS, 1, slot), ANY_VERSION, None)
    after, outcome = decide_edit(register, change._replace(expires_ms=99), edit, WINDOW)
    assert decode_register(encode_register(after)) == after
    return after, outcome


def list_kept(register):
    return [value for _, value in register.removed]


def test_a_value_that_the_caller_has_read_is_not_kept():
    after, outcome = apply(Register(1, b"secret"), Pop(1))
    assert outcome[:3] == apply(after, Pop(1))[1][:3] == (Verdict.APPLIED, 1, None)
    assert b"secret" not in encode_register(after)


@pytest.mark.parametrize("value", [b"", b"unread"])
def test_an_unread_value_is_kept_for_the_retry_window(value):
    after, outcome = apply(Register(1, value), UNREAD)
    kept = forget_removed(after, NOW_MS + 10_000, WINDOW)
    assert outcome[:3] == apply(kept, UNREAD)[1][:3] == (Verdict.APPLIED, 1, value)
    later = forget_removed(after, NOW_MS + 10_001, WINDOW)._replace(payload=b"later")
    unchanged, outcome = apply(later, UNREAD)
    assert (unchanged, outcome.verdict) == (later, Verdict.FORGOTTEN)
    assert not any(version for _, version in unpack_register(encode_register(after)).outcomes)


def test_removed_values_are_bounded(monkeypatch):
    monkeypatch.setattr(edits, "REMOVED_BYTES_MAX", 4)
    monkeypatch.setattr(edits, "RECEIPTS_MAX", 3)
    register = Register(1)
    for at, (slot, value, kept) in enumerate(
        [
            (1, b"aa", [b"aa"]),
            (1, b"bb", [b"bb"]),
            (2, b"cc", [b"bb", b"cc"]),
            (3, b"large", [b"bb", b"cc"]),
            (4, b"d", [b"cc", b"d"]),
            (5, b"", [b"cc", b"d", b""]),
            (6, b"", [b"d", b"", b""]),
        ]
    ):
        register, outcome = apply(register._replace(payload=value), UNREAD, slot, NOW_MS + at)
        assert (outcome.payload, list_kept(register)) == (value, kept)


@pytest.mark.parametrize(
    ("before", "after"),
    [(b"30 rest", b"99 rest"), (b"10 rest", None), (b"50 rest", None), (b"3", None)],
)
def test_an_expire_replaces_only_a_header_within_its_bounds(before, after):
    register, outcome = apply(Register(1, before, expires_ms=5), Expire(b"99", b"20", b"40"))
    assert outcome.verdict is (Verdict.APPLIED if after else Verdict.OUT_OF_BOUNDS)
    expected = (2, after, 99) if after else (1, before, 5)
    assert (register.version, register.payload, register.expires_ms) == expected
