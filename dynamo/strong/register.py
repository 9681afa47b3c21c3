"""The value of a strong item, and the pure function that applies a change to it.

Invariant: an operation has one outcome. `decide` repeats the first verdict for as long as the
register remembers the operation.

Versions count applied changes and are never reused. Readers see version 0 for an absent item, even
after a delete, so expecting version 0 means expecting no value. An absent register starts from its
table's floor (`gc.floors`), so an item's next version after a delete may skip numbers. After a
rewind, every lower version counts as the rewind's floor (`dynamo.model.rewinds`).

For change streams, each register names its *base*, the last register known to be decided, and
carries the payloads in between (see `chain`). There are some only after a batched round or a round
with an unknown result.

Expiry is a change too. It is decided before it is reported, so all clients agree on it. Only
while the clock of a one-machine cluster is in doubt is an expired value hidden instead.
"""

from collections.abc import Callable
from enum import IntEnum
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec.structs import astuple

from dynamo.errors import CorruptData
from dynamo.messages.strong import BallotFields
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.model.types import OperationId
from dynamo.records.idempotency import (
    extract_key_hash,
    is_keyed,
    is_same_write,
    list_same_key,
    list_unkeyed,
    write_identity,
)
from dynamo.records.record import RETRIED_MAX, RETRIED_MS, RetryWindow, operation_stamp
from dynamo.records.restamping import restamp
from dynamo.strong.formats import UNPACK_ERRORS, pack, unpack_register, unpack_removed
from dynamo.strong.receipts import (
    RECEIPT_BYTES,
    Receipt,
    add_receipt,
    find_newest_stamp,
    find_receipt,
    has_keyed,
    list_receipts,
    prune_receipts,
)
from dynamo.strong.slots import is_in_slot
from dynamo.util.tuples import new_tuple

ANY_VERSION: Final = -1
"""Expected version that always matches."""
NO_VALUE: Final = 0
"""Expected version that matches an absent item."""
NEVER: Final = -2
"""Expected version that never matches. An outcome lookup uses it to fence an unapplied operation.
"""

REMEMBERED_MIN: Final = 8
"""Operations remembered regardless of age."""

STEPS_MAX = 64
STEPS_BYTES_MAX = 256 << 10
"""Limits on intermediate payloads; further changes wait for the next round. Raising them batches
more changes per round; lowering them shrinks messages."""


class Verdict(IntEnum):
    """The result of an operation. The numbers are wire values."""

    APPLIED = 1
    CONFLICT = 2
    """The expected version did not match."""
    FORGOTTEN = 3
    """Older than the register's floor. Not applied now; an earlier attempt may have been."""
    READ = 4
    OUT_OF_BOUNDS = 5
    NOT_AN_INTEGER = 6
    MISSING = 7
    """The last three refuse an increment or an edit."""
    KEY_IS_USED = 8
    """Another request had this idempotency key. The caller gets a failure instead."""


PUT_VERDICT: Final = int(Verdict.CONFLICT)
"""Marks the receipt of a put, whose number is the version that it made, or 0. To an increment with
the same id, it says that the id is spent."""


class RegisterChange(NamedTuple):
    """Put `payload`, or delete with None, if the register has the expected version."""

    operation: OperationId
    expected: int
    payload: bytes | None
    retried: bool = False
    """Whether another attempt of this operation may exist."""
    expires_ms: int = 0
    """Expiry time by the coordinator's wall clock; 0 for none."""
    keeps_expiry: bool = False
    """Whether `expires_ms` applies only if the item is absent."""


NO_OPERATION = OperationId(b"")
"""Marks a touch that leaves no receipt."""


Outcomes = tuple[tuple[OperationId, int], ...]


class Register(NamedTuple):
    """An item's value and the outcomes of its recent operations."""

    changes: int = 0
    """The number of applied changes, which is the newest version."""
    payload: bytes | None = None
    floor: int = 0
    """The stamp of the newest operation that was forgotten."""
    outcomes: Outcomes = ()
    """(operation id, resulting version) of fences and of puts without a receipt, oldest first.
    Version 0 marks a fenced operation."""
    base: BallotFields = (0, 0, "")
    """The ballot of the newest register before this one that is known to be decided."""
    steps: tuple[bytes | None, ...] | None = None
    """Payloads between the base and the newest version; None if unchanged since the base."""
    expires_ms: int = 0
    """Expiry time; 0 for none. In a deleted item, when it was marked for collection."""
    receipts: bytes = b""
    """The outcomes of increments, edits and the puts that have a slot (see `receipts`)."""
    removed: tuple[tuple[OperationId, bytes], ...] = ()
    """The values that retries of recent pops must return (see `edits`). It implies receipts."""

    @property
    def newest_stamp(self) -> int:
        """The highest stamp of any operation that reached this register."""
        newest = max(self.floor, operation_stamp(self.outcomes[-1][0]) if self.outcomes else 0)
        return max(newest, find_newest_stamp(self.receipts)) if self.receipts else newest

    @property
    def has_keys(self) -> bool:
        """Whether it remembers an idempotency key."""
        return has_keyed(self.receipts) or any(is_keyed(known) for known, _ in self.outcomes)

    @property
    def version(self) -> int:
        """The version that readers see."""
        return NO_VALUE if self.payload is None else self.changes

    @property
    def is_full(self) -> bool:
        """Whether this register must be decided before it takes another change."""
        if self.steps is None:
            return False
        carried = sum([len(step or b"") for step in (*self.steps, self.payload)])
        return len(self.steps) >= STEPS_MAX or carried > STEPS_BYTES_MAX


