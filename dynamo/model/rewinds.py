"""What a cluster remembers of its returns to an earlier state (design/backups.md#rewinds).

A *rewind* is an epoch that follows such a return: a restore, reverted volumes, or an accepted loss.
It records the time, from which every node and client derives the same consequences.

Invariant: no item or log shard changes CHANGES_PER_MS_MAX times in a millisecond. So every version
and sequence number that was issued before a rewind, even in a history of which no disk has a trace,
is below that rewind's *floor*.

An accepted loss rewinds only the tables that may have lost writes. A transactional table is rewound
with its internal tables and its entry in the catalog, whose other entries keep their versions.
"""

from bisect import bisect_left
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from dynamo.model.keys import parse_keys_of_item, table_of_key
from dynamo.model.system_tables import shorten_name
from dynamo.model.types import Actor, ItemKey

CHANGES_PER_MS_MAX: Final = 100
"""More than one item or shard can take. Raising it: numbers reach 2^53, beyond which JavaScript
rounds them, sooner than after 2,800 years."""
STEP_MS_MIN: Final = 10_000
"""A rewind's time exceeds the previous one's by this much, in case the clock was set back."""
REWOUND_KEY: Final = "rewound_ms"
TORN_KEY: Final = "torn"
"""The keys under which a table that is sent to clients has the latest rewind's time, and whether it
was torn."""
REWINDS_KEY: Final = "rewinds"
"""The key under which the first such table has all of `Rewinds`."""
_FIELDS_OF_PROTOCOL_15: Final = 3


