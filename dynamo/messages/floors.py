"""The GC watermarks that scans and anti-entropy carry, at most one per tree node."""

from typing import Any, TypeAlias

from dynamo.model.types import PartitionId

NODES_AT_ONCE_MAX = 256
"""Tree nodes per message. Raising it: fewer messages; lowering it: shorter event loop pauses."""

Floor: TypeAlias = tuple[PartitionId, int, int]
"""A GC watermark: partition, N, the latest operation stamp of any collected tombstone."""


def are_floors(floors: tuple[Any, ...]) -> bool:
    """Check a bounded tuple of `Floor` values."""
    return len(floors) <= NODES_AT_ONCE_MAX and all(
        type(floor) is tuple
        and tuple(map(type, floor)) == (int, int, int)
        and 0 <= floor[0] < 1 << 16
        and 0 <= floor[2] < 1 << 64
        for floor in floors
    )
