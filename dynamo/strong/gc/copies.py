"""Merges the registers of a partition copy, and drops those that were collected meanwhile.

A rolled-back disk, or a former owner, may hold a value whose tombstone has since been removed from
all owners. Nothing would then outrank it.

Invariant: when a copy completes, each local register is held by a source or is above the floor. The
sources overlap every majority, so a value that all of them lack was collected or never decided.
A source that omits corrupt records lacks nothing: the local register may be the last intact copy.

If most disks were rolled back, a source that was given up may have a collected value too. It is
dropped only if the other sources lack it, and the verified floor of one covers it. Among images,
the verified floor of any owner that lacks the value suffices, including this node's.
"""

from collections.abc import Callable, Collection, Iterator, Sequence

from dynamo.errors import CorruptData
from dynamo.messages.kv import REPLICA_PAGE, ReplicaPage
from dynamo.model.keys import (
    is_register_key,
    item_of_register,
    list_register_ranges,
    register_bounds,
    table_of_key,
)
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.strong.acceptor import NO_BALLOT, Acceptor
from dynamo.strong.acceptor_store import AcceptorStore, AcceptorView
from dynamo.strong.gc.floors import FLOORS_ROW, NO_FLOOR, VERIFIED_FLOORS_ROW, Floor, decode_floors

ROWS_AT_ONCE = 32
"""Registers per store scan; small because they may be large."""


