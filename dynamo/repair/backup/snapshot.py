"""Serves a point-in-time view of the store, hints included, page by page (decision 032).

Nodes pin their stores at different moments. A record that an unpinned node hands to a pinned one
and then drops would be in neither view. An owner therefore refuses hints and former-owner handoffs
until the first page is read, by which time all nodes have pinned. For the same time it accepts
no value for a transactional table (decision 122).

A pinned view costs memory and disk, so there is at most one. It is released when the client
disconnects, after IDLE_MS, or on a ring change. Writes continue meanwhile.
"""

from collections import deque
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Any

from dynamo.component import Component, Handler
from dynamo.config import TableConfig
from dynamo.errors import Code, CorruptData, Failure
from dynamo.merkle.tree import ROOT
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.snapshot import (
    DIGESTS_RESPONSE,
    HOLD_MS,
    SNAPSHOT_BEGUN,
    SNAPSHOT_PAGE,
    BeginSnapshot,
    DigestsRequest,
    DigestsResponse,
    ReadSnapshot,
    SelectTables,
    SnapshotBegun,
    SnapshotPage,
)
from dynamo.model.system_tables import is_transactional
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import Pinned
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.backup.selection import SelectedTables

PAGE_ITEMS_MAX = 256
"""Records per page. Raising it saves requests; lowering it shortens event loop pauses."""
PAGE_BYTES_MAX = 1 << 20
"""Bytes per page. The first record is sent whatever its size."""
ROWS_AT_ONCE = 32
"""Records per store scan; small because records may be large."""
PAGE_MS = 4.0
"""Approximate cost of a page. At share s, pages are PAGE_MS * (1/s - 1) apart."""
READS_MAX = 256
"""Pending page requests. A client needs one for items and one per hinted owner."""
IDLE_MS = 60_000.0
"""Idle time after which a snapshot is released."""
BEGINNING = "a snapshot begins"
"""Refusal cause for handoffs while the nodes are pinning their stores."""