EMPTY = Register()


class ChangeOutcome(NamedTuple):
    verdict: Verdict
    version: int
    """The version created or, in a conflict, the current one. FORGOTTEN: the newest stamp."""
    payload: bytes | None = None
    """The current value, in a conflict, a read or a touch."""
    final: bool = True
    """Whether no other attempt of the operation can come to another verdict."""
    expires_ms: int = 0
    """When `payload`, or the value that a put wrote, expires; 0 for never."""


def report_current(
    register: Register, verdict: Verdict, version: int, final: bool = True
) -> ChangeOutcome:
    """Return the outcome of a read, a touch or a conflict, which carries the current value."""
    payload = register.payload
    expires_ms = 0 if payload is None else register.expires_ms
    return new_tuple(ChangeOutcome, (verdict, version, payload, final, expires_ms))


def decide(
    register: Register, change: RegisterChange, window: RetryWindow
) -> tuple[Register, ChangeOutcome]:
    """Return the register after the change, and the outcome."""
    operation, expected, payload, retried, expires_ms, keeps_expiry = change
    if operation == NO_OPERATION:
        return _apply_touch(register, change)
    changes, current, _, _, base, steps, _, _, removed = register
    if (recorded := find_version(register, operation)) is not None:
        return register, _recorded_outcome(register, recorded)
    if (found := _look_up(register, operation, expected)) is not None:
        return register, found
    if operation_stamp(operation) <= register.floor:
        return register, ChangeOutcome(Verdict.FORGOTTEN, register.newest_stamp)
    uses_slots = expected != NEVER and is_in_slot(operation)
    if expected != ANY_VERSION and expected != register.version:
        # A past version can never match again. An absent item or a future version can.
        is_past = 0 < expected <= changes
        conflict = report_current(register, Verdict.CONFLICT, register.version, retried or is_past)
        if retried and not is_past:
            floor, outcomes, receipts = _remember(register, operation, 0, window, uses_slots)
            register = register._replace(floor=floor, outcomes=outcomes, receipts=receipts)
        return register, conflict
    version = changes + 1
    if keeps_expiry and current is not None:
        expires_ms = register.expires_ms
    steps = () if steps is None else (*steps, current)
    floor, outcomes, receipts = _remember(register, operation, version, window, uses_slots)
    fields = version, payload, floor, outcomes, base, steps, expires_ms, receipts, removed
    applied = new_tuple(ChangeOutcome, (Verdict.APPLIED, version, None, True, expires_ms))
    return new_tuple(Register, fields), applied


def _remember(
    register: Register, operation: OperationId, version: int, window: RetryWindow, uses_slots: bool
) -> tuple[int, Outcomes, bytes]:
    """Return the floor, the outcomes and the receipts with a put's outcome among them."""
    outcomes = register.outcomes
    receipts = register.receipts
    stamp = operation_stamp(operation)
    if uses_slots:
        receipts = add_receipt(receipts, new_tuple(Receipt, (operation, PUT_VERDICT, version)))
    else:
        outcomes = tuple(sorted((*outcomes, (restamp_key(register, operation, window), version))))
    floor = register.floor
    if len(outcomes) > REMEMBERED_MIN:
        outcomes, floor = _prune_outcomes(outcomes, floor, stamp, window)
    if receipts:
        receipts, dropped = prune_receipts(receipts, stamp, window.retry_window_ms)
        floor = max(floor, dropped)
    return floor, outcomes, receipts


def restamp_key(register: Register, operation: OperationId, window: RetryWindow) -> OperationId:
    """Return the id to record. After clocks were set back, a key would be forgotten first."""
    if not is_keyed(operation):
        return operation
    newest = register.newest_stamp
    is_behind = (newest - operation_stamp(operation)) >> _LOGICAL_BITS > window.retry_window_ms
    return restamp(operation, newest + 1) if is_behind else operation