class RegisterCopies:
    """The register side of a rebuild, or of a ring change's transfers."""

    def __init__(
        self,
        state: AcceptorView,
        store: RecordStore,
        acceptors: AcceptorStore,
        *,
        is_transfer: bool,
        is_given_up: Callable[[NodeId], bool],
        only_tables: tuple[TableId, ...] = (),
        is_image: Callable[[NodeId], bool] = lambda _: False,
        intact: Collection[PartitionId] = (),
    ) -> None:
        """`only_tables` are those that the pages cover; empty for all. `is_image` and `intact`
        are `merges_with` and `intact` of `RevertedDisks`."""
        self._is_image, self._intact = is_image, intact
        self._exhausted: dict[PartitionId, set[NodeId]] = {}
        """The sources all of whose registers were merged."""
        self._state, self._store, self._acceptors = state, store, acceptors
        self._is_transfer, self._only_tables = is_transfer, only_tables
        self._is_given_up = is_given_up
        self._lacking: dict[PartitionId, dict[NodeId, set[ItemKey]]] = {}
        """The local items that each source of an unfinished copy lacks; usually none."""
        self._verified: dict[PartitionId, dict[NodeId, dict[TableId, Floor]]] = {}
        """The verified floors of those sources, from their first pages."""

    def continue_from(self, previous: RegisterCopies) -> None:
        """Take over the unfinished copies of the previous kernel."""
        self._lacking, self._verified = previous._lacking, previous._verified
        self._exhausted = previous._exhausted

    def merge_page(
        self,
        source: NodeId,
        partition: PartitionId,
        after: ItemKey,
        page: ReplicaPage,
        is_dropped: Callable[[ItemKey], bool],
    ) -> int:
        """Merge the registers of the page that follows `after`, and return how many were newer.

        Raises CorruptData. A source that is rebuilding, or no owner, may have stale ones itself.
        """
        rows = {item_of_register(key): data for key, data in page.items if is_register_key(key)}
        floors = rows.pop(item_of_register(FLOORS_ROW), b"")
        self._acceptors.floors.raise_to(decode_floors(floors))
        verified = rows.pop(item_of_register(VERIFIED_FLOORS_ROW), b"")
        if not after:
            self._verified.setdefault(partition, {})[source] = decode_floors(verified)
        lacking = self._lacking.setdefault(partition, {})
        is_image = not page.whole and self._is_given_up(source) and self._is_image(source)
        has_evidence = page.whole or (is_image and bool(verified))
        if not (after and has_evidence):
            lacking[source] = set()
            self._exhausted.setdefault(partition, set()).discard(source)
        if not page.whole and not self._is_given_up(source):
            return 0
        if floors and has_evidence and page.kind == REPLICA_PAGE and (page.last or page.items):
            last = None if page.last else page.items[-1][0]
            lacking.setdefault(source, set()).update(
                key
                for key in self._list_below_floor(partition, after, last)
                if key not in rows or Acceptor.decoded(rows[key]).accepted == NO_BALLOT
                if page.whole
                or self._is_verified(partition, source, key, self._acceptors.held(key))
            )
        owned = [key for key in rows if self._is_shared(source, partition, key)]
        if is_image:
            owned = [key for key in owned if not self._is_collected(partition, key, rows[key])]
        if page.last and has_evidence and page.kind == REPLICA_PAGE:
            self._exhausted.setdefault(partition, set()).add(source)
        return sum(self._acceptors.copy(key, rows[key]) for key in owned if not is_dropped(key))

    def complete(self, partition: PartitionId, sources: Sequence[NodeId]) -> None:
        """Remove the registers that all `sources`, which were read to their end, lack."""
        lacking, me = self._lacking.pop(partition, {}), self._state.me
        verified = self._verified.pop(partition, {})
        self._exhausted.pop(partition, None)
        stale: dict[ItemKey, Acceptor] = {}
        for key in sorted(set[ItemKey]().union(*lacking.values())):
            owners, held = self._owners(partition, key), self._acceptors.held(key)
            asked = {node for node in sources if node in owners}
            without = {node for node in asked if key in lacking.get(node, ())}
            # The sources suffice only for the tables that this copy is for.
            is_copied = (me in owners) != self._is_transfer
            is_lacking = bool(asked) and asked == without
            if not is_lacking and all(map(self._is_given_up, asked - without)):
                floors = [verified[node].get(table_of_key(key), NO_FLOOR) for node in without]
                is_lacking = any(floor.covers_value(held) for floor in floors)
            if is_copied and is_lacking and self._is_below_floor(key, held):
                stale[key] = held
        self._acceptors.remove(stale)

    def _is_verified(
        self, partition: PartitionId, source: NodeId, key: ItemKey, state: Acceptor
    ) -> bool:
        """Return whether a source that lacks this value cannot merely have missed it."""
        floor = self._verified[partition][source].get(table_of_key(key), NO_FLOOR)
        return source in self._owners(partition, key) and floor.covers_value(state)

    def _is_collected(self, partition: PartitionId, key: ItemKey, data: bytes) -> bool:
        """Return whether this node or an earlier source has collected an image's value."""
        if self._acceptors.held(key).accepted != NO_BALLOT or self._store.damaged_keys:
            return False
        state, own = Acceptor.decoded(data), decode_floors(self._acceptors.floors.verified)
        is_intact = partition in self._intact and not self._is_transfer
        if is_intact and own.get(table_of_key(key), NO_FLOOR).covers_value(state):
            return True
        sources = self._exhausted.get(partition, ())
        return any(self._is_verified(partition, source, key, state) for source in sources)

    def _is_shared(self, source: NodeId, partition: PartitionId, key: ItemKey) -> bool:
        """A page includes tables whose N excludes this node. No delete would reach such a copy."""
        state = self._state
        if source not in self._owners(partition, key):
            return False
        if (table := state.tables.get(table_of_key(key))) is None:
            return True
        sides = zip(state.rings.both, table.sides, strict=False)
        return any(state.me in ring.preference_list(partition, n) for ring, n in sides)

    def _owners(self, partition: PartitionId, key: ItemKey) -> tuple[NodeId, ...]:
        """Return an item's owners before any change in progress; for an unknown table, everyone."""
        table, rings = self._state.tables.get(table_of_key(key)), self._state.rings
        if table is None:
            return rings.members
        return rings.ring.preference_list(partition, table.sides[0])

    def _is_below_floor(self, key: ItemKey, held: Acceptor) -> bool:
        return NO_BALLOT < held.accepted <= self._acceptors.floors.of(table_of_key(key)).promised

    def _list_below_floor(
        self, partition: PartitionId, after: ItemKey, last: ItemKey | None
    ) -> Iterator[ItemKey]:
        """Yield the local items in a page's range that are old enough to have been collected."""
        ranges = [register_bounds(partition)]
        if self._only_tables:
            ranges = list_register_ranges(partition, self._only_tables, after)
        for first, until in ranges:
            end = until if last is None else min(until, ItemKey(last + b"\0"))
            yield from self._scan_below_floor(max(first, after), end)

    def _scan_below_floor(self, after: ItemKey, until: ItemKey) -> Iterator[ItemKey]:
        while after < until and (rows := self._store.scan(after, until, ROWS_AT_ONCE)):
            after = rows[-1][0]
            for stored_key, data in rows:
                key = item_of_register(stored_key)
                try:
                    if self._is_below_floor(key, Acceptor.decoded(data)):
                        yield key
                except CorruptData:
                    continue  # it has no vote until a round replaces it
