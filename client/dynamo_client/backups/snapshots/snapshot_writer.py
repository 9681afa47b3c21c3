"""Take a snapshot by merging a point-in-time view of every node, item by item.

n1 ── pinned ── pages in key order ─┐
n2 ── pinned ── pages in key order ─┼─▶ all copies of an item ─▶ their join ─▶ a file
n3 ── pinned ── hints for n1 ───────┘

Invariant: the snapshot has every write that W owners acknowledged before it began, because fewer
than W owners of any partition are unreadable. For a strong item, the highest accepted ballot wins.
With regions, `regions.plan` chooses the tables and nodes, and the manifest lists the exceptions.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from functools import reduce
from heapq import merge as merge_sorted
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple, TypeVar
from weakref import WeakSet

from dynamo.config import ConflictRule
from dynamo.encryption.keyring import Keyring
from dynamo.errors import (
    AccessDenied,
    Code,
    CorruptData,
    DynamoError,
    Failure,
    InvalidRequest,
    Overloaded,
    Unavailable,
)
from dynamo.inputs.errors import warn
from dynamo.messages.snapshot import (
    BEGIN_SNAPSHOT,
    HOLD_MS,
    MARKER_SUFFIX,
    READ_SNAPSHOT,
    SELECT_TABLES,
    SNAPSHOT_BEGUN,
    SNAPSHOT_PAGE,
    TRANSACTION_CATALOG,
    SnapshotBegun,
    SnapshotPage,
)
from dynamo.model.keys import (
    ITEM_KEY_BYTES_MIN,
    REGISTERS,
    item_of_register,
    parse_item_key,
    register_key,
    table_of_key,
)
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.codec import decode_record, encode_record, has_valid_digest
from dynamo.records.record import RetryWindow, merge
from dynamo.repair.handoff.hints import PREFIX, hint_key
from dynamo.strong.acceptor import build_restored_state
from dynamo.strong.gc.floors import FLOORS_ROW, decode_floors, merge_floors
from dynamo.strong.stored import has_register
from dynamo.transactions.storage import layout
from dynamo_client._cluster.statuses import Statuses, fetch_statuses
from dynamo_client.backups.regions.plan import ALL, Planner, RegionFilter
from dynamo_client.backups.regions.scope import Scope, describe_gaps
from dynamo_client.backups.regions.survey import (
    find_own_region,
    list_away,
    wait_for_arrivals,
)
from dynamo_client.backups.snapshots.coverage import Coverage
from dynamo_client.backups.snapshots.manifest import VERSION_FLOOR, Manifest, new_snapshot
from dynamo_client.backups.snapshots.table_settings import save_tables
from dynamo_client.backups.users import export_users
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress

PAGE_TIMEOUT_MS = 10_000.0
"""How long a node may take for one page."""
EPOCH_PAUSES_S = (0.1, 0.5, 2.0)
"""Before each further attempt to pin all nodes at one epoch; any table change starts a new one."""

_FIRST, _BEFORE_ALL_ITEMS = ItemKey(b""), ItemKey(b"\x00")
_Result = TypeVar("_Result")
_reading: WeakSet[Database] = WeakSet()
"""The clients with a snapshot in progress. Nodes would let a second one replace its views."""


class _Pins(NamedTuple):
    begun: dict[NodeId, SnapshotBegun]
    sources: list[NodeId]
    """The nodes to read."""
    scope: Scope | None


class SnapshotSources:
    """Reads the nodes' pinned views and tracks which are incomplete."""

    def __init__(self, db: Database, only: Collection[str] | None = None) -> None:
        self._db, self.only = db, only
        self.coverage = Coverage(db.view())
        self._begun: set[NodeId] = set()

    async def pin(self, nodes: Sequence[NodeId]) -> dict[NodeId, SnapshotBegun]:
        """Pin the nodes in the way that the cluster's tables need."""
        has_transactions = TRANSACTION_CATALOG in self._db.view().by_name
        return await (self.begin_together if has_transactions else self.begin_all)(nodes)

    async def begin_all(
        self, nodes: Sequence[NodeId], timeout_ms: float | None = None
    ) -> dict[NodeId, SnapshotBegun]:
        """Pin the nodes' current data, and return the responses of those that did."""
        begun = await _gather_all(self.begin(node, timeout_ms) for node in nodes)
        return {node: response for node, response in zip(nodes, begun, strict=True) if response}

    async def begin_together(self, nodes: Sequence[NodeId]) -> dict[NodeId, SnapshotBegun]:
        """Pin views in which no write of a transactional table lacks one that preceded it.

        The first round stops those writes on every node, the second pins what was written before,
        and the first page lets them continue (decision 122).
        """
        router = self._db._require_router()

        def find_link(node: NodeId) -> object:
            peer = router.links.relayed.get(node) or router.peer(node)
            return peer and peer.link

        async def hold(node: NodeId) -> None:
            # The hold ends with the link that carried it, which may open only during the request.
            if await self.begin(node, HOLD_MS / 3):
                links[node] = find_link(node)

        started_ms, links = router.calls.now_ms(), dict[NodeId, object]()
        await _gather_all(map(hold, nodes))
        pinned = await self.begin_all([node for node in nodes if node in links], HOLD_MS / 3)
        is_late = router.calls.now_ms() - started_ms > 0.9 * HOLD_MS
        if is_late or any(not links[node] or find_link(node) is not links[node] for node in pinned):
            problem = "transactions resumed before every node had begun the snapshot; try again"
            raise Failure(Code.NOT_SERVING, problem).error()
        return pinned

    async def resume_writes(self, pinned: Mapping[NodeId, SnapshotBegun]) -> None:
        """End the holds with a first page, and find out which partitions the nodes lack."""
        await _gather_all(self.page(node, _FIRST, _BEFORE_ALL_ITEMS) for node in pinned)
        rebuilding = [node for node, begun in pinned.items() if begun.lacking]
        statuses = await fetch_statuses(self._db) if rebuilding else {}
        for node in rebuilding:
            partitions: Collection[int] = (
                statuses[node].snapshot_lacking if node in statuses else ()
            )
            if len(partitions) != pinned[node].lacking:  # An older release tells only how many.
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
        self._begun.add(node)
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

        await _gather_all(map(select, sorted(self._begun)))
        return sorted(selected)

    async def page(self, node: NodeId, after: ItemKey, until: ItemKey) -> SnapshotPage | None:
        """Read a page of a node's pinned data. Return None if that fails."""
        try:
            page: SnapshotPage = await self._db.ask(
                node, READ_SNAPSHOT, SNAPSHOT_PAGE, after, until, timeout_ms=PAGE_TIMEOUT_MS
            )
        except AccessDenied:
            raise
        except DynamoError as error:
            self.coverage.add_unreadable(node, str(error))
            return None
        if page.damaged:
            self.coverage.add_unreadable(node, f"{page.damaged} records are damaged there")
        return page

    async def end_all(self) -> None:
        """Release the pinned views. If a request is lost, the node releases its view on its own."""
        await asyncio.gather(*map(self._end, sorted(self._begun)))

    async def _end(self, node: NodeId) -> None:
        self._begun.discard(node)
        with suppress(DynamoError):
            await self._db.ask(node, READ_SNAPSHOT, SNAPSHOT_PAGE, _FIRST, _FIRST)


