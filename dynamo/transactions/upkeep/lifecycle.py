"""Creates, alters and drops tables.

    creating ─▶ active ─▶ deleting ─▶ deleted (while it has logs) ─▶ no entry

The catalog records the intention first, so that any client can finish the store's part.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.codecs.values import MSGPACK, encode_value
from dynamo.errors import InvalidRequest, Unavailable, UnknownTable, ValueTooLarge
from dynamo.model.transactional_regions import Regions
from dynamo.operations.change_timeout import choose_step_ms
from dynamo.operations.overload import is_disk_full
from dynamo.transactions.engine.background import TIMEOUT_MS, logger, run_all
from dynamo.transactions.engine.backpressure import PAUSE_KEY
from dynamo.transactions.engine.catalog import FENCE_MS, TableRef, unknown_table
from dynamo.transactions.engine.change_log import FORWARDED, SHARDS, build_shard_key
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.errors import TableExists, TableNotReady
from dynamo.transactions.schema import TableInfo, TableSpec, check_name, normalize_spec
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import (
    Definition,
    IndexDefinition,
    LogDefinition,
    store_field,
    store_metadata,
)
from dynamo.transactions.storage.port import Segment, Slot
from dynamo.transactions.upkeep.log_migration import delete_rows
from dynamo.transactions.upkeep.pacing import Pacer
from dynamo.transactions.upkeep.residency import prepare_regions
from dynamo.transactions.upkeep.sweep import PAGE_ITEMS, sweep_items

LOGS_MAX = 32
"""Logs per table name; the oldest closed one is forgotten early."""
METADATA_BYTES_MAX = 24 << 10
"""Each log keeps a copy, and all must fit the catalog's entry."""
SWEPT_AT_ONCE_ITEMS = 256
"""A larger table with a log stays `deleting` until a node has published its last changes."""

BACKFILL_PROGRESS, BACKFILL_FAILURE = "progress", "failure"
JOBS = ("backfill", "items", "rows", BACKFILL_PROGRESS, BACKFILL_FAILURE)
"""A table's registers in `tx-heads`: leases that earlier releases left, and the nodes' backfill."""


