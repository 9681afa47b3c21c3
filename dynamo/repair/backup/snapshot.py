"""Serves a point-in-time view of the store, hints included, page by page.

Nodes pin their stores at different moments. A record that an unpinned node hands to a pinned one
and then drops would be in neither view. An owner therefore refuses hints and former-owner handoffs
until the first page is read, by which time all nodes have pinned. For the same time it accepts
no value for a transactional table (design/transactions.md#snapshots).

A pinned view costs memory and disk, so there is at most one. It is released when its client
disconnects, or sends nothing for IDLE_MS. Writes and ring changes continue meanwhile.

See design/backups.md#snapshots.
"""

from collections import deque
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from hmac import compare_digest
from typing import Any

from dynamo.component import Handler, PacedComponent
from dynamo.config import TableConfig
from dynamo.errors import Code, CorruptData, Failure
from dynamo.merkle.tree import ROOT
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.registry import Message
from dynamo.messages.snapshot import (
    DIGESTS_RESPONSE,
    HOLD_MS,
    NONCE_BYTES,
    SNAPSHOT_BEGUN,
    SNAPSHOT_PAGE,
    SNAPSHOT_SURVEY,
    BeginSnapshot,
    DigestsRequest,
    DigestsResponse,
    FetchSnapshot,
    HashSnapshot,
    JoinSnapshot,
    ReadSnapshot,
    SelectTables,
    SnapshotBegun,
    SnapshotPage,
    SnapshotSurvey,
    SurveySnapshot,
)
from dynamo.model.keys import is_register_key
from dynamo.model.system_tables import is_transactional
from dynamo.model.types import Actor, Instant, NodeId, PartitionId
from dynamo.pacing import Pace
from dynamo.ports import Pinned, ViewAbandoned
from dynamo.repair.anti_entropy.trees import MerkleStore, MerkleTrees
from dynamo.repair.backup.pages import PAGE_ITEMS_MAX, fetch_records, hash_records, read_records
from dynamo.repair.backup.pinned_trees import PinnedTrees
from dynamo.repair.backup.selection import SelectedTables

READS_MAX = 1024
"""Pending page requests. Each process of a client needs two, and one per hinted owner."""
IDLE_MS = 60_000.0
"""Idle time after which a snapshot is released. A client that is busy reads empty pages."""
BEGINNING = "a snapshot begins"
"""Refusal cause for handoffs while the nodes are pinning their stores."""
NONCES = "backup nonces"
"""Metadata name of the latest backups' nonces. A revert to an earlier state removes a nonce."""
KEPT_NONCES = 1024
"""Lowering it: a backup reads all records after fewer backups to other locations."""

_PageRequest = ReadSnapshot | FetchSnapshot | HashSnapshot | SurveySnapshot


@dataclass
class _View:
    """A pinned view and its readers. It outlives the kernel that opened it."""

    pinned: Pinned
    trees: PinnedTrees
    owner: Source
    lacking: set[PartitionId]
    """The partitions that are incomplete in it."""
    last_request_ms: float
    token: bytes = b""
    joined: set[Source] = field(default_factory=set)
    pending: deque[tuple[Source, _PageRequest]] = field(default_factory=deque)