class SnapshotService(Component):
    kind = "snapshot"

    def __init__(
        self,
        store: MerkleStore,
        epoch: Callable[[], int],
        actor: Actor,
        ready: AbstractSet[PartitionId],
        hinted: Callable[[], Iterable[NodeId]],
        wrap_view: Callable[[Pinned], Pinned],
    ) -> None:
        """`ready` is the live set of readable partitions; `hinted` lists the owners with hints.
        `wrap_view` adjusts the registers of a new view."""
        self._wrap_view = wrap_view
        self._store, self._epoch, self._actor = store, epoch, actor
        self._ready, self._hinted = ready, hinted
        self._pinned: Pinned | None = None
        self._reader: Source = -1
        self._lacking: set[PartitionId] = set()
        """The partitions that are incomplete in the pinned view."""
        self._pending: deque[ReadSnapshot] = deque()
        self._last_request_ms = self._next_ms = 0.0
        self._pause_ms = 0.0
        self.is_beginning = False
        """Whether other nodes may not have pinned their stores yet."""

    def pace(self, share: float) -> None:
        self._pause_ms = PAGE_MS * (1 / share - 1)

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            BeginSnapshot: self._begin,
            SelectTables: self._select,
            ReadSnapshot: self._read,
            DigestsRequest: self._digests,
        }

    def holds(self, table: TableConfig, now_ms: float) -> str:
        """Return why a strong table must accept no value now, or an empty string."""
        is_held = self.is_beginning and now_ms < self._last_request_ms + HOLD_MS
        return BEGINNING if is_held and is_transactional(table.name) else ""

    def client_disconnected(self, client: int) -> None:
        if client == self._reader:
            self._release()

    def fail_in_flight(self, now_ms: float) -> list[Effect]:
        """Abort on a ring change, because the views could miss data that moves between nodes."""
        refused: list[Effect] = [
            self._refuse(self._reader, request.id) for request in self._pending
        ]
        self._release()
        return refused

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Release an idle snapshot, or send the next page if it is due."""
        if self._pinned is not None and now_ms - self._last_request_ms >= IDLE_MS:
            self._release()
        if not self._pending or now_ms < self._next_ms:
            return []
        self._next_ms = now_ms + self._pause_ms
        return [self._read_page(self._pending.popleft())]

    def deadline(self) -> float | None:
        if self._pinned is None:
            return None
        return self._next_ms if self._pending else self._last_request_ms + IDLE_MS

    def validate(self) -> None:
        assert len(self._pending) <= READS_MAX, "too many page requests"
        assert self._pinned is not None or not self._pending, "page request without a snapshot"

    def status(self, now_ms: float) -> dict[str, Any]:
        lacking = {"snapshot_lacking": sorted(self._lacking)} if self._lacking else {}
        return {"snapshots_read": int(self._pinned is not None), **lacking}

    def _begin(self, source: Source, request: BeginSnapshot, now: Instant) -> list[Effect]:
        if self._pinned is not None and source != self._reader:
            busy = Failure(Code.OVERLOADED, "another client is reading a snapshot; retry later")
            return [Send(source, failed(request.id, busy))]
        self._release()
        self._pinned, self._reader = self._wrap_view(self._store.pinned()), source
        self.is_beginning = True
        self._last_request_ms = now.monotonic_ms
        self._lacking = {partition for partition, _ in self._store.names()} - self._ready
        response = SnapshotBegun(
            SNAPSHOT_BEGUN,
            request.id,
            self._epoch(),
            self._actor,
            len(self._lacking),
            tuple(self._hinted()),
        )
        return [Send(source, response)]

    def _select(self, source: Source, request: SelectTables, now: Instant) -> list[Effect]:
        if (
            self._pinned is None
            or source != self._reader
            or isinstance(self._pinned, SelectedTables)
        ):
            return [self._refuse(source, request.id)]
        self._pinned = SelectedTables(self._pinned, request.tables)
        return [Send(source, SnapshotPage(SNAPSHOT_PAGE, request.id, (), True, 0))]

    def _read(self, source: Source, request: ReadSnapshot, now: Instant) -> list[Effect]:
        if self._pinned is None or source != self._reader or len(self._pending) == READS_MAX:
            return [self._refuse(source, request.id)]
        self._last_request_ms, self.is_beginning = now.monotonic_ms, False
        if not request.until:
            self._release()
            return [Send(source, SnapshotPage(SNAPSHOT_PAGE, request.id, (), True, 0))]
        self._pending.append(request)
        return self.advance(set(), now.monotonic_ms)

    def _refuse(self, source: Source, id: int) -> Send:
        failure = Failure(
            Code.NOT_SERVING, "the snapshot was aborted by a ring change or timeout; start it again"
        )
        return Send(source, failed(id, failure))

    def _read_page(self, request: ReadSnapshot) -> Send:
        pinned, after = self._pinned, request.after
        assert pinned is not None, "page request without a snapshot"
        items: list[tuple[ItemKey, bytes]] = []
        size, last = 0, False
        try:
            while len(items) < PAGE_ITEMS_MAX and size < PAGE_BYTES_MAX and not last:
                rows = pinned.scan(after, request.until, ROWS_AT_ONCE)
                last = len(rows) < ROWS_AT_ONCE
                for key, record in rows:
                    size += len(key) + len(record)
                    if items and size > PAGE_BYTES_MAX:
                        last = False
                        break
                    items.append((key, record))
                    after = key
        except CorruptData as error:
            return Send(self._reader, failed(request.id, Failure(Code.CORRUPT_DATA, str(error))))
        page = SnapshotPage(SNAPSHOT_PAGE, request.id, tuple(items), last, pinned.damaged)
        return Send(self._reader, page)

    def _release(self) -> None:
        if self._pinned is not None:
            self._pinned.close()
        self._pinned, self._reader, self.is_beginning = None, -1, False
        self._pending.clear()
        self._lacking.clear()

    def _digests(self, source: Source, request: DigestsRequest, now: Instant) -> list[Effect]:
        trees = [(name, self._store.tree(name)) for name in sorted(self._store.names())]
        digests = tuple((*name, tree.hash(ROOT)) for name, tree in trees if tree is not None)
        growing = self._store.unbuilt_count()
        return [Send(source, DigestsResponse(DIGESTS_RESPONSE, request.id, digests, growing))]
