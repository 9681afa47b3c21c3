"""Matches a node's expiry to the writes: first with more deletes at once, then by slowing writers.

A backlog alone, as after enabling expiry on old items, raises nothing and so spares the clients.
"""

from collections import Counter

from dynamo.transactions.upkeep.pacing import DUE_ITEMS

BEHIND_MS = 2000.0
"""Expiry is behind if it has had waiting items for this long."""
WIDTH_FACTOR = 4
"""How far the deletes in flight can grow. Raising it makes a busy node shed clients' requests."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 16.0, 2000.0
HEADROOM = 1.5
"""Deletes per write while expiry is behind. Above twice this, the pressure falls again."""


class ExpiryPace:
    def __init__(self) -> None:
        self.width, self.pause_ms = DUE_ITEMS.width, 0.0
        self.writes: Counter[str] = Counter()
        """By table, the writes of items that this node will have to delete."""
        self.deletes = self.failures = 0
        self._is_failing = False

    def adjust(self, busy_ms: float) -> list[str]:
        """Take the counts of about a second. Return the tables whose writers are to pause."""
        wanted = HEADROOM * self.writes.total()
        if self.deletes or self.failures:  # slower writers would not end an outage
            self._is_failing = self.failures > self.deletes
        if busy_ms < BEHIND_MS or self._is_failing or self.deletes > 2 * wanted:
            self._lower()
        elif self.deletes < wanted:
            self._raise()
        busiest = max(self.writes.values(), default=0)
        tables = [name for name, count in self.writes.items() if 10 * count >= busiest]
        self.writes, self.deletes, self.failures = Counter(), 0, 0
        return tables if self.pause_ms else []

    def _raise(self) -> None:
        if self.width < WIDTH_FACTOR * DUE_ITEMS.width:
            self.width = min(2 * self.width, WIDTH_FACTOR * DUE_ITEMS.width)
        else:
            self.pause_ms = min(max(1.5 * self.pause_ms, PAUSE_MS_MIN), PAUSE_MS_MAX)

    def _lower(self) -> None:
        if self.pause_ms:
            self.pause_ms = 0.8 * self.pause_ms if self.pause_ms > PAUSE_MS_MIN else 0.0
        else:
            self.width = max(self.width * 3 // 4, DUE_ITEMS.width)