class SortedRun:
    """One node's records under one key prefix, buffered in key order."""

    def __init__(
        self, nodes: SnapshotSources, node: NodeId, prefix: bytes = b"", end: bytes = PREFIX
    ) -> None:
        """`prefix` selects hints or strong registers, and is stripped from the keys."""
        self._nodes, self._node, self._prefix = nodes, node, prefix
        self._after, self._until = ItemKey(prefix), ItemKey(prefix + end)
        self._rows: deque[tuple[ItemKey, bytes]] = deque()
        self.has_more = True

    @property
    def last(self) -> ItemKey | None:
        """The last buffered key, or None."""
        return self._rows[-1][0] if self._rows else None

    async def read(self) -> None:
        """Buffer the next page that has more than the markers of skipped tables."""
        while self.has_more and not self._rows:
            page = await self._nodes.page(self._node, self._after, self._until)
            if page is not None and page.items:
                start = len(self._prefix)
                self._rows.extend(
                    (ItemKey(key[start:]), record)
                    for key, record in page.items
                    if record
                    or len(key) - start > ITEM_KEY_BYTES_MIN
                    or not key.endswith(MARKER_SUFFIX)
                )
                self._after = page.items[-1][0]
            self.has_more = page is not None and not page.last

    def take_through(self, key: ItemKey | None) -> list[tuple[ItemKey, bytes]]:
        """Remove and return the buffered records up to and including `key` (None: all)."""
        taken = []
        while self._rows and (key is None or self._rows[0][0] <= key):
            taken.append(self._rows.popleft())
        coverage = self._nodes.coverage
        if self._prefix or self._node not in coverage.lacking:
            return taken
        # A rolled-back disk has deleted values until it is rebuilt.
        return [row for row in taken if not coverage.is_dispensable(self._node, row[0])]


