"""Builds the state at a restore point, as the snapshot of that moment would be.

Invariant: all of the backup and the log is read and verified before a restore changes anything.
Equal input gives equal bytes, as resuming a restore requires.

See design/backups.md#point-in-time-restores.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from heapq import merge
from itertools import groupby
from operator import itemgetter

from dynamo.config import ConflictRule
from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.model.keys import find_item, is_register_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.record import RetryWindow
from dynamo.strong.acceptor import Acceptor
from dynamo.toolkit.inputs.errors import warn
from dynamo.transactions.storage import layout
from dynamo_client.backups.continuous.node_logs import read_clock_ms
from dynamo_client.backups.continuous.periods import (
    Span,
    Timeline,
    format_time,
    is_restorable,
    parse_time,
    to_datetime,
)
from dynamo_client.backups.continuous.span_writer import list_open_tables
from dynamo_client.backups.continuous.spool import Spool
from dynamo_client.backups.processes.pool import run_offline, split_partitions
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.chains import ALL_PARTITIONS
from dynamo_client.backups.repository.clusters import Clusters, identify
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import RECORDS, SUMMARY, name_mark
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.spans import (
    DamagedLog,
    Point,
    Schema,
    check_summary_not_lost,
    read_entries,
    read_summary,
)
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.snapshots.coverage import EXPOSED
from dynamo_client.backups.snapshots.manifest import VERSION_FLOOR, Manifest, build_point_checksum
from dynamo_client.backups.snapshots.merger import merge_copies, name_items
from dynamo_client.backups.sources import (
    ChooseProcesses,
    Source,
    choose_cluster,
    is_snapshot,
)
from dynamo_client.database import Database

MERGE_BYTES_MAX = 4 << 20
"""Versions of one item that are merged at once. A hot item has gigabytes of them in a span."""

_ORDINAL_BYTES = 4
"""A spooled record is preceded by the number of points before it."""


async def load_timeline(
    db: Database,
    name: str,
    cluster: str | None = None,
    *,
    is_whole: bool = False,
    is_own: bool = False,
) -> Timeline:
    """Return the spans of `cluster`; by default, as for a backup. Raises DynamoError.

    With `is_own`, they are those of the connected cluster, even if it has none.
    """
    identity = identify(await db.status())

    def load() -> Timeline:
        if is_snapshot(name):
            raise InvalidRequest(f"{name} is a single snapshot; omit --at")
        catalog = Catalog(open_location(name))
        clusters = Clusters(catalog)
        if is_own:
            own = clusters.find_running(identity)
            return Timeline(catalog, own.ids if own else ())
        chosen = choose_cluster(clusters, identity, cluster, is_whole, name)
        return Timeline(catalog, clusters.list_candidates(chosen))

    return await asyncio.to_thread(load)


async def open_point(
    db: Database,
    name: str,
    at: datetime | str,
    keyring: Keyring | None,
    *,
    table: str | None = None,
    cluster: str | None = None,
    is_own: bool = False,
    choose: ChooseProcesses = lambda _: 1,
) -> Source:
    """Return the cluster's state at a time, or only the records that `table` needs.

    Raises NotRestorable, CorruptData, KeyUnavailable, LocationError.
    """
    time = parse_time(at, db.time_ms())
    timeline = await load_timeline(db, name, cluster, is_whole=table is None, is_own=is_own)
    span, until_ms = timeline.choose(time, table, read_clock_ms(db))
    return await asyncio.to_thread(
        replay_span, timeline.catalog, span, until_ms, keyring, table, choose
    )


def replay_span(
    catalog: Catalog,
    span: Span,
    until_ms: int,
    keyring: Keyring | None,
    table: str | None,
    choose: ChooseProcesses = lambda _: 1,
) -> Source:
    """Return the state at a span's last point up to a time. Blocks. Raises DynamoError."""
    return _Replay(catalog, span, keyring, table).run(until_ms, choose)


def read_last_users(catalog: Catalog, span: Span, keyring: Keyring | None) -> bytes | None:
    """Return the encoded users of a span's last point. Blocks. Raises DynamoError."""
    backup = span.backup
    catalog.read(backup, RECORDS, keyring)  # checks the key
    current = saved = None
    try:
        for entry in read_entries(catalog.location, backup.id, span.summary, keyring):
            if isinstance(entry, Schema):
                current = entry.users
            elif isinstance(entry, Point):
                saved = current
    except DamagedLog as error:
        raise DamagedLog(f"{error}; --backup {backup.id} needs no log") from None
    return saved


