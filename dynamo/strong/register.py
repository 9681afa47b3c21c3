"""An item of a strong table as a value, and what a change makes of it.

    register, change ──▶ decide ──▶ the register after it, and a verdict

Law:      the fate of an operation is decided once: however often `decide` meets it, on whatever
          came of the register since, the verdict is the first, as long as the register remembers.

Versions count the changes that were applied, so none returns. The version of an item without a
value is 0 to its readers, whatever was deleted before: a change that expects 0 expects no value.

Owners keep the last register only, and remember those before for a while. So that none of its
versions is lost between two of them, each names the last one that was known to be decided, its
*base*, and carries what the versions since then held (dynamo.strong.chain). Mostly that is nothing:
there is more after several changes in one round, and after a round that may have come to nothing.

A value that has ended goes by a change like any other, which whoever first finds it ended has the
owners accept before he says so (`lived_out`). So what one client is told has ended for all.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Final, NamedTuple

import msgpack

from dynamo.errors import CorruptData
from dynamo.messages.strong import BallotFields, is_ballot
from dynamo.model.types import OperationId
from dynamo.records.idempotency import is_keyed, write_identity
from dynamo.records.record import RETRIED_MAX, RETRIED_MS, RetryWindow, operation_stamp
from dynamo.records.restamping import restamp

ANY_VERSION: Final = -1
"""As the expected version: whatever is there."""
NO_VALUE: Final = 0
"""The same: nothing is there."""
NEVER: Final = -2
"""The same: nothing can fulfil it. So asks who wants to know what became of an operation, and from
then on it never happens if it has not happened yet."""

REMEMBERED_MIN = 8
"""So many operations are remembered however old they are."""

STEPS_MAX = 64
STEPS_BYTES_MAX = 256 << 10
"""What a register carries beside its own value. At it further changes wait until it is decided.
Raising it: more changes of one item go with one round; lowering it: smaller messages and less to
read after many changes at once."""


class Verdict(IntEnum):
    """What became of an operation; its number on the wire."""

    APPLIED = 1
    CONFLICT = 2
    """Another version was there than it expected."""
    FORGOTTEN = 3
    """It is older than what the register remembers: it is not applied now; whether it was applied
    before nobody knows."""
    READ = 4


class Change(NamedTuple):
    """Put `payload`, or delete with None, if the register has the expected version."""

    operation: OperationId
    expected: int
    payload: bytes | None
    retried: bool = False
    """Another attempt of it may meet the register, or have met it."""
    expires_ms: int = 0
    """When the value ends, by the wall clock of who coordinates; 0: never."""


NO_OPERATION = OperationId(b"")
"""Of a change that is a touch: the value stays, and lives on until `expires_ms` at least. However
often it is repeated, it makes no version."""


class Register(NamedTuple):
    """The value of an item, and the operations whose fate it remembers."""

    changes: int = 0
    """How many were applied: the newest version."""
    payload: bytes | None = None
    floor: int = 0
    """The stamp of the newest operation that was forgotten."""
    fates: tuple[tuple[OperationId, int], ...] = ()
    """Operations by their ids, which is by age, with the version that each made; 0: it never will
    make one."""
    base: BallotFields = (0, 0, "")
    """The ballot of the newest register before this one that is known to be decided."""
    steps: tuple[bytes | None, ...] | None = None
    """What the versions after that one held, but for the newest; None if there is none after it."""
    expires_ms: int = 0
    """When the value ends; 0: never."""

    @property
    def version(self) -> int:
        """As its readers are told."""
        return NO_VALUE if self.payload is None else self.changes

    @property
    def is_full(self) -> bool:
        """Whether it must be decided before there is another version."""
        if self.steps is None:
            return False
        carried = sum([len(step or b"") for step in (*self.steps, self.payload)])
        return len(self.steps) >= STEPS_MAX or carried > STEPS_BYTES_MAX


EMPTY = Register()


class Decided(NamedTuple):
    """What became of one operation."""

    verdict: Verdict
    version: int
    """That it made; in a conflict the one that is there. FORGOTTEN: the item's newest stamp."""
    payload: bytes | None = None
    """What is there in a conflict."""
    final: bool = True
    """Whether no other attempt of the operation can come to another verdict."""


