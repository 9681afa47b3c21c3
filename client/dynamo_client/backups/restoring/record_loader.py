"""Sends each record of a snapshot, with its causal history, to all of its owners.

Keys are hashed again, so the new cluster may differ in nodes, N, partition count and table ids. Its
nodes have new actor ids, so no dot is reused.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.snapshot import (
    DIGESTS_REQUEST,
    DIGESTS_RESPONSE,
    PUT_RESTORED,
    RESTORED,
    DigestsResponse,
)
from dynamo.model.keys import item_key, parse_item_key
from dynamo.model.types import NodeId
from dynamo.records.fingerprint import fingerprint
from dynamo.ring import partition_of, token_of
from dynamo.strong.gc.floors import FLOORS_ROW, Floor, encode_floors
from dynamo_client._cluster.view import View
from dynamo_client.backups.processes.pool import Report
from dynamo_client.backups.restoring.expired_items import ExpiryCount
from dynamo_client.backups.restoring.renumbering import Renumbering, Row
from dynamo_client.backups.restoring.restore_control import RETRY_PAUSE_MS, request
from dynamo_client.backups.snapshots.manifest import VERSION_FLOOR
from dynamo_client.backups.sources import Source
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress, run_concurrently

BATCH_ITEMS = 512
"""Records per batch. Raising it speeds up a restore but pauses the nodes for longer."""
BATCHES_IN_FLIGHT = 2
"""Per process. One is read while the nodes sync the other. Raising it takes more memory."""

TREE_TIMEOUT_S = 600.0
"""How long a node may take to build the Merkle trees of one more partition."""

Digests = dict[tuple[int, int], int]
"""Merkle roots by (partition, placement)."""


class _Sent(NamedTuple):
    """What the loading of one share has found."""

    digests: Digests
    renumbering: Renumbering
    expiries: ExpiryCount


class RecordLoader:
    """One pass over a snapshot, under one epoch. Repeating it is harmless."""

    def __init__(self, db: Database, view: View, source: Source) -> None:
        self._db, self._view, self._source = db, view, source
        self._tables = {saved["id"]: view.table(saved["name"]) for saved in source.manifest.tables}
        self._expected: Digests = defaultdict(int)
        self.expiries = ExpiryCount(source.manifest, db.time_ms())

    async def load(self, gap: int, progress: Progress) -> list[int]:
        """Send all records, and return the partitions in which an owner then has other data.

        Raises DynamoError, with the code WRONG_RING if the epoch has passed.
        """
        renumbering = Renumbering(self._source.manifest, gap)
        await self._send_floors(gap)
        before, items = progress.count, self._source.manifest.items
        job = partial(_load_share, self._view.ring.epoch, gap)
        for sent in await self._source.run(self._db, job, progress.add):
            renumbering.absorb(sent.renumbering)
            self.expiries.absorb(sent.expiries)
            for place, digest in sent.digests.items():
                self._expected[place] ^= digest
        if (count := progress.count - before) != items:  # The roots cover only what was sent.
            raise CorruptData(f"{count:,} of {items:,} verified items were read; restore again")
        await self._send(renumbering.build_missing_heads())
        differing: set[int] = set()
        for node in self._view.rings.members:
            for place, digest in (await fetch_digests(self._db, node)).items():
                if self._expected.get(place, 0) != digest:
                    differing.add(place[0])
        return sorted(differing)

    async def send_share(self, gap: int, report: Report) -> _Sent:
        """Send the source's records from this process. Raises DynamoError."""
        source, renumbering = self._source, Renumbering(self._source.manifest, gap)
        counted = source._replace(read_records=partial(self.expiries.read_records, source))
        batches, reading = counted.batches(BATCH_ITEMS), asyncio.Lock()

        async def read() -> list[Row] | None:
            async with reading:
                return await anext(batches, None)

        async def send() -> None:
            while records := await read():
                await self._send(renumbering.apply(*row) for row in records)
                report(len(records))

        await run_concurrently(send() for _ in range(BATCHES_IN_FLIGHT))
        return _Sent(self._expected, renumbering, self.expiries)

    async def _send(self, records: Iterable[Row]) -> None:
        """Store records durably on all of their owners."""
        view = self._view
        by_owner: dict[NodeId, list[Row]] = defaultdict(list)
        for old_key, record in records:
            _, old_id, partition_key, sort_key = parse_item_key(old_key)
            table = self._tables[old_id]
            partition = partition_of(token_of(table.id, partition_key), view.ring.partitions)
            key = item_key(partition, table.id, partition_key, sort_key)
            for owner in view.rings.owners(partition, table.placement):
                by_owner[owner].append((key, record))
            if not table.is_strong:  # Merkle trees do not cover strong tables
                self._expected[partition, table.placement] ^= fingerprint(key, record)
        await self._put(by_owner)

    async def _send_floors(self, gap: int) -> None:
        """Keep the versions of items that the snapshot lacks from being issued again."""
        floors = {
            table.id: Floor(changes=changes)
            for saved in self._source.manifest.tables
            if (table := self._tables[saved["id"]]).is_strong
            and (changes := saved.get(VERSION_FLOOR, 0) + gap)
        }
        if floors:
            rows = [(FLOORS_ROW, encode_floors(floors))]
            await self._put(dict.fromkeys(self._view.rings.members, rows))

    async def _put(self, by_node: dict[NodeId, list[Row]]) -> None:
        await run_concurrently(
            request(self._db, node, PUT_RESTORED, RESTORED, self._view.ring.epoch, tuple(rows))
            for node, rows in by_node.items()
        )


async def _load_share(epoch: int, gap: int, db: Database, share: Source, report: Report) -> _Sent:
    await db._require_router().learn(epoch)
    if (view := db.view()).ring.epoch != epoch:
        raise Failure(Code.WRONG_RING, "the ring or tables have changed; restore again").error()
    return await RecordLoader(db, view, share).send_share(gap, report)


async def fetch_digests(db: Database, node: NodeId) -> Digests:
    """Fetch a node's Merkle roots once it has built its trees. Raises Unavailable."""
    now_s, growing, deadline_s = asyncio.get_running_loop().time, 0, 0.0
    while True:
        response: DigestsResponse = await request(db, node, DIGESTS_REQUEST, DIGESTS_RESPONSE)
        if not response.growing:
            return {(partition, n): digest for partition, n, digest in response.digests}
        if response.growing != growing:
            growing, deadline_s = response.growing, now_s() + TREE_TIMEOUT_S
        elif now_s() >= deadline_s:
            raise Failure(
                Code.DEADLINE_EXCEEDED, f"{node} is still building its Merkle trees; restore again"
            ).error()
        await asyncio.sleep(RETRY_PAUSE_MS / 1000)
