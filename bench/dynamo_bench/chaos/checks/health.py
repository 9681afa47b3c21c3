"""In health hardly anything is mended: what all nodes count before the first fault.

    the load begins ─▶ look ── calm ──▶ look ─▶ the first fault

A hint kept, a read that found replicas apart, a record that a comparison had to move: work done for
an absence. While nobody is away there should be none but what a pause of a busy machine brings.
"""

import time
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dynamo_bench.chaos.load.journal import Operation
from dynamo_bench.chaos.nodes import Nodes

HINTS = "dynamo_hints_kept_total"
REPAIRS = ("dynamo_read_repairs_total", "dynamo_keys_repaired_total")


class Look(NamedTuple):
    """What all nodes together have counted since they started, at one moment."""

    at: float
    """Monotonic."""
    hints: int
    repairs: int


class Health(NamedTuple):
    """The calm before the first fault."""

    operations: int
    """Of clients, that ended meanwhile."""
    hints: int
    repairs: int

    @property
    def mended(self) -> int:
        """All that was done for an absence."""
        return self.hints + self.repairs

    @property
    def share(self) -> float:
        """Of it for each operation."""
        return self.mended / max(self.operations, 1)


async def look(nodes: Nodes) -> Look | None:
    """Ask all of them; None if one does not say."""
    return counted(time.monotonic(), await nodes.metrics())


def counted(at: float, pages: Sequence[dict[str, float]]) -> Look | None:
    """The sums of their pages."""
    if any(name not in page for page in pages for name in (HINTS, *REPAIRS)):
        return None
    hints = sum(page[HINTS] for page in pages)
    return Look(at, round(hints), round(sum(page[name] for page in pages for name in REPAIRS)))


def health(looks: Sequence[Look | None], operations: Iterable[Operation]) -> Health | None:
    """What happened between the two; None if one is missing."""
    if len(looks) != 2 or looks[0] is None or looks[1] is None:
        return None
    first, last = looks[0], looks[1]
    done = sum(first.at <= operation.ended < last.at for operation in operations)
    return Health(done, last.hints - first.hints, last.repairs - first.repairs)