class SnapshotService(PacedComponent):
    pace = Pace("snapshot", duty=0.15)
    """A backup reads on all nodes at once, so no quorum avoids its steps."""

    def __init__(
        self,
        store: MerkleStore,
        registers: MerkleTrees,
        epoch: Callable[[], int],
        actor: Actor,
        ready: AbstractSet[PartitionId],
        hinted: Callable[[], Iterable[NodeId]],
        wrap_view: Callable[[Pinned], Pinned],
        previous: SnapshotService | None,
    ) -> None:
        """`ready` is the live set of readable partitions; `hinted` lists the owners with hints.
        `wrap_view` adjusts the registers of a new view."""
        self._wrap_view, self._registers = wrap_view, registers
        self._store, self._epoch, self._actor = store, epoch, actor
        self._ready, self._hinted = ready, hinted
        self._view: _View | None = previous._view if previous else None
        self.is_beginning = False
        """Whether other nodes may not have pinned their stores yet."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            BeginSnapshot: self._begin,
            SelectTables: self._select,
            JoinSnapshot: self._join,
            ReadSnapshot: self._read,
            FetchSnapshot: self._read,
            HashSnapshot: self._read,
            SurveySnapshot: self._read,
            DigestsRequest: self._digests,
        }

    def holds(self, table: TableConfig, now_ms: float) -> str:
        """Return why a strong table must accept no value now, or an empty string."""
        view = self._view
        is_held = view and self.is_beginning and now_ms < view.last_request_ms + HOLD_MS
        return BEGINNING if is_held and is_transactional(table.name) else ""

    def client_disconnected(self, client: int) -> None:
        if self._view is not None:
            self._view.joined.discard(client)
            if client == self._view.owner:
                self._release()

    def fail_in_flight(self, now_ms: float) -> list[Effect]:
        """Until all nodes have pinned, the views could miss data that a ring change moves."""
        if self.is_beginning:
            self._release()
        return []

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Release an idle snapshot, or send the next page if it is due."""
        if self._view is not None and now_ms >= self._view.last_request_ms + IDLE_MS:
            self._release()
        if self._view is None or not self._view.pending or not self.job.has_time():
            return []
        source, request = self._view.pending.popleft()
        try:
            return [Send(source, self._build_page(self._view, request))]
        except (CorruptData, ViewAbandoned) as error:
            code = Code.CORRUPT_DATA if isinstance(error, CorruptData) else Code.NOT_SERVING
            return [Send(source, failed(request.id, Failure(code, str(error))))]

    def deadline(self) -> float | None:
        if self._view is None:
            return None
        return self._view.last_request_ms + (0.0 if self._view.pending else IDLE_MS)

    def validate(self) -> None:
        assert not self._view or len(self._view.pending) <= READS_MAX, "too many page requests"

    def status(self, now_ms: float) -> dict[str, Any]:
        view = self._view
        lacking = {"snapshot_lacking": sorted(view.lacking)} if view and view.lacking else {}
        return {"snapshots_read": int(view is not None), **lacking}

    def _begin(self, source: Source, request: BeginSnapshot, now: Instant) -> list[Effect]:
        if self._view is not None and source != self._view.owner:
            busy = Failure(Code.OVERLOADED, "another client is reading a snapshot; retry later")
            return [Send(source, failed(request.id, busy))]
        self._release()
        self._view = _View(
            self._wrap_view(self._store.pinned()),
            PinnedTrees(self._store, self._registers, self._ready),
            owner=source,
            lacking={partition for partition, _ in self._store.names()} - self._ready,
            last_request_ms=now.monotonic_ms,
        )
        self.is_beginning = True
        response = SnapshotBegun(
            SNAPSHOT_BEGUN,
            request.id,
            self._epoch(),
            self._actor,
            len(self._view.lacking),
            tuple(self._hinted()),
        )
        return [Send(source, response)]

    def _select(self, source: Source, request: SelectTables, now: Instant) -> list[Effect]:
        view = self._view
        if view is None or source != view.owner or isinstance(view.pinned, SelectedTables):
            return _refuse(source, request.id)
        view.pinned = SelectedTables(view.pinned, request.tables)
        view.trees.select(request.tables)
        return _confirm(source, request.id)

    def _join(self, source: Source, request: JoinSnapshot, now: Instant) -> list[Effect]:
        view = self._view
        if view is not None and source == view.owner:
            view.token = request.token
        elif view is not None and compare_digest(view.token, request.token):
            view.joined.add(source)
        else:
            return _refuse(source, request.id)
        return _confirm(source, request.id)

    def _read(self, source: Source, request: _PageRequest, now: Instant) -> list[Effect]:
        view = self._view
        if view is None or (source != view.owner and source not in view.joined):
            return _refuse(source, request.id)
        if isinstance(request, ReadSnapshot) and not request.until:
            self._release()
            return _confirm(source, request.id)
        if len(view.pending) == READS_MAX:
            return _refuse(source, request.id)
        view.last_request_ms, self.is_beginning = now.monotonic_ms, False
        view.pending.append((source, request))
        return self.advance(set(), now.monotonic_ms)

    def _build_page(self, view: _View, request: _PageRequest) -> Message:
        if isinstance(request, ReadSnapshot):
            return read_records(view.pinned, request)
        if isinstance(request, FetchSnapshot):
            return fetch_records(view.pinned, request)
        if isinstance(request, HashSnapshot):
            trees = self._registers if is_register_key(request.prefix) else self._store
            return hash_records(view.pinned, request, trees.hash_item)
        roots = () if request.after else view.trees.pack_roots()
        runs, resume = view.trees.list_unhashed(view.pinned, request.after, PAGE_ITEMS_MAX)
        nonces = b"" if request.after else self._log_nonce(request.nonce)
        return SnapshotSurvey(
            SNAPSHOT_SURVEY, request.id, roots, runs, resume, view.pinned.damaged, nonces
        )

    def _log_nonce(self, nonce: bytes) -> bytes:
        """Return the earlier ones. No sync is needed: a lost nonce only makes a backup slower."""
        try:
            earlier = self._store.get_meta(NONCES) or b""
        except CorruptData:
            earlier = b""
        self._store.put_meta(NONCES, (earlier + nonce)[-KEPT_NONCES * NONCE_BYTES :])
        return earlier

    def _release(self) -> None:
        if self._view is not None:
            self._view.pinned.close()
        self._view, self.is_beginning = None, False

    def _digests(self, source: Source, request: DigestsRequest, now: Instant) -> list[Effect]:
        trees = [(name, self._store.tree(name)) for name in sorted(self._store.names())]
        digests = tuple((*name, tree.hash(ROOT)) for name, tree in trees if tree is not None)
        growing = self._store.unbuilt_count()
        return [Send(source, DigestsResponse(DIGESTS_RESPONSE, request.id, digests, growing))]


def _confirm(source: Source, id: int) -> list[Effect]:
    return [Send(source, SnapshotPage(SNAPSHOT_PAGE, id, (), True, 0))]


def _refuse(source: Source, id: int) -> list[Effect]:
    cause = "a restart, a closed connection, a ring change or a timeout"
    failure = Failure(Code.NOT_SERVING, f"the snapshot was aborted by {cause}; start it again")
    return [Send(source, failed(id, failure))]