def verify_log(catalog: Catalog, id: str, keyring: Keyring | None) -> int | None:
    """Decode a backup's log, if it has one, and count its points. Blocks. Raises DynamoError.

    Damage is recorded in the location, and success clears an earlier finding.
    """
    location, mark = catalog.location, name_mark(f"{id}/{SUMMARY}")
    if f"{id}/{SUMMARY}" not in catalog.files[id]:
        check_summary_not_lost(location, id)
        return None
    points = last_ms = 0
    try:
        for entry in read_entries(location, id, read_summary(location, id), keyring):
            if isinstance(entry, Point):
                points, last_ms = points + 1, entry.time_ms
    except DamagedLog as error:
        try:
            location.replace(mark, b"%d\n" % last_ms)
        except LocationError as failure:
            warn(location.name, f"`dynamo backup list` will not show the damage: {failure}")
        raise _add_remedy(error, id, last_ms) from None
    if mark in catalog.files[id]:
        with suppress(LocationError):
            location.delete(mark)
    return points


class _Replay:
    def __init__(
        self, catalog: Catalog, span: Span, keyring: Keyring | None, table: str | None
    ) -> None:
        self._catalog, self._span, self._keyring, self._table = catalog, span, keyring, table
        self._window = RetryWindow(*span.summary.window)
        self._spool = Spool(keyring if span.summary.is_encrypted else None)
        self._ordinal = b""
        self._saved_rows = 0
        """The backup's rows in the partitions that were read last."""
        self._rules: dict[int, ConflictRule] = {}
        self._catalog_id, self._skipped = -1, frozenset[str]()

    def run(self, until_ms: int, choose: ChooseProcesses) -> Source:
        backup = self._span.backup
        self._catalog.read(backup, RECORDS, self._keyring)  # checks the key
        point, schema = self._spool_log(until_ms)
        if exposed := [*filter(self._is_wanted, point.exposed)]:
            warn(", ".join(exposed), EXPOSED)
        self._rules = {
            t["id"]: t["conflict_rule"] for t in schema.tables if self._is_wanted(t["name"])
        }
        if point.scope and point.scope["skipped"]:
            self._skipped = frozenset(point.scope["skipped"])
            ids = {table["name"]: table["id"] for table in schema.tables}
            self._catalog_id = ids.get(layout.CATALOG, -1)
        if self._table is not None:  # The location may then fail without harm to the restore.
            for key, record in self._read_backup():
                self._spool.add(key, bytes(_ORDINAL_BYTES) + record)
            self._check_saved_rows(self._saved_rows)
        spooled_bytes, is_whole = self._spool.total_bytes, self._table is None
        if (processes := choose(spooled_bytes + (backup.snapshot.bytes if is_whole else 0))) > 1:
            self._spool.flush()
        ranges = split_partitions(backup.snapshot.partitions, processes)
        counts = run_offline(self._count, ranges, processes)
        if is_whole:
            self._check_saved_rows(sum(saved for _, saved in counts))
        manifest = self._build_manifest(point, schema, sum(items for items, _ in counts))
        shares = [partial(self._read_records, partitions) for partitions in ranges]
        return Source(manifest, self._read_records, schema.users, processes, shares)

    def _count(self, partitions: range) -> tuple[int, int]:
        """Return the number of items, and that of the backup's rows."""
        items = sum(1 for _ in self._group_copies(partitions))
        return items, self._saved_rows

    def _is_wanted(self, name: str) -> bool:
        table = self._table
        if table is None or name in (table, layout.CATALOG, layout.COMMITS):
            return True
        return name == layout.name_items(table)

    def _spool_log(self, until_ms: int) -> tuple[Point, Schema]:
        """Spool the rows up to the last usable point at or before that time, and return it."""
        (backup, summary, _), location = self._span, self._catalog.location
        chosen: tuple[Point, Schema] | None = None
        schema, points = Schema([], None), 0
        names, wanted, ordinal = set[str](), set[int](), bytes(_ORDINAL_BYTES)
        try:
            for entry in read_entries(location, backup.id, summary, self._keyring):
                if isinstance(entry, Schema):
                    schema, names = entry, list_open_tables(entry)
                    wanted |= {t["id"] for t in entry.tables if self._is_wanted(t["name"])}
                elif isinstance(entry, Point):
                    is_usable = is_restorable(self._table, names, entry.incomplete)
                    if is_usable and entry.time_ms <= until_ms:
                        chosen, self._ordinal = (entry, schema), ordinal
                    if entry.time_ms >= until_ms:
                        break
                    points += 1
                    ordinal = points.to_bytes(_ORDINAL_BYTES)
                else:
                    self._spool_rows(entry.rows, wanted, ordinal)
        except DamagedLog as error:
            raise _add_remedy(error, backup.id, chosen[0].time_ms if chosen else 0) from None
        if chosen is None:
            raise DamagedLog(f"the log of {backup.id} lacks a point that its summary lists")
        return chosen

    def _spool_rows(
        self, rows: Iterable[tuple[bytes, bytes]], wanted: set[int], ordinal: bytes
    ) -> None:
        for stored_key, record in rows:
            key = find_item(ItemKey(stored_key))
            if table_of_key(key) not in wanted:
                continue
            if is_register_key(stored_key):
                # The backup has what earlier epochs decided, unless it was deleted and collected.
                state = Acceptor.decoded(record)
                if not state.value or state.accepted.epoch < self._span.summary.epoch:
                    continue
            self._spool.add(key, ordinal + record)

    def _read_backup(self, partitions: range = ALL_PARTITIONS) -> Iterator[Row]:
        """Yield the wanted records, and registers with the ballots that they had."""
        backup, count = self._span.backup, 0
        for key, record in self._catalog.read(backup, RECORDS, self._keyring, partitions):
            count += 1
            if (rule := self._rules.get(table_of_key(key))) == "strong":
                saved = Acceptor.decoded(record)
                yield key, saved._replace(accepted=saved.promised).encoded()
            elif rule is not None:
                yield key, record
        self._saved_rows = count

    def _check_saved_rows(self, count: int) -> None:
        backup = self._span.backup
        if count != backup.snapshot.items:
            raise CorruptData(
                f"backup {backup.id} has {count:,} of {backup.snapshot.items:,} items"
            )

    def _group_copies(self, partitions: range) -> Iterator[tuple[ItemKey, Iterator[Row]]]:
        rows: Iterator[Row] = (
            (key, value[_ORDINAL_BYTES:])
            for key, value in self._spool.read(partitions)
            if value[:_ORDINAL_BYTES] <= self._ordinal and table_of_key(key) in self._rules
        )
        if self._table is None:
            rows = merge(self._read_backup(partitions), rows, key=itemgetter(0))
        for key, copies in groupby(rows, itemgetter(0)):
            if table_of_key(key) != self._catalog_id or name_items(key) not in self._skipped:
                yield key, copies

    def _read_records(self, partitions: range = ALL_PARTITIONS) -> Iterator[Row]:
        for key, rows in self._group_copies(partitions):
            rule, copies, size = self._rules[table_of_key(key)], dict[bytes, None](), 0
            for _, record in rows:
                if size >= MERGE_BYTES_MAX:
                    copies, size = {self._reduce([*copies], rule): None}, 0
                copies[record] = None
                size += len(record)
            yield key, merge_copies([*copies], rule, self._window)

    def _reduce(self, copies: list[bytes], rule: ConflictRule) -> bytes:
        """Return one copy that stands for all. Unlike `merge_copies`, keep a register's ballot."""
        if rule == "strong":
            return max(copies, key=lambda copy: Acceptor.decoded(copy).accepted)
        return merge_copies(copies, rule, self._window)

    def _build_manifest(self, point: Point, schema: Schema, items: int) -> Manifest:
        saved = self._span.backup.snapshot
        floors = {
            t["id"]: {VERSION_FLOOR: t[VERSION_FLOOR]} for t in saved.tables if VERSION_FLOOR in t
        }
        return replace(
            saved,
            taken=to_datetime(point.time_ms).isoformat(timespec="milliseconds"),
            tables=[table | floors.get(table["id"], {}) for table in schema.tables],
            writers={actor: actor for actor in sorted(self._span.summary.actors)},
            lacking={},
            items=items,
            sha256=build_point_checksum(saved.sha256, point.time_ms),
            regions=point.scope,
        )


def _add_remedy(error: DamagedLog, id: str, last_ms: int) -> DamagedLog:
    before = f"{format_time(to_datetime(last_ms))} or earlier, or " if last_ms else ""
    remedy = f"restore to {before}a time after the next backup; --backup {id} needs no log"
    return DamagedLog(f"{error}; {remedy}")
