"""Copies the nodes' logs into one span, point by point.

Invariant: a point is added only after all rows up to its cut, and no row beyond it. A node is told
to release only what a stored summary covers.
"""

import asyncio
import secrets
from collections import deque
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from dynamo.encryption.keyring import Keyring
from dynamo.errors import InvalidRequest
from dynamo.messages.archive import LogPage, join_stream, split_stream
from dynamo.model.restores import RESTORING_FLAG
from dynamo.model.types import NodeId, TableId
from dynamo_client._cluster.view import View
from dynamo_client.backups.continuous.completeness import OwnerHistory, Selection, judge_point
from dynamo_client.backups.continuous.node_logs import PAGE_TIMEOUT_MS, Cut, NodeLogs
from dynamo_client.backups.continuous.periods import GAP_MS_MAX, MARKING_MS_MAX
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import SUMMARY, Backup, name_mark
from dynamo_client.backups.repository.locations import MANIFEST, Location
from dynamo_client.backups.repository.spans import (
    DamagedLog,
    Entry,
    Point,
    Rows,
    Schema,
    Stream,
    Stretch,
    Summary,
    encode_chunk,
    encode_summary,
    find_missing_chunk,
    name_chunk,
    read_summary,
)
from dynamo_client.backups.repository.streams import ROW_OVERHEAD_BYTES
from dynamo_client.backups.snapshots.manifest import Manifest

CHUNK_BYTES = 8 << 20
"""Rows per chunk. Raising it: fewer files, more memory."""
SEEN_BYTES_MAX = 32 << 20
"""Rows remembered in order to drop the other replicas' copies."""
POINTS_MAX = 10_000
"""Points that wait while the location is down. The oldest is dropped, which leaves a gap."""
STRETCHES_MAX = 1000
"""Stretches and runs in a summary at which a new backup is taken."""
LISTED_PER_COMMIT = 100
"""Chunks whose presence a commit checks, on average. Raising it: a loss is noticed sooner."""
EMPTY_PAGE_PAUSE_S = 0.01

_NO_TABLE = TableId(0)
"""Selects no rows, whereas an empty filter selects all."""


class Marked(NamedTuple):
    """A cut, with the epoch that it belongs to."""

    cut: Cut
    selection: Selection
    schema: Schema
    base_epoch: int