class TableLifecycle:
    def __init__(self, engine: Engine, pacer: Pacer | None = None) -> None:
        """`pacer` slows down the last sweep of a dropped table."""
        self._pacer = pacer
        self._engine, self._store, self._catalog = engine, engine.store, engine.catalog

    async def create_shared(self, regions: Regions = ()) -> None:
        """Create the shared tables. The catalog comes last, so it shows that all exist."""
        for name in (layout.LOG, layout.TOKENS, layout.HEADS, layout.COMMITS, layout.CATALOG):
            if await self._store.find_table(layout.CATALOG) and await self._store.find_table(name):
                continue
            is_strong = name not in (layout.LOG, layout.TOKENS)
            await self._store.create_table(name, strong=is_strong, regions=regions)

    async def create(self, name: str, spec: TableSpec, regions: Regions = ()) -> TableInfo:
        check_name(name)
        spec = normalize_spec(spec)
        empty = Definition(
            self._store.random.randbytes(16).hex(), "creating", self._store.wall_ms()
        )
        self._apply_spec(empty, spec)
        await self.create_shared(regions)
        if regions or self._store.has_regions:
            regions = await self._choose_regions(name, regions)
            empty = replace(empty, regions=regions)

        def begin(current: Definition | None) -> Definition | None:
            if current is not None and current.state != "deleted":
                return current
            logs = () if current is None else current.list_retained_logs(self._store.wall_ms())
            return self._apply_spec(replace(empty, logs=logs), spec)

        while True:
            await self._check_name_is_free(name)
            definition = await self._catalog.change(name, begin, self._deadline_ms())
            assert definition is not None, "`begin` returns an entry"
            try:
                await self.finish(name, definition)
            except InvalidRequest:
                if definition.id == empty.id:
                    await self._abandon(name, definition)
                raise
            if definition.id == empty.id:
                return replace(definition, state="active").describe(name)
            if definition.state != "deleting":
                raise TableExists(f"the table {name} exists already; choose another name")

    async def move(self, name: str, regions: Regions) -> TableInfo:
        """Begin a move, which the nodes complete. Raises InvalidRequest."""
        current = _require_active(name, await self._catalog.read(name, self._deadline_ms()))
        await prepare_regions(self._engine, name, regions)
        await self._store.move_table(layout.name_items(name), regions)
        return current.describe(name)

    async def alter(self, name: str, change: Callable[[TableSpec], TableSpec]) -> TableInfo:
        def edit(current: Definition | None) -> Definition:
            current = _require_active(name, current)
            spec = normalize_spec(change(current.describe(name).spec))
            if spec.indexes and not (current.indexes or has_rows_table):
                raise _RowsTableNeeded()
            if spec.change_log and self._store.has_regions and not (current.log or own_log_id):
                raise _LogTablesNeeded()
            return self._apply_spec(current, spec, own_log_id)

        _require_active(name, await self._catalog.read(name, self._deadline_ms()))
        has_rows_table, own_log_id = False, ""
        while True:
            try:
                altered = await self._catalog.change(name, edit, self._deadline_ms())
            except _RowsTableNeeded:
                await self._store.create_table(layout.name_rows(name), strong=False)
                has_rows_table = True
            except _LogTablesNeeded:
                own_log_id = self._draw_log_id()
                await self._prepare_own_log(name, own_log_id)
            else:
                return _require_active(name, altered).describe(name)

    async def drop(
        self,
        name: str,
        check: Callable[[TableInfo], None] | None,
        readers: bytes = b"",
        check_unused: Callable[[TableInfo], Awaitable[None]] | None = None,
    ) -> TableInfo:
        """`check` sees each entry that the drop would replace; `check_unused` only the first."""

        def require_droppable(current: Definition | None) -> Definition:
            if current is None or current.state == "deleted":
                raise unknown_table(name)
            if check is not None and current.state != "deleting":
                check(current.describe(name))
            return current

        def begin(current: Definition | None) -> Definition:
            current = require_droppable(current)
            if current.state == "deleting":
                return current
            logs = tuple(
                replace(log, readers=readers) if log.table_id == current.id else log
                for log in current.logs
            )
            return replace(current, state="deleting", logs=logs)

        found = require_droppable(await self._catalog.read(name, self._deadline_ms()))
        if check_unused is not None:
            await check_unused(found.describe(name))
        is_slow = await self._needs_long_sweep(name, found)
        if not is_slow:  # other clients no longer resolve the intents of a `deleting` table
            await self._publish_changes(name, found)
        definition = await self._catalog.change(name, begin, self._deadline_ms())
        assert definition is not None, "the edit returns an entry"
        if not is_slow:
            await self.finish(name, definition)
        return definition.describe(name)

    async def finish(self, name: str, definition: Definition) -> None:
        """Complete a creation or a drop, if one has begun."""
        if definition.state == "creating":
            if definition.regions:  # the index table tells the nodes where all tables belong
                rows = layout.name_rows(name)
                await self._store.create_table(rows, strong=False, regions=definition.regions)
            if definition.log and layout.is_own_log(definition.log.id):
                await self._prepare_own_log(name, definition.log.id)
            await self._store.create_table(layout.name_items(name), strong=True)
            if definition.indexes:
                await self._store.create_table(layout.name_rows(name), strong=False)
            await self._advance(name, definition, partial(replace, state="active", regions=UNSET))
        elif definition.state == "deleting":
            await self._publish_changes(name, definition)
            await self._remove_tables(name, definition)

    async def remove_expired_logs(self, name: str, definition: Definition) -> None:
        retained = definition.list_retained_logs(self._store.wall_ms())
        expired = [log for log in definition.logs if log not in retained]
        await self._remove_logs(name, definition, expired)

    async def erase_former_logs(self, name: str) -> None:
        """Delete the records of the logs that dropped tables of this name have left."""
        while definition := await self._catalog.read(name, self._deadline_ms()):
            current_id = "" if definition.state == "deleted" else definition.id
            former = [log for log in definition.logs if log.table_id != current_id]
            if not former:
                return
            logger.warning("erasing the change log of the dropped table %s", name)
            own = await self._find_own(layout.name_own_log(name).rows)
            for rows in filter(None, (await self._store.find_table(layout.LOG), own)):
                for log in former:
                    for shard in range(log.shards):
                        await delete_rows(self._engine, rows, build_shard_key(name, log.id, shard))
            await self._remove_logs(name, definition, former)

    async def _choose_regions(self, name: str, regions: Regions) -> Regions:
        """Return a new table's regions, after making sure that it can have them."""
        current = await self._catalog.read(name, self._deadline_ms())
        regions = regions or self._store.choose_default_regions()
        if current is not None and current.state != "deleted":
            return regions
        await prepare_regions(self._engine, name, regions)
        # The log tables of a dropped table of this name follow the new one.
        log = layout.name_own_log(name).rows
        kept = [dict(table.regions) for table in self._store.list_tables() if table.name == log]
        if kept and not dict(regions).keys() <= kept[0].keys():
            await self.erase_former_logs(name)
        return regions

    async def _prepare_own_log(self, name: str, log_id: str) -> None:
        """Create a log's tables, and keep release 0.2.0 from publishing it in the shared ones."""
        heads, rows = layout.name_own_log(name)
        await self._store.create_table(rows, strong=False)
        await self._store.create_table(heads, strong=True)
        shared = await self._catalog.find_shared(layout.HEADS)
        slots = [Slot(shared, build_shard_key(name, log_id, shard)) for shard in range(SHARDS)]
        await run_all(self._store.swap(at, FORWARDED, 0, self._deadline_ms()) for at in slots)

    async def _find_own(self, table: str) -> int | None:
        """Look up one of a log's own tables, which a log with a shared id may have moved to."""
        may_exist = self._store.has_regions or self._store.knows_table(table)
        return await self._store.find_table(table) if may_exist else None

    async def _remove_logs(
        self, name: str, definition: Definition, expired: list[LogDefinition]
    ) -> None:
        own = layout.name_own_log(name).heads
        has_tables = bool(expired and await self._find_own(own))
        for log in expired:
            for shard in range(log.shards):
                for heads in (own, layout.HEADS) if has_tables else (layout.HEADS,):
                    await self._delete_head(build_shard_key(name, log.id, shard), heads)
        has_tables |= any(layout.is_own_log(log.id) for log in expired)

        def remove(current: Definition) -> Definition | None:
            logs = tuple(log for log in current.logs if log not in expired)
            if logs or current.state != "deleted":
                return replace(current, logs=logs)
            # `deleting` keeps a new table of this name from adopting the tables of the logs.
            return replace(current, logs=(), state="deleting") if has_tables else None

        if expired:
            await self._advance(name, definition, remove)
        if has_tables and definition.state == "deleted":
            current = await self._catalog.read(name, self._deadline_ms())
            if current is not None and current.state == "deleting":
                await self.finish(name, current)

    async def _remove_tables(self, name: str, definition: Definition) -> None:
        tables = [layout.name_items(name), layout.name_rows(name)]
        own = layout.name_own_log(name)  # without regions, a restore may have brought them
        has_own = self._store.has_regions or any(map(self._store.knows_table, own))
        if has_own and not definition.logs:
            tables += own
        for table in tables:
            id = await self._store.find_table(table, refresh=True)
            # If the entry is still the same, the id is not that of a newer table of this name.
            current = await self._catalog.read(name, self._deadline_ms())
            if id and current and (current.id, current.state) == (definition.id, "deleting"):
                await self._store.drop_table(table, id)
        for job in (*JOBS, PAUSE_KEY):
            await self._delete_head(layout.build_shared_key(name, job))
        await self._advance(name, definition, self._mark_deleted)
        self._catalog.forget(name)

    async def _needs_long_sweep(self, name: str, definition: Definition) -> bool:
        """Return whether a drop's last sweep is left to the nodes."""
        items = await self._store.find_table(layout.name_items(name))
        if not (items and definition.describe(name).logs):
            return False
        count, cursor = 0, None
        with suppress(UnknownTable):
            while count <= SWEPT_AT_ONCE_ITEMS:
                entries, cursor, _ = await self._store.read_page(
                    items, Segment(), cursor, PAGE_ITEMS, self._deadline_ms()
                )
                if cursor is None:
                    return False
                count += len(entries)
            return True
        return False

    async def _publish_changes(self, name: str, definition: Definition) -> None:
        """Empty the outboxes, which the log outlives. A full disk must not prevent the drop."""
        has_items = await self._store.find_table(layout.name_items(name))
        if not (has_items and definition.describe(name).logs):
            return
        is_deleting = definition.state == "deleting"
        if is_deleting and definition.log:
            await asyncio.sleep(FENCE_MS / 1000)  # writers succeed until their leases end
        engine = Engine(self._store, opens_deleting=True) if is_deleting else self._engine
        try:
            with suppress(UnknownTable):
                await sweep_items(engine, TableRef(name, definition.id), pacer=self._pacer)
        except Unavailable as error:
            if not is_disk_full(error):
                raise
            logger.warning("the log of %s may lack its last changes: %s", name, error)
        finally:
            if is_deleting:
                await engine.background.cancel()

    def _apply_spec(self, current: Definition, spec: TableSpec, log_id: str = "") -> Definition:
        """Return the definition for a normalized spec. Raises InvalidRequest."""
        metadata = encode_value(MSGPACK, spec.metadata)
        if len(metadata) > METADATA_BYTES_MAX:
            raise ValueTooLarge(
                f"the metadata has {len(metadata)} bytes; the limit is {METADATA_BYTES_MAX}"
            )
        generation = current.generation + (current.state == "active")
        existing, indexes = {index.describe(): index for index in current.indexes}, []
        last_id = current.last_index_id
        for index in spec.indexes:
            if index not in existing:
                last_id += 1
                existing[index] = IndexDefinition.build(last_id, generation, index)
            indexes.append(existing[index])
        logs = current.logs
        if spec.change_log != (current.log is not None):
            logs = self._switch_log(current, generation, metadata, log_id)
        is_new = logs != current.logs or last_id != current.last_index_id
        return replace(
            current,
            generation=generation if is_new else current.generation,
            indexes=tuple(indexes),
            last_index_id=last_id,
            logs=logs,
            expiry=store_field(spec.expiry),
            metadata=store_metadata(metadata, spec),
        )

    def _switch_log(
        self, current: Definition, generation: int, metadata: bytes, log_id: str
    ) -> tuple[LogDefinition, ...]:
        logs, now_ms = current.logs, self._store.wall_ms()
        if current.log is not None:
            return (*logs[:-1], replace(logs[-1], closed_generation=generation, closed_ms=now_ms))
        created_ms = max([now_ms, *(log.created_ms + 1 for log in logs)])
        id = log_id or self._draw_log_id()
        # Many local tools read only the first shard, and one process gains nothing from more.
        shards = 1 if self._store.has_one_member and not self._store.has_regions else SHARDS
        log = LogDefinition(id, current.id, created_ms, generation, shards, metadata)
        return (*logs, log)[-LOGS_MAX:]

    def _draw_log_id(self) -> str:
        id = self._store.random.randbytes(16).hex()
        return id[:-1] + layout.OWN_LOG_MARKER if self._store.has_regions else id

    def _mark_deleted(self, current: Definition) -> Definition | None:
        now_ms = self._store.wall_ms()
        logs = tuple(replace(log, closed_ms=log.closed_ms or now_ms) for log in current.logs)
        return Definition(current.id, "deleted", current.created_ms, logs=logs) if logs else None

    async def _advance(
        self, name: str, known: Definition, edit: Callable[[Definition], Definition | None]
    ) -> None:
        """Edit the entry, unless another client has moved it to another state."""

        def guarded(current: Definition | None) -> Definition | None:
            is_same = current and (current.id, current.state) == (known.id, known.state)
            return edit(current) if current and is_same else current

        await self._catalog.change(name, guarded, self._deadline_ms())

    async def _abandon(self, name: str, creating: Definition) -> None:
        """Undo a creation that the cluster refused, so that no maintainer completes it later."""
        await self._advance(name, creating, partial(replace, state="deleting"))
        current = await self._catalog.read(name, self._deadline_ms())
        if current is not None and current.state == "deleting":
            await self.finish(name, current)

    async def _check_name_is_free(self, name: str) -> None:
        """Refuse to adopt, and later drop, a table of the store that has data of its own."""
        items, rows = layout.name_items(name), layout.name_rows(name)
        has_items = await self._store.find_table(items, refresh=True) is not None
        if not has_items and not self._store.knows_table(rows):
            return
        for table in (items, rows):
            id = await self._store.find_table(table)
            if id is None:
                continue
            before = await self._catalog.read(name, self._deadline_ms())
            if before is not None and before.state != "deleted":
                return
            with suppress(UnknownTable):
                has_data = await self._has_entries(id)
                if has_data and before == await self._catalog.read(name, self._deadline_ms()):
                    raise InvalidRequest(
                        f"the table {table} has data that the catalog does not list; "
                        "drop it or choose another name"
                    )

    async def _has_entries(self, table: int) -> bool:
        cursor = None
        while True:
            page = await self._store.read_page(table, Segment(), cursor, 1, self._deadline_ms())
            if page.entries or page.cursor is None:
                return bool(page.entries)
            cursor = page.cursor

    async def _delete_head(self, key: bytes, heads: str = layout.HEADS) -> None:
        if heads != layout.HEADS and not await self._store.find_table(heads):
            return  # the table's creation was abandoned
        slot = Slot(await self._catalog.find_shared(heads), key)
        stored = await self._store.read(slot, self._deadline_ms())
        if stored.payload is not None:
            await self._store.swap(slot, None, stored.version, self._deadline_ms())

    def _deadline_ms(self) -> float:
        return self._store.now_ms() + choose_step_ms(TIMEOUT_MS)


class _RowsTableNeeded(Exception):
    """The table's first index must not be published before there is a table for its rows."""


class _LogTablesNeeded(Exception):
    """Likewise for a log in a cluster with regions."""


def _require_active(name: str, definition: Definition | None) -> Definition:
    if definition is None or definition.state == "deleted":
        raise unknown_table(name)
    if definition.state != "active":
        raise TableNotReady(f"the table {name} is {definition.state}; retry later")
    return definition
