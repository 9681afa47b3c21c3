"""Passes over a table that finish what clients left undone. Any number may run at once."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from math import ceil
from typing import Any

from msgspec.structs import replace

from dynamo.errors import Code, Failure
from dynamo.operations.overload import is_disk_full
from dynamo.toolkit.process import offload
from dynamo.transactions.engine import edits
from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import (
    COMMITS,
    FENCE_MS,
    ItemLocation,
    OpenTable,
    TableRef,
    unknown_table,
)
from dynamo.transactions.engine.indexes import list_named_rows
from dynamo.transactions.engine.ranges import list_envelopes
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.expiry import has_expired
from dynamo.transactions.schema import Field
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import (
    Envelope,
    decode_envelope,
    decode_fields,
    unpack,
)
from dynamo.transactions.storage.index_rows import Pointer, parse_row_id
from dynamo.transactions.storage.port import Page, Segment, Slot, Stored
from dynamo.transactions.upkeep.pacing import FULL_SPEED, Pacer
from dynamo.transactions.values import KEEP, OnFields

PAGE_ITEMS = 64
"""Items handled at once. Raising it speeds up a backfill at the expense of requests."""
ORPHAN_AGE_MS = 86_400_000
"""The age at which an index row whose write was never decided is removed."""

_WHOLE = Segment()
_UNPUBLISHED = Failure(Code.DEADLINE_EXCEEDED, "changes could not be written to the log; retry")


class _Refusals(AbstractContextManager[object]):
    """Suppresses the failures that a full disk causes, and keeps the last."""

    last: BaseException | None = None

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if error is None or not is_disk_full(error):
            return False
        self.last = error
        return True


async def sweep_table(engine: Engine, ref: TableRef) -> None:
    """Do all of a table's background work."""
    await backfill(engine, ref)
    await sweep_items(engine, COMMITS)
    await sweep_items(engine, ref)
    if rows := await engine.store.find_table(layout.name_rows(ref.name)):
        await sweep_rows(engine, ref, rows)


async def backfill(engine: Engine, ref: TableRef) -> None:
    """Bring every item up to the table's generation, and record that in the catalog."""
    table = await engine.catalog.reload(ref, _deadline_ms(engine))
    if table.definition.filled == table.generation:
        return
    await asyncio.sleep(FENCE_MS / 1000)
    await sweep_items(engine, table.ref)
    await record_filled(engine, table)


async def record_filled(engine: Engine, table: OpenTable) -> None:
    """Record that every item has reached the table's generation."""

    def record(definition: Definition | None) -> Definition | None:
        if definition is None or definition.id != table.id:
            return definition
        return replace(definition, filled=max(definition.filled, table.generation))

    await engine.catalog.change(table.name, record, _deadline_ms(engine))


async def sweep_items(
    engine: Engine,
    ref: TableRef,
    segment: Segment = _WHOLE,
    pacer: Pacer | None = None,
    cursor: bytes | None = None,
    on_page: Callable[[bytes], None] = lambda cursor: None,
) -> None:
    """Resolve intents, upgrade envelopes, publish outboxes, remove marks and expire items.

    What a full disk refuses is raised only at the end, so that expiry still frees space.
    `on_page` gets each cursor from which an interrupted sweep can resume.
    """
    pacer, refusals = pacer or Pacer(engine.store, FULL_SPEED), _Refusals()
    items = (await engine.catalog.open(ref, _deadline_ms(engine))).items
    async for page in _read_pages(engine, items, segment, pacer, cursor):
        table = await engine.catalog.open(ref, _deadline_ms(engine))
        if table.items != items:
            raise unknown_table(ref.name)
        untidy = await offload.compute(_list_untidy, engine, table, page)
        pacer.record_garbage(sum(each.image is None for _, each in untidy), len(page.entries))
        await pacer.run(partial(_tidy, engine, *each, refusals) for each in untidy)
        if page.cursor is not None and refusals.last is None:
            on_page(page.cursor)
    if refusals.last is not None:
        raise refusals.last


async def sweep_rows(
    engine: Engine,
    ref: TableRef,
    rows_table: int,
    segment: Segment = _WHOLE,
    pacer: Pacer | None = None,
) -> None:
    """Delete the index rows that no envelope names, or ever will."""

    async def delete_if_dead(table: OpenTable, row: Slot, content: Stored) -> None:
        if await _is_dead(engine, table, row, content, _deadline_ms(engine)):
            dead.append(row)
            await engine.indexes.delete([row])

    dead: list[Slot] = []
    pacer = pacer or Pacer(engine.store, FULL_SPEED)
    await engine.catalog.reload(ref, _deadline_ms(engine))  # so `rows_table` is not a successor's
    async for page in _read_pages(engine, rows_table, segment, pacer):
        table = await engine.catalog.open(ref, _deadline_ms(engine))
        await pacer.run(partial(delete_if_dead, table, *row) for row in page.entries)
        pacer.record_garbage(len(dead), len(page.entries))
        dead.clear()


