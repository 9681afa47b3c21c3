"""The operations on transactional tables, run by an engine in this process.

The nodes' service and clients with direct access use `EngineTables`. Other clients use the service
through a class with the same methods.
"""

from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial, wraps
from typing import Any, Concatenate

from dynamo.errors import (
    AccessDenied,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    UnknownTable,
    ValueTooLarge,
)
from dynamo.model.system_tables import ITEMS_PREFIX, is_shortened
from dynamo.model.transactional_regions import Regions
from dynamo.toolkit.process import offload
from dynamo.transactions.dynamodb import catalog_rules, jobs
from dynamo.transactions.dynamodb.definition import is_definition
from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import (
    ItemLocation,
    OpenTable,
    TableRef,
    unknown_table,
)
from dynamo.transactions.engine.commit import CommitRequest, Target, run_transaction
from dynamo.transactions.engine.edits import UpdateRejected, hide_expired
from dynamo.transactions.engine.items import is_hidden
from dynamo.transactions.engine.ranges import PageTooLarge, ReadPage, RecordPage
from dynamo.transactions.engine.registers import Resume
from dynamo.transactions.engine.selection import Query, Scan, open_range
from dynamo.transactions.engine.snapshot_read import read_together
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.field_samples import (
    SAMPLE_ITEMS,
    SAMPLE_TIMEOUT_MS,
    SampleNeeded,
    check_new_fields,
)
from dynamo.transactions.schema import (
    BackfillProgress,
    LogInfo,
    TableInfo,
    TableRegions,
    TableSpec,
    normalize_spec,
)
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import (
    decode_envelope,
    decode_image,
    decode_images,
    is_small,
    load_image,
)
from dynamo.transactions.storage.port import SUPERSEDED
from dynamo.transactions.upkeep.backfill import read_progress, wait_for_backfill
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo.transactions.upkeep.residency import describe_regions
from dynamo.transactions.upkeep.sweep import (
    PAGE_ITEMS,
    backfill,
    sweep_table,
)
from dynamo.transactions.values import LogPage, Record, Update, Written

ACTIONS_MAX = 100
"""Items per transaction. Its mark names them all, and must fit beside the primary's value."""
_ANY_SIZE = 1 << 30


def needs_backfill(info: TableInfo) -> bool:
    """Return whether an index or a change log waits for a pass over the table."""
    return bool(info.building) or any(log.state not in ("enabled", "disabled") for log in info.logs)


