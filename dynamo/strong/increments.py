"""The pure function that applies an increment to a register (design/strong-tables.md#increments).

Invariant: as in `register`, an operation has one outcome, which includes its number. The cause of a
refusal can pass, so a refusal is recorded too if another attempt may exist.
"""

from typing import Final

from dynamo.errors import Code, Failure
from dynamo.messages.strong import AS_FIELD, Increment
from dynamo.model.types import OperationId
from dynamo.records.record import RetryWindow, operation_stamp
from dynamo.strong.integers import is_int64, read_integer, write_integer
from dynamo.strong.receipts import Receipt, add_receipt, find_receipt, prune_receipts
from dynamo.strong.register import (
    ChangeOutcome,
    Register,
    RegisterChange,
    Verdict,
    find_version,
    restamp_key,
)
from dynamo.util.tuples import new_tuple

TTL_WITHOUT_CREATION: Final = (
    "a TTL applies only to a new item; omit it, or allow creating the item"
)
ID_IS_SPENT: Final = Failure(
    Code.INVALID_REQUEST,
    "the operation id belongs to a put, or was reported as not applied; use a new id",
)
"""What the verdict CONFLICT means for an increment."""


def validate_increment(increment: Increment) -> Failure | None:
    """Return why the numbers of an increment are invalid, or None."""
    amount, minimum, maximum = increment.amount, increment.minimum, increment.maximum
    if is_int64(amount) and is_int64(minimum) and is_int64(maximum) and minimum <= maximum:
        return None
    problem = f"the minimum, {minimum}, must not be above the maximum, {maximum}"
    return Failure(Code.INVALID_REQUEST, f"{problem}; they and the amount must fit 64 bits")


def compute_sum(exists: bool, current: int | None, increment: Increment) -> tuple[Verdict, int]:
    """Return the verdict, and the item's number afterwards. `current` is None for a non-integer."""
    if not exists:
        if not increment.creates:
            return Verdict.MISSING, 0
        current = 0
    if current is None:
        return Verdict.NOT_AN_INTEGER, 0
    number = current + increment.amount
    if increment.minimum <= number <= increment.maximum:
        return Verdict.APPLIED, number
    return Verdict.OUT_OF_BOUNDS, current


def decide_increment(
    register: Register, change: RegisterChange, increment: Increment, window: RetryWindow
) -> tuple[Register, ChangeOutcome]:
    """Return the register after the increment, and the outcome, whose `version` is the number."""
    changes, payload, floor, outcomes, base, steps, expires_ms, receipts, removed = register
    operation = change.operation
    latest = find_receipt(receipts, operation)
    if latest is not None and latest.answers(operation):
        return register, _report(register, increment, Verdict(latest.verdict), latest.number, True)
    if (refusal := refuse_spent_id(register, operation, latest)) is not None:
        return register, refusal
    current = None if payload is None else read_integer(payload, increment)
    verdict, number = compute_sum(payload is not None, current, increment)
    if verdict is Verdict.APPLIED:
        changes, steps = changes + 1, () if steps is None else (*steps, payload)
        expires_ms = change.expires_ms if payload is None else expires_ms
        payload = write_integer(payload or b"", number, increment)
    elif not change.retried:
        return register, _report(register, increment, verdict, number, False)
    receipts, floor = record_receipt(register, operation, verdict, number, window)
    fields = changes, payload, floor, outcomes, base, steps, expires_ms, receipts, removed
    after = new_tuple(Register, fields)
    return after, _report(after, increment, verdict, number, True)


def refuse_spent_id(
    register: Register, operation: OperationId, latest: Receipt | None
) -> ChangeOutcome | None:
    """Return why an id without a receipt must not be applied, or None. `latest` is its slot's."""
    if find_version(register, operation) is not None:
        return ChangeOutcome(Verdict.CONFLICT, 0)
    is_superseded = latest is not None and operation < latest.operation
    if is_superseded or operation_stamp(operation) <= register.floor:
        return ChangeOutcome(Verdict.FORGOTTEN, register.newest_stamp)
    return None


def record_receipt(
    register: Register, operation: OperationId, verdict: Verdict, number: int, window: RetryWindow
) -> tuple[bytes, int]:
    """Return the register's receipts with a new one, and its floor over those that were dropped."""
    receipt = new_tuple(Receipt, (restamp_key(register, operation, window), verdict, number))
    receipts = add_receipt(register.receipts, receipt)
    receipts, dropped = prune_receipts(receipts, operation_stamp(operation), window.retry_window_ms)
    return receipts, max(register.floor, dropped)


def _report(
    register: Register, increment: Increment, verdict: Verdict, number: int, final: bool
) -> ChangeOutcome:
    has_value = increment.encoding == AS_FIELD and verdict is Verdict.APPLIED
    payload = register.payload if has_value else None
    expires_ms = 0 if register.payload is None else register.expires_ms
    return new_tuple(ChangeOutcome, (verdict, number, payload, final, expires_ms))
