"""Take a snapshot by merging a point-in-time view of every node, item by item.

n1 ── pinned ── pages in key order ─┐
n2 ── pinned ── pages in key order ─┼─▶ all copies of an item ─▶ their join ─▶ a file
n3 ── pinned ── hints for n1 ───────┘

Invariant: the snapshot has every write that W owners acknowledged before it began, because fewer
than W owners of any partition are unreadable. For a strong item, the highest accepted ballot wins.
With regions, `regions.plan` chooses the tables and nodes, and the manifest lists the exceptions.
"""

import asyncio
from collections.abc import (
    AsyncIterator,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from datetime import UTC, datetime
from functools import reduce
from typing import NamedTuple
from weakref import WeakSet

from dynamo.encryption.keyring import Keyring
from dynamo.errors import (
    AccessDenied,
    Code,
    DynamoError,
    Failure,
    InvalidRequest,
    Overloaded,
    Unavailable,
)
from dynamo.messages.snapshot import (
    BEGIN_SNAPSHOT,
    HOLD_MS,
    READ_SNAPSHOT,
    SELECT_TABLES,
    SNAPSHOT_BEGUN,
    SNAPSHOT_PAGE,
    TRANSACTION_CATALOG,
    SnapshotBegun,
)
from dynamo.model.keys import (
    REGISTERS,
    item_of_register,
)
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.operations.scheduler import ASYNCIO
from dynamo.repair.handoff.hints import hint_key
from dynamo.strong.gc.floors import FLOORS_ROW, decode_floors, merge_floors
from dynamo.toolkit.inputs.errors import warn
from dynamo.toolkit.process.files import BUFFER_BYTES
from dynamo.toolkit.process.tasks import finish_in_thread
from dynamo_client._cluster.statuses import Statuses, fetch_statuses
from dynamo_client._cluster.view import View
from dynamo_client.backups.regions.plan import ALL, Planner, RegionFilter
from dynamo_client.backups.regions.scope import Scope, describe_gaps
from dynamo_client.backups.regions.survey import (
    find_own_region,
    list_away,
    wait_for_arrivals,
)
from dynamo_client.backups.snapshots.coverage import EXPOSED, MAY_HAVE_DELETED, Coverage
from dynamo_client.backups.snapshots.manifest import (
    VERSION_FLOOR,
    Manifest,
    RecordWriter,
    new_snapshot,
)
from dynamo_client.backups.snapshots.merger import Merger
from dynamo_client.backups.snapshots.restarts import ViewsLost, repeat_after_restarts
from dynamo_client.backups.snapshots.runs import Area
from dynamo_client.backups.snapshots.table_settings import save_tables
from dynamo_client.backups.snapshots.views import PAGE_TIMEOUT_MS, ViewReader
from dynamo_client.backups.users import export_users
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress

KEEPALIVE_S = 15.0
"""How often each node is told that its view is still needed: a quarter of the nodes' patience."""
EPOCH_PAUSES_S = (0.1, 0.5, 2.0)
"""Before each further attempt to pin all nodes at one epoch; any table change starts a new one."""

_Record = tuple[ItemKey, bytes]

_FIRST, _BEFORE_ALL_ITEMS = ItemKey(b""), ItemKey(b"\x00")
_FLOORS = item_of_register(FLOORS_ROW)
_reading: WeakSet[Database] = WeakSet()
"""The clients with a snapshot in progress. Nodes would let a second one replace its views."""


class _Pins(NamedTuple):
    begun: dict[NodeId, SnapshotBegun]
    sources: list[NodeId]
    """The nodes to read."""
    scope: Scope | None


class SnapshotSources(ViewReader):
    """Pins the nodes' views, keeps them, and tracks which are incomplete."""

    def __init__(self, db: Database, only: Collection[str] | None = None) -> None:
        super().__init__(db)
        self.only = only
        self.coverage = Coverage(db.view())
        self._begun: dict[NodeId, object] = {}
        """The link that holds each view. It may open only during the request."""
        self._keepalive: asyncio.Task[None] | None = None

    def add_unreadable(self, node: NodeId, reason: str) -> None:
        """Raises Unavailable if a write could then be missed."""
        super().add_unreadable(node, reason)
        self.coverage.add_unreadable(node, reason)

    def list_disconnected(self) -> list[NodeId]:
        """Return the nodes whose views have ended with their links."""
        return sorted(
            node for node, link in self._begun.items() if self._find_link(node) is not link
        )

    async def pin(self, nodes: Sequence[NodeId]) -> dict[NodeId, SnapshotBegun]:
        """Pin the nodes in the way that the cluster's tables need."""
        has_transactions = TRANSACTION_CATALOG in self._db.view().by_name
        return await (self.begin_together if has_transactions else self.begin_all)(nodes)

    async def begin_all(
        self, nodes: Sequence[NodeId], timeout_ms: float | None = None
    ) -> dict[NodeId, SnapshotBegun]:
        """Pin the nodes' current data, and return the responses of those that did."""
        # An error is raised only once all calls have ended, so that none pins a node later.
        begun = await ASYNCIO.gather(self.begin(node, timeout_ms) for node in nodes)
        return {node: response for node, response in zip(nodes, begun, strict=True) if response}

    async def begin_together(self, nodes: Sequence[NodeId]) -> dict[NodeId, SnapshotBegun]:
        """Pin views in which no write of a transactional table lacks one that preceded it.

        The first round stops those writes on every node, the second pins what was written before,
        and the first page lets them continue (design/transactions.md#snapshots).
        """
        calls = self._db._require_router().calls
        started_ms = calls.now_ms()
        # A hold ends with the link that carried it.
        links = {node: self._begun[node] for node in await self.begin_all(nodes, HOLD_MS / 3)}
        pinned = await self.begin_all([*links], HOLD_MS / 3)
        is_late = calls.now_ms() - started_ms > 0.9 * HOLD_MS
        if is_late or any(not links[n] or self._find_link(n) is not links[n] for n in pinned):
            problem = "transactions resumed before every node had begun the snapshot; try again"
            raise Failure(Code.NOT_SERVING, problem).error()
        return pinned

    async def resume_writes(self, pinned: Mapping[NodeId, SnapshotBegun]) -> None:
        """End the holds with a first page, and find out which partitions the nodes lack."""
        self._keepalive = asyncio.create_task(self._keep_alive())
        await ASYNCIO.gather(self.page(node, _FIRST, _BEFORE_ALL_ITEMS) for node in pinned)
        rebuilding = [node for node, begun in pinned.items() if begun.lacking]
        statuses = await fetch_statuses(self._db) if rebuilding else {}
        for node in rebuilding:
            partitions: Collection[int] = (
                statuses[node].snapshot_lacking if node in statuses else ()
            )
            if len(partitions) != pinned[node].lacking:  # Its status is missing or newer.
                partitions = range(self._db.ring().partitions)
            reason = f"rebuilding {pinned[node].lacking} partitions"
            self.coverage.add_rebuilding(node, partitions, reason)

    async def begin(self, node: NodeId, timeout_ms: float | None = None) -> SnapshotBegun | None:
        """Pin a node's current data. Return None if that fails."""
        try:
            begun: SnapshotBegun = await self._db.ask(
                node, BEGIN_SNAPSHOT, SNAPSHOT_BEGUN, timeout_ms=timeout_ms
            )
        except AccessDenied:
            raise
        except DynamoError as error:
            if isinstance(error, Overloaded) and self._db.ring().regions:
                raise  # Its region would pass for lost.
            try:
                self.coverage.add_unreadable(node, str(error))
            except Unavailable as shortage:  # A busy node is no reason to look for failed ones.
                raise (error if isinstance(error, Overloaded) else shortage) from None
            return None
        self._begun[node] = self._find_link(node)
        return begun

    async def select(self, tables: Mapping[NodeId, tuple[TableId, ...]]) -> list[NodeId]:
        """Restrict each pinned node to its tables, release the others, and return those to read."""
        selected = set()
        if self.only is not None:
            ids = {table.id for table in self._db.view().tables.values() if table.name in self.only}
            tables = {node: tuple(ids.intersection(each)) for node, each in tables.items()}

        async def select(node: NodeId) -> None:
            if node not in tables:
                await self._end(node)
                return
            try:
                await self._db.ask(
                    node, SELECT_TABLES, SNAPSHOT_PAGE, tables[node], timeout_ms=PAGE_TIMEOUT_MS
                )
            except Unavailable as error:
                self.coverage.add_unreadable(node, str(error))
            else:
                selected.add(node)

        await ASYNCIO.gather(map(select, sorted(self._begun)))
        return sorted(selected)

    async def end_all(self) -> None:
        """Release the pinned views. If a request is lost, the node releases its view on its own."""
        if self._keepalive is not None:
            self._keepalive.cancel()
        await asyncio.gather(*map(self._end, sorted(self._begun)))

    async def _end(self, node: NodeId) -> None:
        self._begun.pop(node, None)
        await self._notify(node, _FIRST)

    async def _keep_alive(self) -> None:
        """A failure here does not count, because the node may have nothing left to read."""
        while True:
            await asyncio.sleep(KEEPALIVE_S)
            nodes = sorted(self._begun.keys() - self.failed)
            await asyncio.gather(
                *(self._notify(n, _BEFORE_ALL_ITEMS, PAGE_TIMEOUT_MS) for n in nodes)
            )

    async def _notify(self, node: NodeId, until: ItemKey, timeout_ms: float | None = None) -> None:
        with suppress(DynamoError):
            await self._db.ask(
                node, READ_SNAPSHOT, SNAPSHOT_PAGE, _FIRST, until, timeout_ms=timeout_ms
            )

    def _find_link(self, node: NodeId) -> object:
        router = self._db._require_router()
        peer = router.links.relayed.get(node) or router.peer(node)
        return peer and peer.link


class Snapshot(NamedTuple):
    """The pinned nodes, and the cluster as it was then."""

    manifest: Manifest
    nodes: SnapshotSources
    merger: Merger
    view: View
    statuses: Statuses

    async def read_records(self) -> AsyncIterator[tuple[ItemKey, bytes]]:
        """Yield the merged records in key order, and add the version floors to the manifest."""
        async for key, copies in self.merger.read_range(self.nodes, _FIRST, REGISTERS[0]):
            if key == _FLOORS:
                _save_floors(self.manifest, copies)
            elif (record := self.merger.build_record(key, copies)) is not None:
                yield key, record

    async def read_floors(self) -> None:
        """Only add the version floors to the manifest."""
        async for key, copies in self.merger.read_range(self.nodes, _FIRST, _FLOORS + b"\x00"):
            if key == _FLOORS:
                _save_floors(self.manifest, copies)


async def take_snapshot(
    db: Database,
    name: str,
    progress: Progress,
    keyring: Keyring | None = None,
    from_regions: RegionFilter = None,
) -> Manifest:
    """Write a snapshot to a new directory. Raises DynamoError."""

    async def attempt() -> Manifest:
        progress.count = 0
        async with read_snapshot(db, from_regions) as (manifest, records):
            users = await export_users(db, manifest.writers, name, keyring is not None)
            with ExitStack() as stack:
                directory = new_snapshot(name, manifest, keyring, users)
                writer = await finish_in_thread(stack.enter_context, directory)
                async for batch in _group_records(records):
                    await finish_in_thread(_write_records, writer, batch)
                    progress.add(len(batch))
        return writer.complete_manifest(manifest)

    return await repeat_after_restarts(db, attempt)


async def _group_records(records: AsyncIterator[_Record]) -> AsyncIterator[list[_Record]]:
    batch: list[_Record] = []
    size = 0
    async for key, record in records:
        batch.append((key, record))
        size += len(key) + len(record)
        if size >= BUFFER_BYTES:
            yield batch
            batch = []
            size = 0
    yield batch


def _write_records(writer: RecordWriter, records: list[_Record]) -> None:
    """On the event loop, a slow disk would stop the keepalives, and the nodes end their views."""
    for key, record in records:
        writer.write(key, record)


@asynccontextmanager
async def read_snapshot(
    db: Database,
    from_regions: RegionFilter = None,
    *,
    only: Collection[str] | None = None,
    keeps_ballots: bool = False,
) -> AsyncIterator[tuple[Manifest, AsyncIterator[tuple[ItemKey, bytes]]]]:
    """Like `open_snapshot`, but yield the manifest and the merged records in key order."""
    async with open_snapshot(db, from_regions, only=only, keeps_ballots=keeps_ballots) as snapshot:
        yield snapshot.manifest, snapshot.read_records()


@asynccontextmanager
async def open_snapshot(
    db: Database,
    from_regions: RegionFilter = None,
    *,
    only: Collection[str] | None = None,
    keeps_ballots: bool = False,
) -> AsyncIterator[Snapshot]:
    """Pin every node for as long as the block runs. Raises DynamoError.

    The manifest has no totals, and its `lacking` and version floors are filled in while
    the records are read. `only` names the tables whose records are read.
    With `keeps_ballots`, a register has its ballot as its promise, which restores ignore.
    """
    if db in _reading:
        raise Failure(Code.OVERLOADED, "this client is reading a snapshot; retry later").error()
    _reading.add(db)
    try:
        statuses = await fetch_statuses(db)
        _refuse_unfinished_restore(statuses)
        for pause_s in (*EPOCH_PAUSES_S, None):
            nodes = SnapshotSources(db, only)
            try:
                if begun := await _begin_snapshot(
                    db, nodes, statuses, from_regions, pause_s is None, keeps_ballots
                ):
                    manifest = begun.manifest
                    with _blame_closed_links(nodes):
                        yield begun
                    _warn_of_rebuilding_sources(begun, nodes)
                    break
            finally:
                await nodes.end_all()
            if pause_s is None:
                raise Failure(Code.WRONG_RING, "the members are changing; try again").error()
            await asyncio.sleep(pause_s)
            await db.tables()  # refreshes the view
    finally:
        _reading.discard(db)
    for gap in describe_gaps(manifest.regions):
        warn("backup", gap)
    if tables := nodes.coverage.find_exposed_tables():
        warn(", ".join(tables), EXPOSED)


def _warn_of_rebuilding_sources(snapshot: Snapshot, nodes: SnapshotSources) -> None:
    """With regions or during a ring change, a snapshot can succeed although it lacks W owners."""
    merger, ring = snapshot.merger, snapshot.view.rings.ring
    tables = {
        table.name
        for node in merger.rebuilding.keys() & {area.node for area in merger.areas}
        for table in merger.tables.values()
        if any(
            merger.needs_rebuilding_owners(nodes, table, partition)
            for partition in merger.rebuilding[node].intersection(
                ring.primaries_of(node, table.placement)
            )
        )
    }
    if tables:
        warn(", ".join(sorted(tables)), MAY_HAVE_DELETED)


@contextmanager
def _blame_closed_links(nodes: SnapshotSources) -> Iterator[None]:
    try:
        yield
    except Unavailable as error:
        if lost := nodes.list_disconnected():
            raise ViewsLost(error.failure, lost) from None
        raise


def _refuse_unfinished_restore(statuses: Statuses) -> None:
    """A copy of half the data would pass for the newest backup."""
    for name, node in statuses.items():
        if node.restoring:
            problem = f"{name} has an unfinished restore; run `dynamo restore` again first"
            raise Failure(Code.NOT_SERVING, problem).error()


async def _begin_snapshot(
    db: Database,
    nodes: SnapshotSources,
    statuses: Statuses,
    from_regions: RegionFilter,
    is_last_attempt: bool,
    keeps_ballots: bool,
) -> Snapshot | None:
    """Pin the nodes. Return None if they and the client are not at one epoch."""
    view = db.view()
    if view.ring.regions:
        pins = await _pin_regions(db, nodes, statuses, from_regions, is_last_attempt)
    else:
        pins = await _pin_members(db, nodes, from_regions)
    if pins is None:
        return None
    pinned, sources, scope = pins
    skipped = scope["skipped"] if scope else {}
    manifest = Manifest(
        taken=datetime.fromtimestamp(db.time_ms() / 1000, UTC).isoformat(timespec="seconds"),
        cluster=db.fingerprint(),
        partitions=view.ring.partitions,
        tables=await save_tables(db, view, skipped),
        writers={node: response.actor for node, response in pinned.items()},
        lacking=nodes.coverage.lacking,
        regions=scope,
    )
    areas = [Area(node, prefix) for prefix in (b"", REGISTERS[0]) for node in sources]
    areas += [
        Area(node, hint_key(owner, _FIRST)) for node in sources for owner in pinned[node].hinted
    ]
    placements = {table.placement for table in view.tables.values() if nodes.coverage.rebuilding}
    merger = Merger(
        areas=areas,
        tables=view.tables,
        window=view.window,
        skipped=frozenset(skipped),
        keeps_ballots=keeps_ballots,
        unreadable=frozenset(nodes.coverage.unreadable),
        rebuilding=nodes.coverage.rebuilding,
        owners={
            n: [view.rings.owners(PartitionId(at), n) for at in range(view.ring.partitions)]
            for n in placements
        },
    )
    return Snapshot(manifest, nodes, merger, view, statuses)


async def _pin_members(
    db: Database, nodes: SnapshotSources, from_regions: RegionFilter
) -> _Pins | None:
    view = db.view()
    if from_regions not in (None, ALL):
        raise InvalidRequest("this cluster has no regions; omit --from-regions")
    pinned = await nodes.pin(view.rings.members)
    if any(response.epoch != view.ring.epoch for response in pinned.values()):
        return None
    await nodes.resume_writes(pinned)
    if nodes.only is None:
        return _Pins(pinned, [*pinned], None)
    return _Pins(pinned, await nodes.select(dict.fromkeys(pinned, tuple(view.tables))), None)


async def _pin_regions(
    db: Database,
    nodes: SnapshotSources,
    statuses: Statuses,
    from_regions: RegionFilter,
    is_last_attempt: bool,
) -> _Pins | None:
    """In the last attempt, go on without the nodes that a partition keeps at an older epoch."""
    view = db.view()
    planner = Planner(view, find_own_region(db), from_regions)
    away = [region.slot for region in list_away(view.ring, statuses)]
    arrivals = await wait_for_arrivals(db, statuses, planner.list_routes(away))
    # Waiting for these would hold up the transactions of the other regions.
    absent = view.rings.members_in(away)
    for node in planner.list_nodes():
        if node in absent:
            nodes.coverage.add_unreadable(node, "its region is unreachable")
    pinned = await nodes.pin([node for node in planner.list_nodes() if node not in absent])
    for node, begun in [*pinned.items()]:
        if begun.epoch < view.ring.epoch and is_last_attempt:
            nodes.coverage.add_unreadable(node, f"it is still at epoch {pinned.pop(node).epoch}")
        elif begun.epoch != view.ring.epoch:
            return None
    await nodes.resume_writes(pinned)
    tables, scope = planner.plan(nodes.coverage, arrivals)
    sources = await nodes.select({node: tables[node] for node in pinned if node in tables})
    return _Pins(pinned, sources, scope)


def _save_floors(manifest: Manifest, copies: Sequence[bytes]) -> None:
    """Record the highest version among each table's collected items. Raises CorruptData."""
    floors = reduce(merge_floors, map(decode_floors, copies))
    for table in manifest.tables:
        if table["id"] in floors:
            table[VERSION_FLOOR] = floors[table["id"]].changes
