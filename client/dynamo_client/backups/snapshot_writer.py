"""A snapshot of a cluster: what each node holds at one moment, merged item by item.

n1 ── pinned ── pages in key order ─┐
n2 ── pinned ── pages in key order ─┼─▶ all copies of an item ─▶ their join ─▶ a file
n3 ── pinned ── hints for n1 ───────┘

Law: every write that W replicas had acknowledged before it began is in it, as long as fewer than W
nodes cannot tell what they hold.

Of a strong item its owners hold registers (dynamo.strong); the one that accepted last has the value.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from heapq import merge as in_order
from itertools import groupby
from operator import itemgetter

from dynamo.config import TableConfig
from dynamo.errors import Code, CorruptData, DynamoError, Failure
from dynamo.messages.snapshot import (
    BEGIN_SNAPSHOT,
    READ_SNAPSHOT,
    SNAPSHOT_BEGUN,
    SNAPSHOT_PAGE,
    SnapshotBegun,
    SnapshotPage,
)
from dynamo.model.keys import register_key, table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import decode_record, encode_record, verified
from dynamo.records.record import RetryWindow, merge
from dynamo.repair.handoff.hints import PREFIX, hint_key
from dynamo.strong.acceptor import as_first
from dynamo_client.backups.manifest import Manifest, new_snapshot
from dynamo_client.backups.progress import Progress
from dynamo_client.database import Database

PAGE_TIMEOUT_MS = 10_000.0
"""How long a node may take for one page."""

_FIRST = ItemKey(b"")


class Nodes:
    """Those that a snapshot is taken of."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self.lacking: dict[str, str] = {}
        """Who cannot tell all that it holds, and why."""
        self._spared = min((table.w_least for table in db.view().tables.values()), default=1)

    async def begin(self, node: NodeId) -> SnapshotBegun | None:
        """Have a node keep what it holds now; None if it does not answer."""
        try:
            begun: SnapshotBegun = await self._db.ask(node, BEGIN_SNAPSHOT, SNAPSHOT_BEGUN)
        except DynamoError as error:
            self.lacks(node, str(error))
            return None
        if begun.lacking:
            self.lacks(node, f"rebuilds {begun.lacking} partitions")
        return begun

    async def page(self, node: NodeId, after: ItemKey, until: ItemKey) -> SnapshotPage | None:
        """What it held, page by page; None if it is lost."""
        try:
            page: SnapshotPage = await self._db.ask(
                node, READ_SNAPSHOT, SNAPSHOT_PAGE, after, until, timeout_ms=PAGE_TIMEOUT_MS
            )
        except DynamoError as error:
            self.lacks(node, str(error))
            return None
        if page.damaged:
            self.lacks(node, f"{page.damaged} records are damaged there")
        return page

    async def end(self, node: NodeId) -> None:
        """All was read; a node that does not hear it notices by itself."""
        with suppress(DynamoError):
            await self._db.ask(node, READ_SNAPSHOT, SNAPSHOT_PAGE, _FIRST, _FIRST)

    def lacks(self, node: NodeId, why: str) -> None:
        """Something that was acknowledged may be missing there. Raises Unavailable once there are
        so many such nodes that it may be missing everywhere."""
        self.lacking.setdefault(node, why)
        if len(self.lacking) >= self._spared:
            causes = tuple(self.lacking.items())
            told = f"what W={self._spared} nodes acknowledged may be only where it cannot be read"
            raise Failure(Code.NOT_SERVING, told, causes=causes).error()


class Run:
    """Records of one node that are in the order of their items."""

    def __init__(self, nodes: Nodes, node: NodeId, prefix: bytes = b"") -> None:
        """`prefix`: what stands before the items' keys: those of hints."""
        self._nodes, self._node, self._prefix = nodes, node, prefix
        self._after = ItemKey(prefix)
        self._rows: deque[tuple[ItemKey, bytes]] = deque()
        self.has_more = True

    @property
    def last(self) -> ItemKey | None:
        """The last item that was read; None if none waits."""
        return self._rows[-1][0] if self._rows else None

    async def read(self) -> None:
        """The next page."""
        until = ItemKey(self._prefix + PREFIX)
        page = await self._nodes.page(self._node, self._after, until)
        if page is not None and page.items:
            start = len(self._prefix)
            self._rows.extend((ItemKey(key[start:]), record) for key, record in page.items)
            self._after = page.items[-1][0]
        self.has_more = page is not None and not page.last

    def upto(self, key: ItemKey | None) -> list[tuple[ItemKey, bytes]]:
        """Take the records of all items up to one (None: all)."""
        taken = []
        while self._rows and (key is None or self._rows[0][0] <= key):
            taken.append(self._rows.popleft())
        return taken


async def take(db: Database, name: str, said: Progress) -> Manifest:
    """Make the snapshot in a new directory. Raises DynamoError."""
    view, nodes = db.view(), Nodes(db)
    begun = await asyncio.gather(*map(nodes.begin, view.rings.members))
    here = {node: told for node, told in zip(view.rings.members, begun, strict=True) if told}
    if any(told.epoch != view.ring.epoch for told in here.values()):
        raise Failure(Code.WRONG_RING, "the members are changing; try again").error()
    manifest = Manifest(
        taken=datetime.now(UTC).isoformat(timespec="seconds"),
        cluster=db.fingerprint(),
        partitions=view.ring.partitions,
        tables=[asdict(table) for table in view.tables.values()],
        writers={node: told.actor for node, told in here.items()},
        lacking=nodes.lacking,
    )
    runs = [Run(nodes, node) for node in here]
    runs += [Run(nodes, node, register_key(_FIRST)) for node in here]
    runs += [
        Run(nodes, node, hint_key(owner, _FIRST))
        for node, told in here.items()
        for owner in told.hinted
    ]
    with new_snapshot(name, manifest) as records:
        async for key, copies in _items(runs):
            if (table := view.tables.get(table_of_key(key))) is not None:
                records.write(key, joined(copies, table, view.window))
                said.add()
        await asyncio.gather(*map(nodes.end, here))
    return records.described(manifest)


async def _items(runs: Sequence[Run]) -> AsyncIterator[tuple[ItemKey, list[bytes]]]:
    """Each item once, in order, with all that differs of its copies."""
    while True:
        empty = [run for run in runs if run.has_more and run.last is None]
        await asyncio.gather(*(run.read() for run in empty))
        waiting = [run for run in runs if run.last is not None]
        if not waiting:
            return
        # Behind the last item of a page others may follow that another run has already.
        upto = min((run.last for run in waiting if run.has_more and run.last), default=None)
        rows = in_order(*(run.upto(upto) for run in waiting), key=itemgetter(0))
        for key, copies in groupby(rows, itemgetter(0)):
            yield key, [*dict.fromkeys(record for _, record in copies)]


def joined(copies: Sequence[bytes], table: TableConfig, window: RetryWindow) -> bytes:
    """What all copies of an item know together. Raises CorruptData."""
    if table.is_strong:
        return as_first(copies)
    if not all(map(verified, copies)):
        raise CorruptData("a node sent a record whose digest does not fit its bytes")
    if len(copies) == 1:
        return copies[0]
    whole, *others = map(decode_record, copies)
    for other in others:
        whole = merge(whole, other, table.conflict_rule, window)
    return encode_record(whole)