def _look_up(register: Register, operation: OperationId, expected: int) -> ChangeOutcome | None:
    """Answer an outcome lookup, or a put in a slot, from the receipts; None if it is new."""
    is_lookup = expected == NEVER
    if not (is_lookup or is_in_slot(operation)):
        return None
    receipt = find_receipt(register.receipts, operation)
    if receipt is not None and receipt.answers(operation):
        if receipt.verdict == PUT_VERDICT:
            return _recorded_outcome(register, receipt.number)
        # An increment has no version. A lookup needs none, and to a put the id is spent.
        is_applied = is_lookup and receipt.verdict == Verdict.APPLIED
        return _recorded_outcome(register, register.changes if is_applied else 0)
    is_overwritten = receipt is not None and operation < receipt.operation
    # An idempotency key has no age: an outcome lookup cannot rule out that it was dropped.
    if is_overwritten or (register.floor and is_keyed(operation)):
        return ChangeOutcome(Verdict.FORGOTTEN, register.newest_stamp)
    return None


def list_puts(register: Register) -> list[tuple[OperationId, int]]:
    """Return the id and the version of each applied put that the register remembers."""
    receipts = [each for each in list_receipts(register.receipts) if each.verdict == PUT_VERDICT]
    outcomes = [*register.outcomes, *[(each.operation, each.number) for each in receipts]]
    return sorted([outcome for outcome in outcomes if outcome[1]])


def resolve_key(register: Register, change: RegisterChange) -> OperationId | None:
    """Return the id under which to decide a keyed change; None if another request used its key.

    An outcome lookup and its fence name only the key, so they match every request.
    """
    operation = change.operation
    known = [*map(_get_operation, register.outcomes)]
    if extract_key_hash(operation) in register.receipts:  # one search spares unpacking them
        known += [receipt.operation for receipt in list_receipts(register.receipts)]
    same_key = list_same_key(known, operation)
    if not same_key or is_same_write(same_key[0], operation):
        return operation
    is_fenced = find_version(register, same_key[0]) == 0
    return same_key[0] if is_fenced or change.expected == NEVER else None


def find_version(register: Register, operation: OperationId) -> int | None:
    """Return the version that a put made, 0 if the id is fenced, or None if it has no outcome."""
    outcomes, identity = register.outcomes, write_identity(operation)
    # One search instead of a test for each.
    if outcomes and identity in b"".join(map(_get_operation, outcomes)):
        for known, version in outcomes:
            if known.endswith(identity):
                return version
    return None


def apply_expiry(register: Register, wall_ms: Callable[[], int]) -> Register:
    """Delete an expired value as a new version; otherwise return `register` itself."""
    if not register.expires_ms or register.payload is None or wall_ms() < register.expires_ms:
        return register
    changes, current, floor, outcomes, base, steps, _, receipts, removed = register
    steps = () if steps is None else (*steps, current)
    return Register(changes + 1, None, floor, outcomes, base, steps, 0, receipts, removed)


def raise_version(register: Register, floor: int) -> Register:
    """Return the register as requests see it after a rewind with this floor."""
    return register._replace(changes=floor) if register.changes < floor else register


def hide_value(register: Register) -> Register:
    """Return what readers see of an expired value that must not be deleted yet.

    See design/records.md#cluster-time.
    """
    return register._replace(payload=None)


def mark_deleted(register: Register, wall_ms: int) -> Register:
    """Start a deleted item's wait for collection, unless it has begun."""
    is_unmarked = register.payload is None and not register.expires_ms
    return register._replace(expires_ms=wall_ms) if is_unmarked else register


def merge_absent(one: bytes, other: bytes) -> bytes:
    """Combine the floors that two acceptors report for an absent register. Raises CorruptData."""
    if not one or one == other:
        return other
    first, second = decode_register(one), decode_register(other)
    changes, floor = max(first.changes, second.changes), max(first.floor, second.floor)
    return encode_register(Register(changes, None, floor))


def may_be_collected(value: bytes, absent: bytes) -> bool:
    """Return whether a live value is old enough to have been deleted and collected.

    `absent` is the floor that an owner without the register reports.
    """
    try:
        register, floor = decode_register(value), decode_register(absent)
    except CorruptData:
        return False
    is_covered = register.changes < floor.changes and register.newest_stamp <= floor.floor
    return is_covered and register.payload is not None


def extend_expiry(register: Register, expires_ms: int) -> Register:
    """Let the value live at least until `expires_ms` (0: for ever). That creates no version."""
    current_ms = register.expires_ms
    return register._replace(
        expires_ms=max(current_ms, expires_ms) if current_ms and expires_ms else 0
    )