class Rewinds(NamedTuple):
    """The latest rewind of the cluster, and the later ones of single tables."""

    time_ms: int = 0
    """0 if there has been none."""
    is_torn: bool = False
    """Whether the nodes must reset the transactional tables. A backup's restore needs no reset."""
    tables: tuple[tuple[int, int], ...] = ()
    """The id and time of each strong table that a restore has created since."""
    is_one_instant: bool = False
    """Whether all items returned to the same instant, so that the reset keeps the indexes."""
    loss_ms: int = 0
    """The time of the latest loss since `time_ms` that spared some tables."""
    losses: tuple[tuple[int, int], ...] = ()
    """The id and time of each table that such a loss has rewound, sorted."""
    catalog: int = 0
    """The id of the catalog of transactional tables at `loss_ms`; 0 if there was none."""
    entries: tuple[tuple[str, int], ...] = ()
    """The shortened name and time of each transactional table among the `losses`, sorted."""

    @property
    def latest_ms(self) -> int:
        """The time of the latest rewind that affected an existing table."""
        return self.loss_ms or self.time_ms

    @property
    def catalog_ms(self) -> int:
        """The time of the latest rewind that affected any transactional table."""
        if not self.loss_ms:
            return self.time_ms
        return max([self.find_time_ms(self.catalog), *(time_ms for _, time_ms in self.entries)])

    @property
    def needs_resets(self) -> bool:
        """Whether some table may have a `find_reset_floor`."""
        return self.is_torn or self.loss_ms > 0

    @property
    def skipped_boots(self) -> int:
        """What each node adds to the boot count in its dots. A lost history has fewer boots,
        unless a node restarted in it more often than every STEP_MS_MIN."""
        return self.latest_ms // STEP_MS_MIN

    def find_loss_ms(self, table: int) -> int:
        """Return a table's time in `losses`, or 0."""
        return _look_up(self.losses, table)

    def find_time_ms(self, table: int) -> int:
        """Return the time before which what clients saw of a table may be lost."""
        return self.find_loss_ms(table) or self.time_ms

    def find_floor(self, key: ItemKey) -> int:
        """Return the lowest version of a strong item."""
        table = table_of_key(key)
        if self.entries and table == self.catalog:
            name = parse_keys_of_item(key)[0][:-1].decode(errors="replace")
            return self.find_entry_floor(name)
        time_ms = self.find_time_ms(table)
        for id, restored_ms in self.tables:
            if id == table:
                time_ms = max(time_ms, restored_ms)
        return time_ms * CHANGES_PER_MS_MAX

    def find_entry_floor(self, name: str) -> int:
        """Return the floor of a transactional table's catalog entry, and of its log positions."""
        return (self._find_entry_ms(name) or self.time_ms) * CHANGES_PER_MS_MAX

    def find_reset_floor(self, name: str) -> int | None:
        """Return the version that a catalog entry has until its table is reset, if it must be."""
        return self.find_entry_floor(name) if self.is_torn or self._find_entry_ms(name) else None

    def keeps_indexes(self, name: str) -> bool:
        """Return whether the indexes of a table that must be reset still agree with its items."""
        return self.is_one_instant and not self._find_entry_ms(name)

    def name_actor(self, actor: Actor, table: int) -> Actor:
        """Return a node's name in a table's watch cursors. A new name voids their positions."""
        loss_ms = self.find_loss_ms(table)
        return Actor(f"{actor}@{loss_ms:x}") if loss_ms else actor

    def of_cluster(self, wall_ms: int, *, is_torn: bool, is_one_instant: bool = False) -> Rewinds:
        """Return the state after a further rewind of the cluster."""
        return Rewinds(self._choose_time_ms(wall_ms), is_torn, is_one_instant=is_one_instant)

    def of_table(self, table: int, wall_ms: int) -> Rewinds:
        """Return the state after the rewind of a new table."""
        return self._replace(tables=(*self.tables, (table, self._choose_time_ms(wall_ms))))

    def of_loss(
        self, wall_ms: int, tables: Iterable[int], catalog: int, entries: Iterable[str]
    ) -> Rewinds:
        """Return the state after a rewind of some tables, and of some entries of the catalog."""
        time_ms = self._choose_time_ms(wall_ms)
        return self._replace(
            loss_ms=time_ms,
            losses=_update(self.losses, tables, time_ms),
            catalog=catalog,
            entries=_update(self.entries, entries, time_ms),
        )

    def without(self, table: int) -> Rewinds:
        """Forget a dropped table. Its catalog entry stays, because its logs outlive it."""
        return self._replace(
            tables=tuple(each for each in self.tables if each[0] != table),
            losses=tuple(each for each in self.losses if each[0] != table),
        )

    def _find_entry_ms(self, name: str) -> int:
        return max(_look_up(self.entries, shorten_name(name)), self.find_loss_ms(self.catalog))

    def _choose_time_ms(self, wall_ms: int) -> int:
        latest_ms = max([self.latest_ms, *(time_ms for _, time_ms in self.tables)])
        return max(wall_ms, latest_ms + STEP_MS_MIN)

    def as_value(self) -> tuple[object, ...]:
        """Return the msgpack form. Members compare epochs by their bytes, across releases too."""
        return self[:] if self.is_one_instant or self.loss_ms else self[:_FIELDS_OF_PROTOCOL_15]

    @staticmethod
    def from_value(value: Any) -> Rewinds:
        """Parse the msgpack form. Raises TypeError or ValueError."""
        time_ms, is_torn, tables, *more = value
        is_one_instant, loss_ms, losses, catalog, entries, *_ = more or (False, 0, (), 0, ())
        return Rewinds(
            int(time_ms),
            bool(is_torn),
            tuple((int(id), int(ms)) for id, ms in tables),
            bool(is_one_instant),
            int(loss_ms),
            tuple((int(id), int(ms)) for id, ms in losses),
            int(catalog),
            tuple((str(name), int(ms)) for name, ms in entries),
        )


def _look_up[K: (int, str)](times: tuple[tuple[K, int], ...], key: K) -> int:
    at = bisect_left(times, (key, 0))
    return times[at][1] if at < len(times) and times[at][0] == key else 0


def _update[K: (int, str)](
    times: tuple[tuple[K, int], ...], keys: Iterable[K], time_ms: int
) -> tuple[tuple[K, int], ...]:
    return tuple(sorted((dict(times) | dict.fromkeys(keys, time_ms)).items()))


NO_REWINDS: Final = Rewinds()
