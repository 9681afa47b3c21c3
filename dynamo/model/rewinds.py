"""What a cluster remembers of its returns to an earlier state (design/backups.md#rewinds).

A *rewind* is an epoch that follows such a return: a restore, reverted volumes, or an accepted loss.
It records the time, from which every node and client derives the same consequences.

Invariant: no item or log shard changes CHANGES_PER_MS_MAX times in a millisecond. So every version
and sequence number that was issued before a rewind, even in a history of which no disk has a trace,
is below that rewind's *floor*.
"""

from typing import Any, Final, NamedTuple

CHANGES_PER_MS_MAX: Final = 100
"""More than one item or shard can take. Raising it: numbers reach 2^53, beyond which JavaScript
rounds them, sooner than after 2,800 years."""
STEP_MS_MIN: Final = 10_000
"""A rewind's time exceeds the previous one's by this much, in case the clock was set back."""
REWOUND_KEY: Final = "rewound_ms"
TORN_KEY: Final = "torn"
"""The keys under which a table that is sent to clients has `time_ms` and `is_torn`."""


class Rewinds(NamedTuple):
    """The latest rewind of the cluster, and the later ones of single tables. Needs protocol 15."""

    time_ms: int = 0
    """0 if there has been none."""
    is_torn: bool = False
    """Whether the items may have returned to different instants, unlike those of a backup."""
    tables: tuple[tuple[int, int], ...] = ()
    """The id and time of each strong table that a restore has created since."""

    @property
    def floor(self) -> int:
        """The lowest version of any strong item."""
        return self.time_ms * CHANGES_PER_MS_MAX

    @property
    def skipped_boots(self) -> int:
        """What each node adds to the boot count in its dots. A lost history has fewer boots,
        unless a node restarted in it more often than every STEP_MS_MIN."""
        return self.time_ms // STEP_MS_MIN

    def find_floor(self, table: int) -> int:
        """Return the lowest version of a table's items."""
        for id, time_ms in self.tables:
            if id == table:
                return time_ms * CHANGES_PER_MS_MAX
        return self.time_ms * CHANGES_PER_MS_MAX

    def of_cluster(self, wall_ms: int, *, is_torn: bool) -> "Rewinds":
        """Return the state after a further rewind of the cluster."""
        return Rewinds(self._choose_time_ms(wall_ms), is_torn)

    def of_table(self, table: int, wall_ms: int) -> "Rewinds":
        """Return the state after the rewind of a new table."""
        return self._replace(tables=(*self.tables, (table, self._choose_time_ms(wall_ms))))

    def without(self, table: int) -> "Rewinds":
        return self._replace(tables=tuple(each for each in self.tables if each[0] != table))

    def _choose_time_ms(self, wall_ms: int) -> int:
        latest_ms = max([self.time_ms, *(time_ms for _, time_ms in self.tables)])
        return max(wall_ms, latest_ms + STEP_MS_MIN)

    @staticmethod
    def from_value(value: Any) -> "Rewinds":
        """Parse the msgpack form. Raises TypeError or ValueError."""
        time_ms, is_torn, tables, *_ = value
        return Rewinds(int(time_ms), bool(is_torn), tuple((int(id), int(ms)) for id, ms in tables))


NO_REWINDS: Final = Rewinds()
