"""Find the keys in which a partition may differ from the parent's index.

Merkle leaves would not help at a real size, where 1 % of the keys touch nearly all of them. One
replica for each distinct root lists the hash of every item instead.

Invariant: any other key has the parent's version in some view, and another version in none.
"""

import asyncio
import struct
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Sequence
from functools import partial, reduce
from itertools import compress
from operator import itemgetter, not_, xor

from dynamo.messages.snapshot import HASH_SNAPSHOT, SNAPSHOT_HASHES, SnapshotHashes
from dynamo.model.keys import table_bounds
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo_client.backups.incremental.holdings import Difference, Holding
from dynamo_client.backups.incremental.index import read_hashes
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.snapshots.views import ViewReader

CHANGED_KEYS_MAX = 200_000
"""Of one partition, in memory. With more, the whole partition is read."""
FEW_KEYS, CHANGED_SHARE = 256, 0.25
"""Beyond this many keys plus this share, reading a partition is cheaper than fetching its keys."""
PAGES_AHEAD = 32
"""Pages of hashes that each listing buffers, so that several nodes work at once."""

Changes = dict[ItemKey, bytes | None]
"""Keys with their entries in the parent's index."""


class _Listing:
    """The keys and hashes of one holding, which a task reads ahead."""

    def __init__(self, views: ViewReader, partition: PartitionId, holding: Holding) -> None:
        self._holding, self._root = holding, 0
        self._after = table_bounds(partition, min(holding.tables))[0]
        self._until = table_bounds(partition, max(holding.tables))[1]
        self._keys: Sequence[ItemKey] = ()
        self._hashes: Sequence[int] = ()
        self._pages = asyncio.Queue[SnapshotHashes | Exception | None](PAGES_AHEAD)
        self._has_ended = False
        self.reading = asyncio.create_task(self._read(views))

    @property
    def is_complete(self) -> bool:
        """A disk that has lost a record must not speak for the replicas with the same root."""
        return not self._after and self._holding.root in (None, self._root)

    async def _read(self, views: ViewReader) -> None:
        (node, prefix), tables, _ = self._holding
        ask = partial(views.ask, node, HASH_SNAPSHOT, SNAPSHOT_HASHES, prefix)
        try:
            while self._after and (page := await ask(self._after, self._until, tables)):
                self._after = page.resume
                await self._pages.put(page)
        except Exception as error:
            await self._pages.put(error)
        await self._pages.put(None)

    async def take_through(self, key: ItemKey | None) -> tuple[Sequence[ItemKey], Sequence[int]]:
        """Return the next keys up to `key` (None: any), and their hashes. Empty at the end."""
        while not self._has_ended and not self._keys:
            if isinstance(page := await self._pages.get(), Exception):
                raise page
            self._has_ended = page is None
            if page is not None:
                self._keys = page.keys
                self._hashes = struct.unpack(f">{len(page.keys)}Q", page.hashes)
                self._root = reduce(xor, self._hashes, self._root)
        keys, hashes = self._keys, self._hashes
        count = len(keys) if key is None else bisect_right(keys, key)
        self._keys, self._hashes = keys[count:], hashes[count:]
        return keys[:count], hashes[:count]


class Comparison:
    """Starts to list one partition when it is created. It must be closed."""

    def __init__(self, views: ViewReader, partition: PartitionId, difference: Difference) -> None:
        holdings, same = difference
        self._partition = partition
        self._same_tables = {id for each in holdings if each.root in same for id in each.tables}
        sources = _choose_sources(views, partition, [h for h in holdings if h.root not in same])
        self._listings = [_Listing(views, partition, each) for each in sources]

    async def find_changes(self, index: AsyncIterator[list[Row]]) -> Changes | None:
        """Return None if the partition must be read as a whole. Raises DynamoError."""
        changes: Changes = {}
        examined, is_last = 0, False
        while not is_last:
            entries = await anext(index, list[Row]())
            upto, is_last = entries[-1][0] if entries else None, not entries
            examined += len(entries)
            limit = min(CHANGED_KEYS_MAX, FEW_KEYS + CHANGED_SHARE * examined)
            _drop_tables(entries, self._partition, self._same_tables)
            known = dict(zip(read_hashes(entries), entries, strict=True))
            unseen = set(known)
            for listing in self._listings:
                while len(changes) <= limit:
                    keys, hashes = await listing.take_through(upto)
                    if not keys:
                        break
                    unseen.difference_update(hashes)
                    for key in compress(keys, map(not_, map(known.__contains__, hashes))):
                        changes[key] = _find_entry(entries, key)
            changes.update(known[hashed] for hashed in unseen)
            if len(changes) > limit:
                return None
        return changes if all(listing.is_complete for listing in self._listings) else None

    def close(self) -> None:
        for listing in self._listings:
            listing.reading.cancel()


def _choose_sources(views: ViewReader, partition: int, holdings: list[Holding]) -> list[Holding]:
    """Take one holding for each root, from the nodes in turn, and all that have none."""
    twins = defaultdict[object, list[Holding]](list)
    for each in holdings:
        if each.area.node not in views.failed:
            twins[each.root or each].append(each)
    return [group[partition % len(group)] for group in twins.values()]


def _drop_tables(entries: list[Row], partition: PartitionId, tables: Collection[TableId]) -> None:
    for table in tables:
        bounds = table_bounds(partition, table)
        start, stop = (bisect_left(entries, bound, key=itemgetter(0)) for bound in bounds)
        del entries[start:stop]


def _find_entry(entries: list[Row], key: ItemKey) -> bytes | None:
    at = bisect_left(entries, key, key=itemgetter(0))
    return entries[at][1] if at < len(entries) and entries[at][0] == key else None
