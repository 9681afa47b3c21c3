"""Finds the expired and deleted registers that this node owns (decisions 046 and 093).

    expired ─▶ deleted ─▶ marked with the time ─▶ tombstone_age_ms later: removed (`removal`)

Deleting and marking are no-op rounds, as a read would run. They are decided by a quorum and appear
in change streams, and a duplicate changes nothing. The first reachable owner sweeps a range in each
pass. The others do so less often, for the tombstones that only they have. Passes are one interval
apart. The first also waits an interval, so that the peers' clocks are known.
"""

from bisect import bisect_left
from collections.abc import Callable
from enum import Enum, auto
from itertools import islice

from dynamo.component import Component
from dynamo.errors import CorruptData
from dynamo.messages.events import Effect
from dynamo.messages.strong import Tombstone
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.keys import item_of_register, register_key, table_bounds
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.records.idempotency import is_keyed
from dynamo.records.record import RETRIED_MS
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.gc.removal import TombstoneRemoval
from dynamo.strong.home import list_home_first
from dynamo.strong.register import apply_expiry, decode_register
from dynamo.strong.requests import CoordinatorView

ROWS_AT_ONCE = 64
RANGES_AT_ONCE = 16
"""Key ranges scanned per step, at most."""
PAUSE_MS = 250.0
"""Pause between steps: a million live items take an hour. Raising it favours clients and keeps
expired values on disk longer."""
BUSY_PAUSE_MS = 60.0
"""The same after a step that found garbage in most rows: about 1,000 items per second."""
BACKUP_PASSES = 4
"""An owner that is not the first reachable one sweeps a range once in this many passes."""


class _Action(Enum):
    NONE = auto()
    EXPIRE = auto()
    REWRITE = auto()
    REMOVE = auto()


class RegisterSweep(Component):
    kind = "endings"

    def __init__(
        self,
        state: CoordinatorView,
        store: RecordStore,
        clock_ms: Callable[[], int],
        may_collect: Callable[[], bool],
        rewrite: Callable[[ItemKey, float, int], None],
        removal: TombstoneRemoval,
        is_restoring: Callable[[TableId], bool],
    ) -> None:
        """`rewrite(key, now_ms, mark_ms)` schedules a no-op round, which marks a deleted item."""
        self._state, self._store, self._clock_ms = state, store, clock_ms
        self._may_collect, self._rewrite, self._removal = may_collect, rewrite, removal
        self._is_restoring = is_restoring
        self._interval_ms = state.timing.exchange_interval_ms
        self._tables: list[TableId] = []
        self._position = (PartitionId(0), TableId(0))
        """The range being swept, or any place before it."""
        self._after = ItemKey(b"")
        self._passes = self._found = 0
        self._due_ms: float | None = None
        self._share = 1.0
        self.tables_changed()

    def tables_changed(self) -> None:
        self._tables = sorted(id for id, table in self._state.tables.items() if table.is_strong)

    def pace(self, share: float) -> None:
        assert 0 < share <= 1, "share out of range"
        self._share = share

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        if self._due_ms is None:
            self._due_ms = now_ms + self._interval_ms
        if not self._tables or now_ms < self._due_ms:
            return []
        effects: list[Effect] = []
        scanned = self._found = 0
        for _ in range(RANGES_AT_ONCE):
            if not self._seek():
                self._position, self._after = (PartitionId(0), TableId(0)), ItemKey(b"")
                self._passes, self._due_ms = self._passes + 1, now_ms + self._interval_ms
                return effects
            scanned += self._scan(up, now_ms, effects)
            if scanned >= ROWS_AT_ONCE:
                break
        pause_ms = BUSY_PAUSE_MS if 2 * self._found > scanned else PAUSE_MS
        self._due_ms = now_ms + min(pause_ms, self._interval_ms) / self._share
        return effects

    def deadline(self) -> float | None:
        return (self._due_ms or 0.0) if self._tables else None

    def _seek(self) -> bool:
        """Move to the next owned range, and return False at the end of the pass."""
        state, first = self._state, self._position
        for partition in map(PartitionId, range(first[0], state.rings.ring.partitions)):
            start = bisect_left(self._tables, first[1]) if partition == first[0] else 0
            for table in islice(self._tables, start, None):
                if state.me in state.rings.owners(partition, state.tables[table].placement):
                    self._position = partition, table
                    return True
        return False

    def _scan(self, up: set[NodeId], now_ms: float, effects: list[Effect]) -> int:
        """Check the next registers of the current range and return their number."""
        state, (partition, table) = self._state, self._position
        owners = list_home_first(state.rings, partition, state.tables[table])
        is_first = up.isdisjoint(owners[: owners.index(state.me)])
        collects = self._may_collect() and all(node in up or node == state.me for node in owners)
        rows: list[tuple[ItemKey, bytes]] = []
        is_due = is_first or (collects and self._passes % BACKUP_PASSES == BACKUP_PASSES - 1)
        if is_due and not self._is_restoring(table):
            first, until = map(register_key, table_bounds(partition, table))
            after = max(first, self._after)
            if not self._store.prefetcher.load_range(after, until, ROWS_AT_ONCE):
                return ROWS_AT_ONCE  # ends this step; the next one finds the rows cached
            rows = self._store.scan(after, until, ROWS_AT_ONCE)
        tombstones: list[Tombstone] = []
        for stored_key, data in rows:
            try:
                held = Acceptor.decoded(data)
                action = self._choose_action(held)
            except CorruptData:
                continue  # the next access repairs it
            if action is _Action.NONE or not (collects or action is _Action.EXPIRE):
                continue
            self._found += 1
            if action is _Action.REMOVE:
                tombstones.append((item_of_register(stored_key), held.accepted[:]))
            else:
                mark_ms = self._clock_ms() if collects else 0
                self._rewrite(item_of_register(stored_key), now_ms, mark_ms)
        if tombstones:
            effects.append(self._removal.begin(owners, tuple(tombstones)))
        if len(rows) == ROWS_AT_ONCE:
            self._after = rows[-1][0]
        else:
            self._position, self._after = (partition, TableId(table + 1)), ItemKey(b"")
        return len(rows)

    def _choose_action(self, held: Acceptor) -> _Action:
        register, wall_ms = decode_register(held.value), self._clock_ms()
        if register.payload is not None:
            is_live = apply_expiry(register, self._clock_ms) is register
            return _Action.NONE if is_live else _Action.EXPIRE
        idle_ms = wall_ms - (register.newest_stamp >> LOGICAL_BITS)
        if not register.expires_ms:  # an item in use, such as a lock, is not worth a mark
            return _Action.REWRITE if idle_ms >= self._interval_ms else _Action.NONE
        if min(idle_ms, wall_ms - register.expires_ms) < self._state.timing.tombstone_age_ms:
            return _Action.NONE
        if idle_ms < RETRIED_MS and any(is_keyed(each) for each, _ in register.outcomes):
            return _Action.NONE  # a retry of an idempotency key has a new stamp, above any floor
        # Change streams find the last version through the tombstone's base (`chain`).
        return _Action.REMOVE if register.steps is None and held.is_vote else _Action.REWRITE
