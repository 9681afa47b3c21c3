"""What a node holds at one moment, told page by page to a client that keeps it (decision 032).

BeginSnapshot ─▶ the store is pinned: all that was acknowledged before is in it
ReadSnapshot ──▶ records in key order, hints included; writes go on meanwhile

Nodes do not begin in the same moment. What one that begins later gives to an owner that has begun,
and drops, would be in neither: so until the first page is read, and all have begun, an owner takes
no hints and nothing from former owners (`is_beginning`).

Bound: one snapshot at a time, because what is pinned costs memory and disk. It ends with the client
that reads it, after IDLE_MS of silence, or when owners change.
"""

from collections import deque
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Any

from dynamo.component import Component, Handler
from dynamo.errors import Code, CorruptData, Failure
from dynamo.merkle.tree import ROOT
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.snapshot import (
    DIGESTS_RESPONSE,
    SNAPSHOT_BEGUN,
    SNAPSHOT_PAGE,
    BeginSnapshot,
    DigestsRequest,
    DigestsResponse,
    ReadSnapshot,
    SnapshotBegun,
    SnapshotPage,
)
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import Pinned
from dynamo.repair.anti_entropy.trees import Trees

PAGE_ITEMS_MAX = 256
"""Records in one page. Raising it: fewer questions, longer pauses of the event loop; lowering it:
the reverse."""
PAGE_BYTES_MAX = 1 << 20
"""The same in bytes; one record is sent whatever its size."""
ROWS_AT_ONCE = 32
"""Records read at once, for they may be large."""
PAGE_MS = 4.0
"""What a page takes of a node, about: with a share s of it the next waits for PAGE_MS (1/s - 1)."""
READS_MAX = 256
"""Pages that may be asked for at once: one for the items, and one for each owner of hints."""
IDLE_MS = 60_000.0
"""Who reads nothing for so long has gone."""
BEGINNING = "a snapshot begins"
"""Why an owner takes for a moment nothing that others would drop then."""


class Snapshots(Component):
    """Those of one node."""

    kind = "snapshot"
    serves = frozenset((BeginSnapshot, ReadSnapshot, DigestsRequest))

    def __init__(
        self,
        store: Trees,
        epoch: int,
        actor: Actor,
        ready: AbstractSet[PartitionId],
        hinted: Callable[[], Iterable[NodeId]],
    ) -> None:
        """`ready`: the partitions that count, at any moment; `hinted`: for whom hints are kept."""
        self._store, self._epoch, self._actor = store, epoch, actor
        self._ready, self._hinted = ready, hinted
        self._pinned: Pinned | None = None
        self._reader: Source = -1
        self._asked: deque[ReadSnapshot] = deque()
        self._heard_ms = self._next_ms = 0.0
        self._pause_ms = 0.0
        self.is_beginning = False
        """Whether other nodes may not have begun theirs."""

    def pace(self, share: float) -> None:
        """Take this share (above 0, at most 1) of what is taken at full pace."""
        self._pause_ms = PAGE_MS * (1 / share - 1)

    def handlers(self) -> dict[type[Any], Handler]:
        """What a client asks."""
        return {BeginSnapshot: self._begin, ReadSnapshot: self._read, DigestsRequest: self._digests}

    def gone(self, client: int) -> None:
        """Who was reading has closed its connection."""
        if client == self._reader:
            self._end()

    def give_up(self, now_ms: float) -> list[Effect]:
        """Owners change: what each has at its own moment might miss what moves between them."""
        refused: list[Effect] = [self._refused(self._reader, asked.id) for asked in self._asked]
        self._end()
        return refused

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """The next page, if it is time for it."""
        if self._pinned is not None and now_ms - self._heard_ms >= IDLE_MS:
            self._end()
        if not self._asked or now_ms < self._next_ms:
            return []
        self._next_ms = now_ms + self._pause_ms
        return [self._page(self._asked.popleft())]

    def deadline(self) -> float | None:
        """The next page, or the end of patience."""
        if self._pinned is None:
            return None
        return self._next_ms if self._asked else self._heard_ms + IDLE_MS

    def validate(self) -> None:
        """Assert the bounds."""
        assert len(self._asked) <= READS_MAX, "too many pages are asked for"
        assert self._pinned is not None or not self._asked, "pages are asked for of nothing"

    def status(self, now_ms: float) -> dict[str, Any]:
        """Whether one is being read."""
        return {"snapshots_read": int(self._pinned is not None)}

    def _begin(self, source: Source, asked: BeginSnapshot, now: Instant) -> list[Effect]:
        if self._pinned is not None and source != self._reader:
            busy = Failure(Code.OVERLOADED, "another client reads a snapshot of this node")
            return [Send(source, failed(asked.id, busy))]
        self._end()
        self._pinned, self._reader = self._store.pinned(), source
        self.is_beginning = True
        self._heard_ms = now.monotonic_ms
        lacking = {partition for partition, _ in self._store.names()} - self._ready
        told = (self._epoch, self._actor, len(lacking), tuple(self._hinted()))
        return [Send(source, SnapshotBegun(SNAPSHOT_BEGUN, asked.id, *told))]

    def _read(self, source: Source, asked: ReadSnapshot, now: Instant) -> list[Effect]:
        if self._pinned is None or source != self._reader or len(self._asked) == READS_MAX:
            return [self._refused(source, asked.id)]
        self._heard_ms, self.is_beginning = now.monotonic_ms, False
        if not asked.until:
            self._end()
            return [Send(source, SnapshotPage(SNAPSHOT_PAGE, asked.id, (), True, 0))]
        self._asked.append(asked)
        return self.advance(set(), now.monotonic_ms)

    def _refused(self, source: Source, id: int) -> Send:
        gone = Failure(
            Code.NOT_SERVING, "the snapshot was given up: owners change, or time is over"
        )
        return Send(source, failed(id, gone))

    def _page(self, asked: ReadSnapshot) -> Send:
        pinned, after = self._pinned, asked.after
        assert pinned is not None, "pages are asked for of what is pinned"
        items: list[tuple[ItemKey, bytes]] = []
        size, last = 0, False
        try:
            while len(items) < PAGE_ITEMS_MAX and size < PAGE_BYTES_MAX and not last:
                rows = pinned.scan(after, asked.until, ROWS_AT_ONCE)
                last = len(rows) < ROWS_AT_ONCE
                for key, record in rows:
                    size += len(key) + len(record)
                    if items and size > PAGE_BYTES_MAX:
                        last = False
                        break
                    items.append((key, record))
                    after = key
        except CorruptData as error:
            return Send(self._reader, failed(asked.id, Failure(Code.CORRUPT_DATA, str(error))))
        page = SnapshotPage(SNAPSHOT_PAGE, asked.id, tuple(items), last, pinned.damaged)
        return Send(self._reader, page)

    def _end(self) -> None:
        if self._pinned is not None:
            self._pinned.close()
        self._pinned, self._reader, self.is_beginning = None, -1, False
        self._asked.clear()

    def _digests(self, source: Source, asked: DigestsRequest, now: Instant) -> list[Effect]:
        trees = [(name, self._store.tree(name)) for name in sorted(self._store.names())]
        digests = tuple((*name, tree.hash(ROOT)) for name, tree in trees if tree is not None)
        growing = self._store.ungrown()
        return [Send(source, DigestsResponse(DIGESTS_RESPONSE, asked.id, digests, growing))]
