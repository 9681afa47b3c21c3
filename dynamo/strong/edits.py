"""The pure function that applies a pop, an expire or a touch to a register.

Invariant: as for an increment, the receipt gives every attempt the same outcome. That of a pop
includes the removed value. The register keeps it for a while, unless the caller has read it. Once
it is gone, a retry is refused as too old, and never removes another value.

See design/strong-tables.md#receipts.
"""

from dynamo.messages.strong import Edit, Expire, Extend, Pop
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import OperationId
from dynamo.records.record import RetryWindow, operation_stamp
from dynamo.strong.increments import record_receipt, refuse_spent_id
from dynamo.strong.receipts import RECEIPTS_MAX, STAMP_BYTES, find_receipt
from dynamo.strong.register import (
    ANY_VERSION,
    ChangeOutcome,
    Register,
    RegisterChange,
    Verdict,
    extend_expiry,
    report_current,
)

REMOVED_BYTES_MAX = 1 << 20
"""The values that an item keeps for retries of pops. Raising it enlarges the rounds of a contended
item; lowering it leaves more retries with an unknown outcome."""


def decide_edit(
    register: Register, change: RegisterChange, edit: Edit, window: RetryWindow
) -> tuple[Register, ChangeOutcome]:
    """Return the register after the edit, and the outcome, with the version that the edit found."""
    operation, version = change.operation, register.version
    latest = find_receipt(register.receipts, operation)
    if latest is not None and latest.answers(operation):
        return register, _repeat(register, edit, operation, Verdict(latest.verdict), latest.number)
    if (refusal := refuse_spent_id(register, operation, latest)) is not None:
        return register, refusal
    verdict = _judge(register, edit)
    unread: bytes | None = None
    if verdict is not Verdict.APPLIED:
        if not change.retried:
            return register, _report(register, edit, ChangeOutcome(verdict, version, final=False))
    elif isinstance(edit, Extend):
        register = extend_expiry(register, change.expires_ms)
    elif isinstance(edit, Expire):
        register = _expire(register, edit.header, change.expires_ms)
    else:
        unread = None if version == edit.read_version else register.payload
        register = _add_version(_keep_removed(register, operation, unread), None, 0)
    receipts, floor = record_receipt(register, operation, verdict, version, window)
    after = register._replace(receipts=receipts, floor=floor)
    return after, _report(after, edit, ChangeOutcome(verdict, version, unread))


def forget_removed(register: Register, wall_ms: int, window: RetryWindow) -> Register:
    """Drop the removed values of the pops that are older than the retry window."""
    oldest = (wall_ms - window.retry_window_ms) << LOGICAL_BITS
    recent = [each for each in register.removed if operation_stamp(each[0]) >= oldest]
    return register._replace(removed=tuple(recent))


def _report(register: Register, edit: Edit, outcome: ChangeOutcome) -> ChangeOutcome:
    """Add the current item to a touch's outcome, unless the touch extended an earlier version."""
    is_replaced = outcome.verdict is Verdict.APPLIED and outcome.version != register.version
    if not isinstance(edit, Extend) or is_replaced:
        return outcome
    return report_current(register, outcome.verdict, register.version, outcome.final)


def _judge(register: Register, edit: Edit) -> Verdict:
    if (payload := register.payload) is None:
        return Verdict.MISSING
    if isinstance(edit, Pop):
        return Verdict.APPLIED
    if isinstance(edit, Extend):
        fits = edit.expected in (ANY_VERSION, register.version)
        return Verdict.APPLIED if fits else Verdict.OUT_OF_BOUNDS
    old = payload[: len(edit.header)]
    fits = len(old) == len(edit.header) and edit.lowest <= old <= edit.highest
    return Verdict.APPLIED if fits else Verdict.OUT_OF_BOUNDS


def _expire(register: Register, header: bytes, expires_ms: int) -> Register:
    """An extension is like a touch. Anything else is a version, so that caches learn of it."""
    if not header and 0 < register.expires_ms <= expires_ms:
        return register._replace(expires_ms=expires_ms)
    assert register.payload is not None, "a missing item is refused"
    return _add_version(register, header + register.payload[len(header) :], expires_ms)


def _add_version(register: Register, payload: bytes | None, expires_ms: int) -> Register:
    steps = () if register.steps is None else (*register.steps, register.payload)
    return register._replace(
        changes=register.changes + 1, payload=payload, steps=steps, expires_ms=expires_ms
    )


def _keep_removed(register: Register, operation: OperationId, value: bytes | None) -> Register:
    """Replace the removed value of the operation's slot, and drop the oldest beyond the limits."""
    slot = operation[STAMP_BYTES:]
    removed = [each for each in register.removed if not each[0].endswith(slot)]
    if value is not None and len(value) <= REMOVED_BYTES_MAX:
        removed.append((operation, value))
    size = sum([len(kept) for _, kept in removed])
    while size > REMOVED_BYTES_MAX or len(removed) > RECEIPTS_MAX:
        size -= len(removed.pop(0)[1])
    return register._replace(removed=tuple(removed))


def _repeat(
    register: Register, edit: Edit, operation: OperationId, verdict: Verdict, version: int
) -> ChangeOutcome:
    """Return the outcome that a receipt stands for."""
    if verdict is not Verdict.APPLIED or not isinstance(edit, Pop) or version == edit.read_version:
        return _report(register, edit, ChangeOutcome(verdict, version))
    for known, value in register.removed:
        if known.endswith(operation[STAMP_BYTES:]):
            return ChangeOutcome(verdict, version, value)
    return ChangeOutcome(Verdict.FORGOTTEN, register.newest_stamp)
