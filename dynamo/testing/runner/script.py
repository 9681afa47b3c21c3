"""A recording of the faults and operations of a run.

Each fault and operation draws from its own RNG stream, keyed by its number. Removing one leaves the
others unchanged, which makes shrinking possible.
"""

from typing import NamedTuple


class PlannedFault(NamedTuple):
    number: int
    kind: str
    at_ms: float


class PlannedOperation(NamedTuple):
    """Starts at `at_ms`, or when the client's previous operation ends if that is later."""

    client: int
    number: int
    at_ms: float


class Script(NamedTuple):
    faults: tuple[PlannedFault, ...] = ()
    operations: tuple[PlannedOperation, ...] = ()