def _apply_touch(register: Register, change: RegisterChange) -> tuple[Register, ChangeOutcome]:
    version = register.version
    if version == NO_VALUE or change.expected not in (ANY_VERSION, version):
        return register, report_current(register, Verdict.CONFLICT, version)
    touched = extend_expiry(register, change.expires_ms)
    return touched, report_current(touched, Verdict.APPLIED, version)


def _recorded_outcome(register: Register, version: int) -> ChangeOutcome:
    if version:
        expires_ms = register.expires_ms if version == register.version else NOT_REPORTED
        return ChangeOutcome(Verdict.APPLIED, version, expires_ms=expires_ms)
    return report_current(register, Verdict.CONFLICT, register.version)


def _prune_outcomes(
    before: Outcomes, floor: int, stamp: int, window: RetryWindow
) -> tuple[Outcomes, int]:
    """Evict the outcomes that are outside the window at `stamp`, and raise the floor over them."""
    outcomes = [*before]
    newest_ms = max(stamp, operation_stamp(outcomes[-1][0])) >> _LOGICAL_BITS
    plain = list_unkeyed([*map(_get_operation, outcomes)])
    dropped = _outdated(plain, newest_ms, window)
    if len(plain) < len(outcomes):
        keyed = [known for known, _ in outcomes if is_keyed(known)]
        dropped += _outdated(keyed, newest_ms, RetryWindow(RETRIED_MAX, RETRIED_MS))
    if dropped:
        floor = max([floor, *map(operation_stamp, dropped)])
        if len(plain) == len(outcomes):
            del outcomes[: len(dropped)]
        else:
            outcomes = [outcome for outcome in outcomes if outcome[0] not in dropped]
    return tuple(outcomes), floor


def _outdated(
    operations: list[OperationId], newest_ms: int, window: RetryWindow
) -> list[OperationId]:
    """Return the ids that fall outside the window; `operations` are sorted by age."""
    first = 0
    while len(operations) - first > REMEMBERED_MIN:
        age_ms = newest_ms - (operation_stamp(operations[first]) >> _LOGICAL_BITS)
        if age_ms <= window.retry_window_ms and len(operations) - first <= window.operations_max:
            break
        first += 1
    return operations[:first]


def encode_register(register: Register) -> bytes:
    """Encode a register. `expires_ms` is omitted if it is 0.

    The receipts are stored as a first outcome with a long id, and the removed values as a second.
    Released clients decode registers for backups, and would reject another field.
    """
    changes, payload, floor, outcomes, base, steps, expires_ms, receipts, removed = register
    if receipts:
        if removed:
            outcomes = ((OperationId(_REMOVED_PREFIX + pack(removed)), 0), *outcomes)
        outcomes = ((OperationId(receipts), 0), *outcomes)
    fields: tuple[object, ...] = changes, payload, floor, outcomes, base, steps, expires_ms
    return pack(fields if register.expires_ms else fields[:-1])


def decode_register(data: bytes, decided: BallotFields | None = None) -> Register:
    """Decode a register; empty bytes give EMPTY. Raises CorruptData.

    If it is known to be `decided` under a ballot, that ballot becomes the new base.
    """
    if not data:
        return EMPTY
    try:
        changes, payload, floor, outcomes, base, steps, expires_ms = astuple(unpack_register(data))
    except UNPACK_ERRORS:
        raise CorruptData("malformed register") from None
    if decided is not None:
        base, steps = decided, None
    receipts = b""
    removed: tuple[tuple[OperationId, bytes], ...] = ()
    if outcomes and len(outcomes[0][0]) % RECEIPT_BYTES == 0:
        outcomes, receipts = outcomes[1:], outcomes[0][0]
        if outcomes and len(outcomes[0][0]) > len(_REMOVED_PREFIX):
            outcomes, removed = outcomes[1:], _decode_removed(outcomes[0][0])
    fields = changes, payload, floor, outcomes, base, steps, expires_ms, receipts, removed
    return new_tuple(Register, fields)


def _decode_removed(data: bytes) -> tuple[tuple[OperationId, bytes], ...]:
    try:
        return unpack_removed(data[len(_REMOVED_PREFIX) :])
    except UNPACK_ERRORS:
        raise CorruptData("malformed register") from None


_REMOVED_PREFIX: Final = bytes(20)
"""The lowest operation id, so that to an earlier release the entry is the oldest outcome."""
_get_operation: Final = itemgetter(0)
_LOGICAL_BITS: Final = 16
"""Width of the logical counter in an HLC stamp."""