async def expire_item(engine: Engine, item: ItemLocation, deadline_ms: float) -> None:
    """Delete an item if its time has passed."""
    if isinstance(field := item.table.info.spec.expiry, Field):
        expire = OnFields(partial(_delete_if_expired, engine, field))
        await engine.items.write(item, expire, deadline_ms, is_expiry=True)


async def _read_pages(
    engine: Engine, table: int, segment: Segment, pacer: Pacer, cursor: bytes | None = None
) -> AsyncIterator[Page]:
    store = engine.store
    while True:
        started_ms, width = store.now_ms(), pacer.width
        limit = width * ceil(PAGE_ITEMS / 4 / width)  # whole batches
        page = await store.read_page(table, segment, cursor, limit, _deadline_ms(engine))
        await pacer.rest(started_ms)
        yield page
        if (cursor := page.cursor) is None:
            return


def _list_untidy(
    engine: Engine, table: OpenTable, page: Page
) -> list[tuple[ItemLocation, Envelope]]:
    return [each for each in list_envelopes(table, page) if _is_untidy(engine, table, each[1])]


def _is_untidy(engine: Engine, table: OpenTable, envelope: Envelope) -> bool:
    if envelope.intent or envelope.marks or envelope.outbox:
        return True
    if (envelope.is_reserved and table.name) or envelope.generation < table.generation:
        return True
    return _is_any_expired(engine, table, [envelope.image])


def _is_any_expired(engine: Engine, table: OpenTable, images: Sequence[bytes | None]) -> bool:
    field = table.info.spec.expiry
    return isinstance(field, Field) and any(
        _has_expired(engine, field, decode_fields(image, [field.path])) for image in images
    )


async def _tidy(
    engine: Engine, item: ItemLocation, envelope: Envelope, refusals: _Refusals
) -> None:
    deadline_ms = _deadline_ms(engine)
    item = item._replace(table=await engine.catalog.open(item.table.ref, deadline_ms))
    if envelope.marks:
        with refusals:
            await engine.recovery.finish(item, envelope.marks, deadline_ms)
    if envelope.intent:
        with refusals:
            await engine.recovery.resolve(item, envelope.intent, deadline_ms)
    if envelope.is_reserved and item.table.name:
        await engine.registers.clean(item, edits.unreserve, deadline_ms)
    images = envelope.image, envelope.intent.image if envelope.intent else None
    if await offload.compute(_is_any_expired, engine, item.table, images):
        with refusals:
            await expire_item(engine, item, deadline_ms)
    if envelope.generation < item.table.generation or envelope.outbox or envelope.intent:
        with refusals:
            envelope = await engine.items.upgrade(item, deadline_ms)
    with refusals:
        if envelope.outbox and not await engine.publisher.drain(item, envelope, deadline_ms):
            raise _UNPUBLISHED.error()


def _delete_if_expired(engine: Engine, field: Field, value: Any) -> Any:
    return None if _has_expired(engine, field, value) else KEEP


def _has_expired(engine: Engine, field: Field, value: Any) -> bool:
    return has_expired(field, value, engine.store.deletion_ms()) and engine.store.is_time_checked()


async def _is_dead(
    engine: Engine, table: OpenTable, row: Slot, content: Stored, deadline_ms: float
) -> bool:
    index_id, _ = name = parse_row_id(row)
    if all(index.id != index_id for index in table.indexes.values()):
        return index_id <= table.definition.last_index_id
    pointer = unpack(content.payload or b"", Pointer)
    item = ItemLocation(table, pointer.key, Slot(table.items, pointer.key, pointer.sort_key))
    payload, version = await engine.store.read(item.slot, deadline_ms)
    if payload is not None and name in list_named_rows(decode_envelope(payload)):
        return False
    if pointer.version not in (0, version):
        return True
    if engine.store.wall_ms() - pointer.written_ms < ORPHAN_AGE_MS:
        return False
    # Its writer gave up long ago. A write of the same state overrules what a minority accepted.
    is_applied, _ = await engine.store.swap(item.slot, payload, version, deadline_ms)
    return is_applied


def _deadline_ms(engine: Engine) -> float:
    return engine.store.now_ms() + TIMEOUT_MS
