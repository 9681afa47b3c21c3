"""The change that returns a register from a quarantined store to its item.

Invariant: it replaces only a register that no write has changed since the old one was lost. It runs
in an ordinary round, so it also follows every round that has found the item absent meanwhile.
Repeating it changes nothing while the register remembers the old one's last change. After that,
only `replaces_tombstone` can undo a delete.

See design/storage.md#recovery-of-unreplicated-items.
"""

from dynamo.messages.events import Reinstate
from dynamo.records.record import NO_SESSION, operation_id
from dynamo.strong.receipts import Receipt, add_receipt, find_receipt, list_receipts
from dynamo.strong.register import ChangeOutcome, Register, Verdict, decode_register, list_puts


def is_unwritten(register: Register) -> bool:
    """Return whether the item is absent, and its register remembers no applied change."""
    if register.payload is not None or _list_increments(register):
        return False
    return not list_puts(register)


def keep_written(before: Register, after: Register) -> Register:
    """Return `after`, still written if a refusal has replaced the last receipt that showed it."""
    is_refusal = after is not before and after.changes == before.changes
    if not is_refusal or not is_unwritten(after) or is_unwritten(before):
        return after
    outcome = operation_id(before.newest_stamp, NO_SESSION, 0), before.changes
    return after._replace(outcomes=tuple(sorted([*after.outcomes, outcome])))


def descends_from(register: Register, old: Register) -> bool:
    """Return whether a register remembers the last change of `old`, and so has not lost it."""
    if increments := _list_increments(old):
        last = max(increments)
        # A later receipt of the slot proves nothing: its caller may have outlived the register.
        if find_receipt(register.receipts, last.operation) == last:
            return True
    applied = list_puts(old)
    return bool(applied) and applied[-1] in list_puts(register)


def reinstate(register: Register, change: Reinstate) -> tuple[Register, ChangeOutcome]:
    """Return the register after the change, and the outcome. Raises CorruptData.

    CONFLICT means that a later write stands; if it is not final, another round must follow.
    FORGOTTEN means that the item may have been deleted since, and its tombstone collected.
    """
    old = decode_register(change.register)
    if descends_from(register, old):  # it has returned before, so a tombstone is a real delete
        return register, ChangeOutcome(Verdict.APPLIED, register.version, register.payload)
    is_replaceable = is_unwritten(register) or (
        change.replaces_tombstone and register.payload is None and old.payload is not None
    )
    # Undecided steps are numbered back from the newest version, which must then not skip any.
    if not is_replaceable or register.steps is not None:
        conflict = Verdict.CONFLICT, register.version, register.payload, not is_replaceable
        return register, ChangeOutcome(*conflict)
    if change.newest_stamp is not None and register.floor > change.newest_stamp:
        return register, ChangeOutcome(Verdict.FORGOTTEN, register.floor)
    has_value = old.payload is not None
    # The next write of its slot replaces the last put's receipt, and `descends_from` needs it.
    outcomes = dict([*old.outcomes, *list_puts(old)[-1:], *register.outcomes])
    after = Register(
        changes=max(old.changes, register.changes + has_value),
        payload=old.payload,
        floor=max(old.floor, register.floor),
        outcomes=tuple(sorted(outcomes.items())),
        base=register.base,
        steps=() if has_value else None,
        expires_ms=old.expires_ms if has_value else register.expires_ms,
        receipts=_merge_receipts(old.receipts, register.receipts),
    )
    return after, ChangeOutcome(Verdict.APPLIED, after.version, after.payload)


def _list_increments(register: Register) -> list[Receipt]:
    return [each for each in list_receipts(register.receipts) if each.verdict == Verdict.APPLIED]


def _merge_receipts(receipts: bytes, others: bytes) -> bytes:
    for receipt in list_receipts(others):
        known = find_receipt(receipts, receipt.operation)
        if known is None or known.operation <= receipt.operation:
            receipts = add_receipt(receipts, receipt)
    return receipts
