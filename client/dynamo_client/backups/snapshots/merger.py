"""Merge the replicas of each item into the one record that a snapshot keeps."""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache

from dynamo.config import ConflictRule, TableConfig
from dynamo.errors import CorruptData
from dynamo.model.keys import parse_item_key, partition_of_key, table_of_key
from dynamo.model.placements import Placement
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.model.workers import count_nodes
from dynamo.records.codec import decode_record, encode_record, has_valid_digest
from dynamo.records.fingerprint import fingerprint
from dynamo.records.record import RetryWindow, merge
from dynamo.strong.acceptor import Acceptor, build_restored_state, hash_ballot
from dynamo.strong.stored import has_register
from dynamo.transactions.storage import layout
from dynamo_client.backups.snapshots.runs import Area, RangeRun, SortedRun
from dynamo_client.backups.snapshots.views import ViewReader

Copies = AsyncIterator[tuple[ItemKey, list[bytes]]]
"""Each key once, in order, with its distinct records."""


@dataclass(frozen=True)
class Merger:
    """What was true when the nodes were pinned. It can be sent to another process."""

    areas: Sequence[Area]
    tables: Mapping[TableId, TableConfig]
    window: RetryWindow
    skipped: frozenset[str]
    """The tables of other regions."""
    keeps_ballots: bool
    unreadable: frozenset[NodeId]
    rebuilding: Mapping[NodeId, frozenset[int]]
    """The partitions that are incomplete on each node."""
    owners: Mapping[Placement, Sequence[tuple[NodeId, ...]]]
    """Each partition's owners, if a node is rebuilding."""

    def read_range(self, views: ViewReader, after: bytes, until: bytes) -> Copies:
        """Read every copy of the items with after < key < until."""
        return self.read_runs(views, [RangeRun(area, after, until) for area in self.areas])

    async def read_runs(self, views: ViewReader, runs: Sequence[SortedRun]) -> Copies:
        while True:
            # Pages end at different keys. Reading only the empty runs would use one node at a time.
            await asyncio.gather(*(run.read(views) for run in runs if run.is_low))
            waiting = [run for run in runs if run.last is not None]
            if not waiting:
                return
            # Stop at the earliest page end: later keys may have copies that are not read yet.
            upto = min((run.last for run in waiting if run.has_more and run.last), default=None)
            items: dict[ItemKey, list[bytes]] = {}
            for run in waiting:
                for key, record in self._take(views, run, upto):
                    if (copies := items.get(key)) is None:
                        items[key] = [record]
                    elif record not in copies:
                        copies.append(record)
            for key in sorted(items):
                yield key, items[key]

    def build_record(self, key: ItemKey, copies: Sequence[bytes]) -> bytes | None:
        """Return None for an item that the snapshot leaves out. Raises CorruptData."""
        table = self.tables.get(table_of_key(key))
        # Restored without a value, a register would have version 0 and hide the floor.
        if table is None or (table.is_strong and not any(map(has_register, copies))):
            return None
        if self.skipped and table.name == layout.CATALOG and name_items(key) in self.skipped:
            return None
        if table.is_strong and self.keeps_ballots:
            return build_restored_state(copies, keeps_ballot=True)
        return merge_copies(copies, table.conflict_rule, self.window)

    def hash_item(self, key: ItemKey, copies: Sequence[bytes], record: bytes) -> int:
        """Return the item's Merkle hash on a replica that has the merged `record`."""
        if self.tables[table_of_key(key)].is_strong:
            return hash_ballot(key, max(Acceptor.decoded(copy).accepted for copy in copies))
        return fingerprint(key, record)

    def needs_rebuilding_owners(
        self, views: ViewReader, table: TableConfig, partition: int
    ) -> bool:
        """Return whether W owners of a partition are unreadable or have yet to rebuild it.

        Fallback nodes do not count: their hints are read, or else the table is reported as exposed.
        """
        unreadable = self.unreadable | views.unreadable.keys()
        missing = [
            node
            for node in self.owners[table.placement][partition]
            if node in unreadable or partition in self.rebuilding.get(node, ())
        ]
        return count_nodes(missing) >= table.w_least

    def _take(
        self, views: ViewReader, run: SortedRun, upto: ItemKey | None
    ) -> list[tuple[ItemKey, bytes]]:
        """A rolled-back disk has deleted values until it is rebuilt, so prefer to do without it."""
        rows, partitions = run.take_through(upto), self.rebuilding.get(run.area.node)
        if run.area.prefix or not partitions:
            return rows

        @cache
        def is_needed(id: TableId, partition: int) -> bool:
            if partition not in partitions or (table := self.tables.get(id)) is None:
                return True
            return self.needs_rebuilding_owners(views, table, partition)

        return [row for row in rows if is_needed(table_of_key(row[0]), partition_of_key(row[0]))]


def name_items(catalog_key: ItemKey) -> str:
    """Return the table with the items of the transactional table that a catalog entry defines."""
    return layout.name_items(parse_item_key(catalog_key)[2][:-1].decode(errors="replace"))


def merge_copies(copies: Sequence[bytes], rule: ConflictRule, window: RetryWindow) -> bytes:
    """Merge an item's replicas into one record. Raises CorruptData."""
    if rule == "strong":
        return build_restored_state(copies)
    if not all(map(has_valid_digest, copies)):
        raise CorruptData("a node sent a record with a wrong digest; run `dynamo-node verify`")
    if len(copies) == 1:
        return copies[0]
    merged, *others = map(decode_record, copies)
    for other in others:
        merged = merge(merged, other, rule, window)
    return encode_record(merged)