class SpanWriter:
    """Continues a span with a new run. Its coroutines must not overlap, and may be retried."""

    def __init__(
        self, logs: NodeLogs, location: Location, summary: Summary, keyring: Keyring | None
    ) -> None:
        self._logs, self._location, self.summary, self.keyring = logs, location, summary, keyring
        self.id = ""
        """The backup. Until it is known, the writer only keeps the nodes from releasing groups."""
        self.chain: list[Backup] = []
        """The backup and its ancestors, once it is complete."""
        self.needs_backup = self.is_gone = False
        self.waiting: deque[Marked] = deque(maxlen=POINTS_MAX)
        self.stored_places = summary.places
        self.stored = dict(summary.streams)
        """The streams of the stored summary."""
        self.restorable: Cut | None = None
        """The latest stored point with all tables."""
        self._latest: Cut | None = None
        self._judged_view: View | None = None
        self._saved_ids: set[int] = set()
        self._run, self._chunks = secrets.token_hex(8), 0
        self._committed_chunks = self._listing_debt = 0
        self._entries: list[Entry] = []
        self._sealed: bytes | None = None
        self._seen: dict[bytes, bytes] = {}
        self._bytes = self._seen_bytes = 0
        self._schema: Schema | None = None
        self._summaries: list[bytes] = []
        """The stored summary, and those whose write has failed but may have succeeded."""
        self._is_silent = False
        self._names: set[str] = set()
        for stretch in summary.stretches:
            self._names = self._names.difference(stretch.removed).union(stretch.added)

    @property
    def is_finished(self) -> bool:
        return bool(self.chain)

    def attach(self, id: str, manifest: Manifest) -> None:
        """Name the backup. Only cuts that begin from now on may be added."""
        self.id, self._saved_ids = id, {table["id"] for table in manifest.tables}
        self.summary.actors.update(manifest.writers.values())

    def resume(self, chain: list[Backup]) -> None:
        """Continue a stored span, once there is a point worth replacing its summary for.

        An archiver that reaches only a few nodes must not displace one that reaches the rest.
        """
        self.attach(chain[0].id, chain[0].snapshot)
        self.chain, self._is_silent = chain, True
        self._summaries = [encode_summary(self.summary)]

    def enqueue(self, marked: Marked) -> None:
        """Add a point to `waiting`, with its own positions: a failed read removes its node."""
        cut = marked.cut._replace(positions=dict(marked.cut.positions))
        self.waiting.append(marked._replace(cut=cut))

    async def store_next(self) -> None:
        """Read the first waiting point, or a chunk of it. Raises DynamoError."""
        if not self._summaries:  # Chunks without a summary count as damage.
            await self.commit()
        if self._sealed is not None or self._bytes >= CHUNK_BYTES:
            await self._write_chunk()
        marked = self.waiting[0]
        if self.summary.actors.isdisjoint(each.actor for each in marked.cut.positions.values()):
            self.waiting.popleft()  # The cluster may have been lost, and founded again.
            self.needs_backup = bool(marked.cut.positions)
            return
        if marked.schema != self._schema:
            self._entries.append(marked.schema)
            self._schema = marked.schema
        self._update_streams(marked)
        await self._confirm_streams(marked.cut)
        await self._read_logs(marked)
        if self._bytes < CHUNK_BYTES and self.waiting[0] is marked:
            self._add_point(self.waiting.popleft())

    async def commit(self, *, checks_chain: bool = False) -> bool:
        """Store what has been read; return whether `summary` is stored. Raises DynamoError."""
        if self._is_silent:
            return False
        await self._write_chunk()
        if self.is_finished and self._summaries:
            self.is_gone = not await asyncio.to_thread(self._is_intact, checks_chain)
        if not self.is_gone:
            file, content = f"{self.id}/{SUMMARY}", encode_summary(self.summary)
            self._summaries = [*self._summaries[:2], content]
            await asyncio.to_thread(self._location.replace, file, content)
            self.stored, self.restorable = dict(self.summary.streams), self._latest
            self._summaries, self._committed_chunks = [content], self._chunks
            self.stored_places = self.summary.places
        return not self.is_gone

    def _is_intact(self, checks_chain: bool) -> bool:
        """Return False if the backup is deleted or damaged, or another archiver has the span."""
        files = self._location.list_folder(self.id)
        if f"{self.id}/{MANIFEST}" not in files:
            with suppress(LocationError):  # Nothing else would delete these chunks.
                for number in range(self._committed_chunks, self._chunks):
                    self._location.delete(name_chunk(self.id, self._run, number))
            return False
        summary = f"{self.id}/{SUMMARY}"
        if summary not in files or files.keys() & map(name_mark, [*files]):
            return False
        if checks_chain:
            catalog = Catalog(self._location, only=[each.id for each in self.chain])
            if not catalog.intact([self.id]):
                return False
        try:  # An earlier release's summary has fewer fields.
            stored = encode_summary(read_summary(self._location, self.id))
        except DamagedLog, InvalidRequest:
            return False
        return stored in self._summaries and not self._lacks_chunk()

    def _lacks_chunk(self) -> bool:
        """The more chunks a span has, the less often they are listed."""
        self._listing_debt -= LISTED_PER_COMMIT
        if self._listing_debt > 0:
            return False
        self._listing_debt = sum(count for _, count in self.summary.runs)
        return find_missing_chunk(self._location, self.id, self.summary) is not None

    def _update_streams(self, marked: Marked) -> None:
        streams = self.summary.streams
        for node, found in marked.cut.positions.items():
            name, lease = split_stream(found.stream)
            known = streams.get(node) or Stream(name, 0, "", lease=lease)
            is_lost = known.is_lost or known.name != name or known.position > found.position
            region = marked.selection.find_region(node)
            streams[node] = replace(known, region=region, is_lost=is_lost)
            self.summary.actors.add(found.actor)

    async def _confirm_streams(self, cut: Cut) -> None:
        """Ask each node with a new lease whether its log still continues the archived one."""
        streams = self.summary.streams
        leases = {node: split_stream(found.stream)[1] for node, found in cut.positions.items()}
        nodes = [n for n in leases if not streams[n].is_lost and streams[n].lease != leases[n]]

        async def confirm(node: NodeId) -> LogPage | None:
            known = streams[node]
            stream = join_stream(known.name, known.lease)
            return await self._logs.read(node, stream, known.position, known.position, ())

        for node, page in zip(nodes, await asyncio.gather(*map(confirm, nodes)), strict=True):
            if page is None:
                del cut.positions[node]
            else:
                streams[node] = replace(streams[node], lease=leases[node], is_lost=not page.reaches)

    def _list_unread(self, cut: Cut) -> list[NodeId]:
        streams = self.summary.streams
        return [
            node
            for node, found in cut.positions.items()
            if not streams[node].is_lost and streams[node].position < found.position
        ]

    async def _read_logs(self, marked: Marked) -> None:
        """Read until the chunk is full, or each node is at the cut or has failed."""
        cut, selection = marked.cut, marked.selection
        streams, loop = self.summary.streams, asyncio.get_running_loop()
        # Even if none is skipped now, the log may hold a dropped table of another region.
        tables = tuple(TableId(each.id) for each in selection.tables if selection.view.ring.regions)

        if selection.view.ring.regions and not tables:
            tables = (_NO_TABLE,)

        async def read(node: NodeId) -> LogPage | None:
            stream, until = streams[node], cut.positions[node].position
            name = join_stream(stream.name, stream.lease)
            deadline_s = loop.time() + PAGE_TIMEOUT_MS / 1000
            while loop.time() < deadline_s:
                page = await self._logs.read(node, name, stream.position, until, tables)
                if page is None or not page.reaches or page.upto > stream.position:
                    return page
                await asyncio.sleep(EMPTY_PAGE_PAUSE_S)
            return None

        while (nodes := self._list_unread(cut)) and self._bytes < CHUNK_BYTES:
            for node, page in zip(nodes, await asyncio.gather(*map(read, nodes)), strict=True):
                if page is None:
                    del cut.positions[node]
                    continue
                streams[node] = replace(streams[node], position=page.upto, is_lost=not page.reaches)
                self._add_rows(page)

    def _add_rows(self, page: LogPage) -> None:
        if self._seen_bytes > SEEN_BYTES_MAX:
            self._seen, self._seen_bytes = {}, 0
        find = self._seen.get
        rows: list[tuple[bytes, bytes]] = [row for row in page.items if find(row[0]) != row[1]]
        size = sum([len(key) + len(record) + ROW_OVERHEAD_BYTES for key, record in rows])
        self._seen.update(rows)
        self._bytes, self._seen_bytes = self._bytes + size, self._seen_bytes + size
        if rows:
            self._entries.append(Rows(rows))

    def _add_point(self, marked: Marked) -> None:
        (cut, selection, schema, base_epoch), summary = marked, self.summary
        streams, view = summary.streams, selection.view
        regions = {node: stream.region for node, stream in streams.items()}
        regions.update((node, selection.find_region(node)) for node in selection.nodes)
        read = {node for node in cut.positions if not streams[node].is_lost}
        missing = {node: region for node, region in regions.items() if node not in read}
        # A restore of the cluster loads registers without their ballots.
        summary.omitted.update(view.restored - self._saved_ids)
        history, self._judged_view = OwnerHistory(base_epoch, self._judged_view), view
        verdict = judge_point(summary, selection, missing, cut.started_ms, history)
        last_ms = summary.stretches[-1].last_ms if summary.stretches else 0
        self.needs_backup = (
            verdict.needs_backup
            or any(node in cut.positions or node not in selection.nodes for node in missing)
            or len(summary.stretches) + len(summary.runs) >= STRETCHES_MAX
            or cut.time_ms < last_ms - GAP_MS_MAX
        )
        if cut.time_ms <= last_ms or cut.time_ms - cut.started_ms > MARKING_MS_MAX:
            return
        summary.skipped = selection.skipped
        self._entries.append(
            Point(cut.time_ms, verdict.incomplete, verdict.scope, cut.started_ms, verdict.exposed)
        )
        self._extend_stretches(cut.time_ms, list_open_tables(schema), verdict.incomplete)
        self._is_silent &= len(verdict.incomplete) >= len(selection.tables) > 0
        if not verdict.incomplete:
            self._latest = cut

    def _extend_stretches(self, time_ms: int, names: set[str], incomplete: list[str]) -> None:
        stretches = self.summary.stretches
        if (
            stretches
            and (names, incomplete) == (self._names, stretches[-1].incomplete)
            and time_ms - stretches[-1].last_ms <= GAP_MS_MAX
        ):
            stretches[-1].last_ms = time_ms
            return
        added, removed = sorted(names - self._names), sorted(self._names - names)
        stretches.append(Stretch(time_ms, time_ms, added, removed, incomplete))
        self._names = names

    async def _write_chunk(self) -> None:
        """A failed write may have succeeded, so it is repeated with the same bytes."""
        file = name_chunk(self.id, self._run, self._chunks)
        if self._sealed is None and self._entries:
            self._sealed = await asyncio.to_thread(encode_chunk, file, self._entries, self.keyring)
            self._entries, self._bytes = [], 0
        if self._sealed is not None:
            await asyncio.to_thread(self._location.write, file, self._sealed)
            self._chunks += 1
            earlier = [run for run in self.summary.runs if run[0] != self._run]
            self.summary.runs = [*earlier, (self._run, self._chunks)]
            self.summary.bytes, self._sealed = self.summary.bytes + len(self._sealed), None


def list_open_tables(schema: Schema) -> set[str]:
    """Return the tables that no restore is filling."""
    return {table["name"] for table in schema.tables if not table.get(RESTORING_FLAG)}