async def take_snapshot(
    db: Database,
    name: str,
    progress: Progress,
    keyring: Keyring | None = None,
    from_regions: RegionFilter = None,
) -> Manifest:
    """Write a snapshot to a new directory. Raises DynamoError."""
    async with read_snapshot(db, from_regions) as (manifest, records):
        users = await export_users(db, manifest.writers, name, keyring is not None)
        with new_snapshot(name, manifest, keyring, users) as writer:
            async for key, record in records:
                writer.write(key, record)
                progress.add()
    return writer.complete_manifest(manifest)


@asynccontextmanager
async def read_snapshot(
    db: Database,
    from_regions: RegionFilter = None,
    *,
    only: Collection[str] | None = None,
    keeps_ballots: bool = False,
) -> AsyncIterator[tuple[Manifest, AsyncIterator[tuple[ItemKey, bytes]]]]:
    """Pin every node and yield the merged records in key order. Raises DynamoError.

    The manifest has no totals, and its `lacking` and version floors are filled in while
    the records are read. `only` names the tables whose records are read; it needs protocol 11.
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
                    manifest = begun[0]
                    yield begun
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
        warn(
            ", ".join(tables),
            "a write that only the missing nodes acknowledged, as fallback nodes, is not included",
        )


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
) -> tuple[Manifest, AsyncIterator[tuple[ItemKey, bytes]]] | None:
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
    end = REGISTERS[0] if scope or nodes.only is not None else PREFIX
    runs = [SortedRun(nodes, node, end=end) for node in sources]
    runs += [SortedRun(nodes, node, register_key(_FIRST)) for node in sources]
    runs += [
        SortedRun(nodes, node, hint_key(owner, _FIRST))
        for node in sources
        for owner in pinned[node].hinted
    ]

    async def merge_records() -> AsyncIterator[tuple[ItemKey, bytes]]:
        async for key, copies in _merge_runs(runs):
            if key == item_of_register(FLOORS_ROW):
                _save_floors(manifest, copies)
            elif (table := view.tables.get(table_of_key(key))) is not None:
                # Restored without a value, a register would have version 0 and hide the floor.
                if table.is_strong and not any(map(has_register, copies)):
                    continue
                if skipped and table.name == layout.CATALOG and name_items(key) in skipped:
                    continue
                if table.is_strong and keeps_ballots:
                    yield key, build_restored_state(copies, keeps_ballot=True)
                else:
                    yield key, merge_copies(copies, table.conflict_rule, view.window)

    return manifest, merge_records()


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


def name_items(catalog_key: ItemKey) -> str:
    """Return the table with the items of the transactional table that a catalog entry defines."""
    return layout.name_items(parse_item_key(catalog_key)[2][:-1].decode(errors="replace"))


async def _gather_all(calls: Iterable[Awaitable[_Result]]) -> list[_Result]:
    """Raise the first error only once all calls have ended, so that none pins a node later."""
    results = []
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
        results.append(result)
    return results


async def _merge_runs(runs: Sequence[SortedRun]) -> AsyncIterator[tuple[ItemKey, list[bytes]]]:
    """Yield each key once, in order, with its distinct records."""
    while True:
        empty = [run for run in runs if run.has_more and run.last is None]
        await asyncio.gather(*(run.read() for run in empty))
        waiting = [run for run in runs if run.last is not None]
        if not waiting:
            return
        # Stop at the earliest page end: later keys may have copies that are not read yet.
        upto = min((run.last for run in waiting if run.has_more and run.last), default=None)
        rows = merge_sorted(*(run.take_through(upto) for run in waiting), key=itemgetter(0))
        for key, copies in groupby(rows, itemgetter(0)):
            yield key, [*dict.fromkeys(record for _, record in copies)]


def _save_floors(manifest: Manifest, copies: Sequence[bytes]) -> None:
    """Record the highest version among each table's collected items. Raises CorruptData."""
    floors = reduce(merge_floors, map(decode_floors, copies))
    for table in manifest.tables:
        if table["id"] in floors:
            table[VERSION_FLOOR] = floors[table["id"]].changes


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
