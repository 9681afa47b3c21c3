"""How many operation ids a busy register keeps, so that its callers' retries are recognized.

    the round has            ids kept, in multiples of `operations_max`
    -----------------------  ---------------------------------------------------------------
    few changes              1
    many changes             up to CONTENDED_FACTOR, because more callers than that may wait
    a retry, or follows one  RETRIED_FACTOR, because a stalled proposer's other callers retry too

A round that has lost to a rival counts as a retry, because the rival will soon repeat its own. A
retry leaves a *note* for later rounds and other proposers. It is the fence of an id that no write
has, and is forgotten like any other id.

Invariant: the number affects only availability. Whichever ids `decide` drops, the floor covers
them, so proposers need not agree on it, and earlier releases may ignore the note.

See design/retries.md#busy-items.
"""

from collections.abc import Sequence
from operator import methodcaller
from typing import Final

from dynamo.model.types import OperationId
from dynamo.records.idempotency import list_unkeyed
from dynamo.records.record import CONTENDED_FACTOR, RETRIED_FACTOR, RetryWindow
from dynamo.strong.receipts import STAMP_BYTES
from dynamo.strong.register import Register
from dynamo.strong.requests import StrongRequest

ROUNDS_KEPT: Final = 8
"""A contended register keeps the ids of this many rounds."""

_NOTE: Final = b"\xff" * 12
"""Follows the newest stamp in a note's id."""
_is_note: Final = methodcaller("endswith", _NOTE)


def widen_window(
    register: Register,
    requests: Sequence[StrongRequest],
    window: RetryWindow,
    has_rival: bool = False,
) -> tuple[Register, RetryWindow]:
    """Return the register, with a new note if one is due, and the window for these requests."""
    usual, ids = window.operations_max, list_unkeyed([*dict(register.outcomes)])
    changes = [request.change for request in requests if request.change is not None]
    if not ids or len(ids) + len(changes) <= usual:
        return register, window
    if has_rival or any(each.change and (each.tried or each.change.retried) for each in requests):
        if (note := OperationId(ids[-1][:STAMP_BYTES] + _NOTE)) != ids[-1]:
            register = register._replace(outcomes=tuple(sorted([*register.outcomes, (note, 0)])))
    elif not any(map(_is_note, ids)):
        # It shrinks gradually, because small rounds alternate with large ones.
        wanted = max(ROUNDS_KEPT * len(changes), len(ids) - len(changes))
        size = min(max(wanted, usual), CONTENDED_FACTOR * usual)
        return register, RetryWindow(size, window.retry_window_ms)
    return register, RetryWindow(RETRIED_FACTOR * usual, window.retry_window_ms)