def _repeat_after_rewind[**P, R](
    call: Callable[Concatenate[EngineTables, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[EngineTables, P], Coroutine[Any, Any, R]]:
    """A client may learn of a rewind only from the responses to a call. Its engine then refuses to
    go on, and the next engine repeats the call, unless that may have been applied."""

    @wraps(call)
    async def run(tables: EngineTables, /, *args: P.args, **options: P.kwargs) -> R:
        try:
            return await call(tables, *args, **options)
        except Unavailable as error:
            if (
                isinstance(error, OutcomeUnknown)
                or error.failure != SUPERSEDED
                or tables.renew is None
            ):
                raise
        return await call(tables.renew(), *args, **options)

    return run


class EngineTables:
    """Keys must be valid. `dynamo_client.Transactions` documents the methods."""

    def __init__(self, engine: Engine, *, renew: Callable[[], EngineTables] | None = None) -> None:
        """`renew` returns the tables of the engine that has superseded this one."""
        self.engine, self.renew = engine, renew

    @_repeat_after_rewind
    async def get(self, target: Target, deadline_ms: float) -> Any:
        """Does what `Catalog.run` and `Items.get` do, in fewer coroutines for a settled item."""
        engine, (ref, key, sort_key) = self.engine, target
        catalog = engine.catalog
        table = catalog.find(ref) or await catalog.open(ref, deadline_ms)
        try:
            slot = table.place(key, sort_key)
            stored = await engine.store.read(slot, deadline_ms)
            engine.registers.remember(slot, stored)
            if stored.payload is None:
                table.check_missing(key, sort_key)
                return None
            envelope = decode_envelope(stored.payload)
            image = envelope.image
            if not (catalog.find(ref) is table and envelope.is_settled(table.generation)):
                item = ItemLocation(table, key, slot)
                image = await engine.items.find_image(item, envelope, deadline_ms)
        except UnknownTable:
            catalog.forget(ref.name)
            table = await catalog.open(ref, deadline_ms)
            image = await engine.items.get(table.locate(key, sort_key), deadline_ms)
        if image is None:
            table.check_missing(key, sort_key)
        value = decode_image(image) if is_small(image) else await load_image(image)
        if table.expiry and is_hidden(ref, table, value, engine.store.wall_ms()):
            return None
        return value

    @_repeat_after_rewind
    async def get_direct(
        self,
        ref: TableRef,
        keys: Sequence[tuple[bytes, bytes]],
        deadline_ms: float,
        *,
        allow_stale: bool = False,
    ) -> dict[int, Any]:
        """Return, by position and in order, the values that are read together. Others need `get`.

        An envelope without an intent holds a committed value, even if it is stale.
        """
        catalog, registers = self.engine.catalog, self.engine.registers
        table = await catalog.open(ref, deadline_ms)
        slots = [table.place(key, sort_key) for key, sort_key in keys]
        found = await self.engine.store.read_direct(slots, deadline_ms, allow_stale=allow_stale)
        generation = (await catalog.open(table.ref, deadline_ms)).generation
        images: dict[int, bytes | None] = {}
        for at, stored in enumerate(found):
            if stored is None:
                continue
            registers.remember(slots[at], stored)
            if stored.payload is None:
                images[at] = None
            elif (envelope := decode_envelope(stored.payload)).is_settled(generation):
                images[at] = envelope.image
        for at in [at for at, image in images.items() if image is None]:
            try:
                table.check_missing(*keys[at])
            except InvalidRequest:
                del images[at]  # its `get` reports that
        values = await offload.compute(decode_images, [*images.values()])
        if table.expiry:
            now_ms = self.engine.store.wall_ms()
            values = [None if is_hidden(ref, table, each, now_ms) else each for each in values]
        return dict(zip(images, values, strict=True))

    @_repeat_after_rewind
    async def update(self, target: Target, fn: Update, deadline_ms: float) -> Written:
        """Does what `Catalog.run` does, in fewer coroutines."""
        items, catalog, (ref, key, sort_key) = self.engine.items, self.engine.catalog, target
        table = catalog.find(ref) or await catalog.open(ref, deadline_ms)
        if table.has_upkeep:
            await self.engine.backpressure.admit(table, deadline_ms)
        try:
            try:
                item = table.locate(key, sort_key)
                return await items.write(item, hide_expired(ref, table, fn), deadline_ms)
            except UnknownTable:
                catalog.forget(ref.name)
            table = await catalog.open(ref, deadline_ms)
            item = table.locate(key, sort_key)
            return await items.write(item, hide_expired(ref, table, fn), deadline_ms)
        except UpdateRejected as rejected:
            cause = rejected.cause
        raise cause

    @_repeat_after_rewind
    async def update_direct(
        self, ref: TableRef, writes: Sequence[tuple[bytes, bytes, Update]], deadline_ms: float
    ) -> tuple[dict[int, Written], dict[int, Resume[Written]]]:
        """Return, by position, the results of the (key, sort key, function) that go together.

        The caller must resume the writes in the second dictionary. The others are unchanged and
        need an `update`, as do all if this raises.
        """
        table = await self.engine.catalog.open(ref, deadline_ms)
        if table.expiry and not (table.indexes or table.log):  # else each item needs an `update`
            await self.engine.backpressure.admit(table, deadline_ms, len(writes))
        items = [table.locate(key, sort_key) for key, sort_key, _ in writes]
        fns = [hide_expired(ref, table, fn) for _, _, fn in writes]
        return await self.engine.items.write_direct(items, fns, deadline_ms) if items else ({}, {})

    @_repeat_after_rewind
    async def write(self, request: CommitRequest, deadline_ms: float) -> list[Written] | None:
        return await run_transaction(self.engine, request, deadline_ms)

    @_repeat_after_rewind
    async def read(self, targets: Sequence[Target], deadline_ms: float) -> list[Any]:
        return await read_together(self.engine, targets, deadline_ms)

    @_repeat_after_rewind
    async def read_page(
        self,
        ref: TableRef,
        selection: Query | Scan,
        after: Record | None,
        size: int,
        deadline_ms: float,
    ) -> RecordPage:
        async def read(table: OpenTable) -> RecordPage:
            first = await open_range(self.engine, table, selection, after, deadline_ms)
            return await self._read_live(ref, first, size, deadline_ms)

        return await self.engine.catalog.run(ref, deadline_ms, read)

    async def _read_live(
        self,
        ref: TableRef,
        read: ReadPage,
        size: int,
        deadline_ms: float,
        *,
        size_max: int = _ANY_SIZE,
    ) -> RecordPage:
        """Read a page, and later those behind it, without the items that have expired.

        `size_max` shrinks when a page has too many compressed items, and doubles with each page.
        """
        page, catalog = None, self.engine.catalog
        while page is None:
            try:
                page = await read(min(size, size_max), deadline_ms)
            except PageTooLarge as error:
                size_max = min(min(size, size_max) // 2, error.fitting)
        table = None
        if not ref.shows_expired:
            table = catalog.find(ref) or await catalog.open(ref, deadline_ms)
        if table and table.expiry and page.records:
            now_ms = self.engine.store.wall_ms()
            live = [each for each in page.records if not is_hidden(ref, table, each.value, now_ms)]
            page = page._replace(records=live, end=None if live else page.records[-1])
        if page.following is None:
            return page
        size_max = min(2 * size_max, _ANY_SIZE)
        return page._replace(
            following=partial(self._read_live, ref, page.following, size_max=size_max)
        )

    @_repeat_after_rewind
    async def create(self, name: str, spec: TableSpec, regions: Regions = ()) -> TableInfo:
        return await TableLifecycle(self.engine).create(name, spec, regions)

    @_repeat_after_rewind
    async def move(self, name: str, regions: Regions) -> TableInfo:
        return await TableLifecycle(self.engine).move(name, regions)

    @_repeat_after_rewind
    async def describe_regions(self, name: str, deadline_ms: float) -> TableRegions:
        await self.describe(name, True, deadline_ms)
        store = self.engine.store
        if store.has_regions:
            await store.find_table(layout.name_items(name), refresh=True, deadline_ms=deadline_ms)
        return describe_regions(store.list_tables(), name)

    @_repeat_after_rewind
    async def describe(self, name: str, cached: bool, deadline_ms: float) -> TableInfo:
        catalog = self.engine.catalog
        if cached and isinstance(name, str) and name:
            with suppress(UnknownTable):
                return (await catalog.open(TableRef(name), deadline_ms)).info
        definition = await catalog.read(name, deadline_ms)
        catalog.expire_unless(name, definition)
        if definition is None or definition.state == "deleted":
            raise unknown_table(name)
        return definition.describe(name)

    @_repeat_after_rewind
    async def list_names(self, deadline_ms: float) -> list[str]:
        store = self.engine.store
        if await store.find_table(layout.CATALOG, deadline_ms=deadline_ms) is None:
            return []
        restoring = store.list_restoring()
        items = [name for name in restoring if name.startswith(ITEMS_PREFIX)]
        names = [name.removeprefix(ITEMS_PREFIX) for name in items]
        if layout.CATALOG in restoring and not any(map(is_shortened, names)):
            return sorted(names)
        tables = await self.engine.catalog.read_all(deadline_ms)
        return [name for name, definition in tables.items() if definition.state != "deleted"]

    @_repeat_after_rewind
    async def alter(self, name: str, change: Callable[[TableSpec], TableSpec]) -> TableInfo:
        def check(sample: list[Any] | None, old: TableSpec) -> TableSpec:
            new = normalize_spec(change(old))
            check_new_fields(old, new, sample, self.engine.store.wall_ms())
            return new

        lifecycle = TableLifecycle(self.engine)
        with suppress(SampleNeeded):
            return await lifecycle.alter(name, partial(check, None))
        return await lifecycle.alter(name, partial(check, await self._read_sample(name)))

    async def _read_sample(self, name: str) -> list[Any]:
        """Return the first values of a scan, or as many as can be read now."""
        values, deadline_ms = list[Any](), self.engine.store.now_ms() + SAMPLE_TIMEOUT_MS
        read: ReadPage | None = partial(self.read_page, TableRef(name), Scan(None, 0, 1), None)
        with suppress(Unavailable, ValueTooLarge):
            while read is not None and len(values) < SAMPLE_ITEMS:
                page = await read(SAMPLE_ITEMS - len(values), deadline_ms)
                values += [record.value for record in page.records]
                read = page.following
        return values

    @_repeat_after_rewind
    async def fill(self, info: TableInfo, *, wait: bool) -> None:
        """Run the backfill that an alteration needs, unless the nodes do."""
        engine, ref = self.engine, TableRef(info.name, info.id)
        if await engine.store.has_node_upkeep():
            if wait:
                await wait_for_backfill(engine, ref, info.generation)
        elif wait:
            await backfill(engine, ref)
        else:
            engine.background.start(backfill(engine, ref))

    @_repeat_after_rewind
    async def measure_backfill(self, name: str, deadline_ms: float) -> BackfillProgress | None:
        info = await self.describe(name, False, deadline_ms)
        if not needs_backfill(info):
            return None
        return await read_progress(self.engine, info, deadline_ms)

    @_repeat_after_rewind
    async def drop(
        self, name: str, check: Callable[[TableInfo], None] | None, readers: bytes
    ) -> TableInfo:
        store = self.engine.store

        def check_rules(info: TableInfo) -> None:
            """The nodes check them too, but a refused drop need not sweep the table."""
            if check is not None:
                check(info)
            if layout.name_items(name) not in store.list_restoring():
                catalog_rules.check_drop(info, describe_regions(store.list_tables(), name).regions)

        async def check_jobs(info: TableInfo) -> None:
            if info.state == "active" and (is_definition(info.spec.metadata) or name == jobs.TABLE):
                jobs.check_unused(info, await self._list_open_jobs())

        return await TableLifecycle(self.engine).drop(name, check_rules, readers, check_jobs)

    @_repeat_after_rewind
    async def list_logs(self, table: str | None, deadline_ms: float) -> list[LogInfo]:
        catalog, wall_ms = self.engine.catalog, self.engine.store.wall_ms()
        if table is None:
            tables = await catalog.read_all(deadline_ms)
        else:
            found = await catalog.read(table, deadline_ms)
            tables = {} if found is None else {table: found}
        return [
            definition.describe_log(name, log)
            for name, definition in tables.items()
            for log in definition.list_retained_logs(wall_ms)
        ]

    @_repeat_after_rewind
    async def read_log(
        self, log: LogInfo, shard: int, after: int | None, limit: int, deadline_ms: float
    ) -> LogPage:
        return await self.engine.logs.read(log, shard, after, limit, deadline_ms)

    @_repeat_after_rewind
    async def find_log_end(self, log: LogInfo, shard: int, deadline_ms: float) -> int:
        return (await self.engine.logs.read_head(log, shard, deadline_ms)).end - 1

    @_repeat_after_rewind
    async def sweep(self, name: str) -> None:
        await sweep_table(self.engine, TableRef(name))

    async def _list_open_jobs(self) -> list[Any]:
        """Return the records of the gateways' unfinished jobs, if this engine may read them."""
        deadline_ms, records = self.engine.store.now_ms() + TIMEOUT_MS, []
        with suppress(UnknownTable, AccessDenied):
            if (await self.describe(jobs.TABLE, False, deadline_ms)).spec == jobs.SPEC:
                ref, query = TableRef(jobs.TABLE), Query(None, jobs.OPEN.encode(), {}, False)
                page = await self.read_page(ref, query, None, PAGE_ITEMS, deadline_ms)
                records += page.records
                while page.following is not None:
                    page = await page.following(PAGE_ITEMS, deadline_ms)
                    records += page.records
        return [record.value for record in records]
