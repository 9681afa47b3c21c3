"""Merging of expiry times, per operation.

    value absent  <  expires at 5  <  expires at 9  <  never expires (no entry)

Invariant: the later expiry wins, so no merge order undoes an extension. All dots of one operation
share one expiry.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final, TypeAlias

from dynamo.model.types import OperationId

Expiries: TypeAlias = Mapping[OperationId, int]
"""Live operation -> wall-clock ms, sorted by id. Never mutated."""

NO_EXPIRIES: Final[Expiries] = {}
NEVER: Final = 1 << 62
"""Later than any expiry."""

LiveExpiries: TypeAlias = tuple[AbstractSet[OperationId], Expiries]
"""A record's live operations and their expiries."""


def merge_expiries(
    one: LiveExpiries, other: LiveExpiries, live: AbstractSet[OperationId]
) -> Expiries:
    """Return the later of both sides' expiries for each `live` operation."""
    latest = {
        operation: max(
            [ends.get(operation, NEVER) for held, ends in (one, other) if operation in held]
        )
        for operation in sorted(live)
    }
    return {operation: end for operation, end in latest.items() if end != NEVER}


def expires_no_earlier(one: LiveExpiries, other: LiveExpiries) -> bool:
    """Return whether no shared value expires earlier in `one` than in `other`."""
    (mine, my_ends), (theirs, their_ends) = one, other
    return all(
        my_ends.get(operation, NEVER) >= their_ends.get(operation, NEVER)
        for operation in mine & theirs
    )


def filter_expiries(expiries: Expiries, live: AbstractSet[OperationId]) -> Expiries:
    """Return the expiries of the `live` operations only."""
    return {operation: expiries[operation] for operation in sorted(expiries) if operation in live}