def decide(register: Register, change: Change, window: RetryWindow) -> tuple[Register, Decided]:
    """The register after the change, and what to tell."""
    operation, expected, payload, retried, expires_ms = change
    if operation == NO_OPERATION:
        return _touched(register, change)
    changes, there, floor, fates, base, steps, _ = register
    identity = write_identity(operation)
    for known, version in fates:
        if known.endswith(identity):
            return register, _known(register, version)
    newest = max(floor, operation_stamp(fates[-1][0])) if fates else floor
    # An idempotency key has no age: an outcome lookup cannot rule out that it was dropped.
    if operation_stamp(operation) <= floor or (expected == NEVER and floor and is_keyed(operation)):
        return register, Decided(Verdict.FORGOTTEN, newest)
    behind_ms = (newest - operation_stamp(operation)) >> _LOGICAL_BITS
    if behind_ms > window.retry_window_ms and is_keyed(operation):
        # After clocks were set back, the key would be the oldest id and be forgotten first.
        operation = restamp(operation, newest + 1)
    if expected in (ANY_VERSION, register.version):
        version = changes + 1
        steps = () if steps is None else (*steps, there)
        after = Register(version, payload, floor, fates, base, steps, expires_ms)
        return _noted(after, operation, version, window), Decided(Verdict.APPLIED, version)
    # A version that is gone never comes back; that there is no value may be true again, and a
    # version may be yet to come.
    is_gone = 0 < expected <= changes
    told = Decided(Verdict.CONFLICT, register.version, there, retried or is_gone)
    if retried and not is_gone:
        register = _noted(register, operation, 0, window)
    return register, told


def lived_out(register: Register, wall_ms: Callable[[], int]) -> Register:
    """The register without a value that has ended by this clock: its next version."""
    if not register.expires_ms or wall_ms() < register.expires_ms:
        return register
    changes, there, floor, fates, base, steps, _ = register
    steps = () if steps is None else (*steps, there)
    return Register(changes + 1, None, floor, fates, base, steps)


def _touched(register: Register, change: Change) -> tuple[Register, Decided]:
    there, asked, version = register.expires_ms, change.expires_ms, register.version
    if version == NO_VALUE or change.expected not in (ANY_VERSION, version):
        return register, Decided(Verdict.CONFLICT, version, register.payload)
    later = max(there, asked) if there and asked else 0
    return register._replace(expires_ms=later), Decided(Verdict.APPLIED, version)


def _known(register: Register, version: int) -> Decided:
    if version:
        return Decided(Verdict.APPLIED, version)
    return Decided(Verdict.CONFLICT, register.version, register.payload)


def _noted(
    register: Register, operation: OperationId, version: int, window: RetryWindow
) -> Register:
    """Remember one more fate; the oldest are forgotten, and with them all that is older."""
    fates = [*register.fates, (operation, version)]
    if len(fates) > 1 and operation < fates[-2][0]:
        fates.sort()
    newest_ms = operation_stamp(fates[-1][0]) >> _LOGICAL_BITS
    plain = [known for known, _ in fates if not is_keyed(known)]
    dropped = _outdated(plain, newest_ms, window)
    if len(plain) < len(fates):
        keyed = [known for known, _ in fates if is_keyed(known)]
        dropped += _outdated(keyed, newest_ms, RetryWindow(RETRIED_MAX, RETRIED_MS))
    changes, payload, floor, _, base, steps, expires_ms = register
    floor = max([floor, *map(operation_stamp, dropped)])
    kept = tuple([fate for fate in fates if fate[0] not in dropped])
    return Register(changes, payload, floor, kept, base, steps, expires_ms)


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
    """For acceptors, to which it is bytes."""
    packed: bytes = msgpack.packb(register if register.expires_ms else register[:-1])
    return packed


def decode_register(data: bytes, decided: BallotFields | None = None) -> Register:
    """The inverse; nothing is the register that nobody ever changed. Raises CorruptData.

    `decided`: the ballot under which it was accepted, if it is known to be decided: then it is
    itself the base of what comes next."""
    if not data:
        return EMPTY
    try:
        changes, payload, floor, fates, *linked = msgpack.unpackb(data, use_list=False)
        expires_ms = linked.pop() if len(linked) == 3 else 0
        sound = type(changes) is type(floor) is type(expires_ms) is int
        sound = sound and type(payload) in (bytes, type(None))
        if sound and all(type(each) is bytes and type(made) is int for each, made in fates):
            if decided is not None:
                return Register(changes, payload, floor, fates, decided, None, expires_ms)
            if not linked:  # of before registers were linked
                return Register(changes, payload, floor, fates)
            base, steps = linked
            if is_ballot(base) and type(steps) in (tuple, type(None)):
                return Register(changes, payload, floor, fates, base, steps, expires_ms)
    except (ValueError, TypeError, msgpack.UnpackException):
        pass
    raise CorruptData("these bytes are no register")


_LOGICAL_BITS = 16
"""Of a stamp (dynamo.model.hlc)."""
