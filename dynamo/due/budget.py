"""Paces the visits to one stage of the due index by the writes that fill it.

Each write earns the visits that it causes, so an overloaded node removes items before it takes more
writes. It earns little more: a removal costs about as much as a put, and a faster pace would
overload the node in bursts. For the same reason, some credit may stay unspent while clients wait.

See design/records.md#the-due-index.
"""

from typing import Final

HEADROOM: Final = 1.15
"""The visits that writes earn, over those that they cause. Raising it clears a backlog sooner under
load, and makes the work less even."""
VISITS_PER_WRITE: Final = 3.0
"""The most that an item normally takes in a stage."""
HALVING_WRITES: Final = 256
"""This many writes in a period halve the credit that a step gets without writes."""
DEFERRED_PERIODS: Final = 4
"""The periods' worth of credit that may stay unspent. Raising it carries clients through a longer
checkpoint, and removes items later."""
CREDIT_MAX: Final = 1 << 17


class VisitBudget:
    """Credit is counted in entries. A period is the time between two surveys."""

    def __init__(self) -> None:
        self.credit = 0.0
        """Negative after a batch that was larger."""
        self.writes = self.refiled = 0
        """The entries that writes, and visits, have added in this period."""
        self._per_write, self._slowdown, self._deferrable = HEADROOM, 1, 0.0

    def begin_period(self) -> None:
        self._per_write = HEADROOM * min(1 + self.refiled / max(self.writes, 1), VISITS_PER_WRITE)
        self._slowdown = 1 + self.writes // HALVING_WRITES
        # It shrinks slowly, or a dip in the writes would release a burst that deepens the dip.
        deferrable = max(DEFERRED_PERIODS * HEADROOM * self.writes, 0.95 * self._deferrable)
        self._deferrable = min(deferrable, CREDIT_MAX / 2)
        self.writes = self.refiled = 0

    def begin_step(self, writes: int, idle_entries: int, is_loaded: bool) -> float:
        """Return how many entries to visit now. That is `idle_entries` on an idle node."""
        self.writes += writes
        earned = self._per_write * writes
        if self.credit <= (self._deferrable if is_loaded else 0):
            earned += idle_entries / self._slowdown
        self.credit = min(self.credit + earned, float(CREDIT_MAX))
        optional = 0.0 if is_loaded else min(self.credit, idle_entries + earned)
        return max(self.credit - self._deferrable, optional)
