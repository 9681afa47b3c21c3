"""Removes the rows of dropped indexes on a node that never runs long enough for a periodic sweep.

Each run continues at a position that is saved in `tx-heads`. Losing it only repeats work.
"""

from collections.abc import Iterable
from typing import NamedTuple

from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.index_rows import parse_row_id
from dynamo.transactions.storage.port import Segment, Slot
from dynamo.transactions.upkeep.directory import LocalTable

PAGE_ROWS = 256
_POSITIONS_KEY = layout.build_shared_key("", "dropped rows")


class _Position(NamedTuple):
    sweep: str
    """Identifies the table, its stored rows and its dropped indexes."""
    cursor: bytes | None = None
    is_done: bool = False


async def remove_dropped_rows(
    engine: Engine, tables: Iterable[LocalTable], duration_ms: float
) -> None:
    """Delete pages of rows until none is left or `duration_ms` has passed."""
    store, affected = engine.store, [each for each in tables if _list_dropped(each.definition)]
    if not affected:
        return
    slot = Slot(await engine.catalog.find_shared(layout.HEADS), _POSITIONS_KEY)
    stored = await store.read(slot, store.now_ms() + TIMEOUT_MS)
    saved = unpack(stored.payload, list[_Position]) if stored.payload else []
    positions: list[_Position] = []
    until_ms, has_time = store.now_ms() + duration_ms, True
    for table in affected:
        if (rows := await store.find_table(layout.name_rows(table.name))) is None:
            continue
        dropped = _list_dropped(table.definition)
        sweep = f"{table.definition.id} {rows} {store.partitions} {len(dropped)}"
        position = next((each for each in saved if each.sweep == sweep), _Position(sweep))
        # A table of the same name may have replaced this one, and `rows` would then be its own.
        await engine.catalog.reload(table.ref, store.now_ms() + TIMEOUT_MS)
        while has_time and not position.is_done:
            deadline_ms = store.now_ms() + TIMEOUT_MS
            page = await store.read_page(rows, Segment(), position.cursor, PAGE_ROWS, deadline_ms)
            dead = [row for row, _ in page.entries if parse_row_id(row)[0] in dropped]
            await engine.indexes.delete(dead)
            position = _Position(sweep, page.cursor, is_done=page.cursor is None)
            has_time = store.now_ms() < until_ms
        positions.append(position)
    if positions != saved:
        await store.swap(slot, pack(positions), stored.version, store.now_ms() + TIMEOUT_MS)


def _list_dropped(definition: Definition) -> set[int]:
    return {*range(1, definition.last_index_id + 1)} - {each.id for each in definition.indexes}
