"""When values end: a join for each operation, beside that of the record.

    not held  <  ends at 5  <  ends at 9  <  never (not named)

Of two records that both hold a value the one counts in which it lives longer. So an extension is
never undone by whoever has not heard of it, whatever the order in which records meet. All dots of
one operation end together, for they are one event (decision 005 says the same of stamps).
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final, TypeAlias

from dynamo.model.types import OperationId

Expiries: TypeAlias = Mapping[OperationId, int]
"""Live operation -> wall-clock milliseconds, in order. Never changed after its making."""

NO_EXPIRIES: Final[Expiries] = {}
NEVER: Final = 1 << 62
"""After every end."""

Ended: TypeAlias = tuple[AbstractSet[OperationId], Expiries]
"""The live operations of a record, and when those end that do."""


def joined_ends(one: Ended, other: Ended, live: AbstractSet[OperationId]) -> Expiries:
    """When those that are still `live` end, as of both."""
    latest = {
        operation: max(
            [ends.get(operation, NEVER) for held, ends in (one, other) if operation in held]
        )
        for operation in sorted(live)
    }
    return {operation: end for operation, end in latest.items() if end != NEVER}


def last_as_long(one: Ended, other: Ended) -> bool:
    """Whether what both hold lives as long by `one` as by the other."""
    (mine, my_ends), (theirs, their_ends) = one, other
    return all(
        my_ends.get(operation, NEVER) >= their_ends.get(operation, NEVER)
        for operation in mine & theirs
    )


def ends_of(expiries: Expiries, live: AbstractSet[OperationId]) -> Expiries:
    """Those of the operations that are still `live`."""
    return {operation: expiries[operation] for operation in sorted(expiries) if operation in live}


def are_ends(expiries: Expiries, live: AbstractSet[OperationId]) -> bool:
    """Whether decoded bytes are such a mapping."""
    return (
        type(expiries) is dict
        and expiries.keys() <= live
        and all(type(end) is int and 0 < end < NEVER for end in expiries.values())
    )
