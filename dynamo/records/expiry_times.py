"""Expiry times, which a record stores by operation id.

    value absent  <  expires at 5  <  expires at 9  <  never expires (no entry)

Invariant: the later expiry wins, among the copies of one attempt and among the attempts of one
write. No merge order and no retry therefore undoes an extension.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final, TypeAlias

from dynamo.model.types import OperationId
from dynamo.records.idempotency import list_unkeyed, write_identity

Expiries: TypeAlias = Mapping[OperationId, int]
"""Live operation -> wall-clock ms, sorted by id. Never mutated."""

NO_EXPIRIES: Final[Expiries] = {}
NEVER: Final = 1 << 62
"""Later than any expiry."""

LiveExpiries: TypeAlias = tuple[AbstractSet[OperationId], Expiries]
"""A record's live operations and their expiries."""


def share_expiries(operations: list[OperationId], expiries: Expiries) -> Expiries:
    """Give each of a record's live `operations` the expiry of its write: that of the last attempt
    to expire. Only an idempotency key gives a write several ids."""
    if len(operations) < 2 or not expiries or list_unkeyed(operations) is operations:
        return expiries
    latest: dict[bytes, int] = {}
    for operation in operations:
        write = write_identity(operation)
        latest[write] = max(latest.get(write, 0), expiries.get(operation, NEVER))
    ends = [(operation, latest[write_identity(operation)]) for operation in expiries]
    return {operation: end for operation, end in ends if end != NEVER}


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
