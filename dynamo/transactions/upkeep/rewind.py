"""Makes indexes and change logs agree with the items after a torn rewind.

An item, its index rows and its log may each have returned to another instant. So every index is
built again, and every log starts again at the rewind's floor. Copies from one instant keep their
indexes, but not their logs, whose next sequence numbers a lost history may have issued.

Invariant: no engine uses a table whose catalog entry has not been written since (`Catalog`), and
that write is the last step here. Every step can be repeated, by several nodes at once.

A table's catalog entry is rewound with the table. The entry's version therefore shows whether these
steps are still due, even after further rewinds.

See design/backups.md#rewinds.
"""

import asyncio
from itertools import batched

from msgspec.structs import replace

from dynamo.transactions.engine.background import TIMEOUT_MS, run_all
from dynamo.transactions.engine.change_log import FORWARDED, Head, build_shard_key, decode_head
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition, LogDefinition
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.port import Segment, Slot, Stored
from dynamo.transactions.upkeep.failures import FailureLog

SKIPPED = 1000
"""Generations and index ids that are skipped, because items may name ones that were lost."""
SCAN_MS, SEGMENTS_AT_ONCE = 2000.0, 32
RETRY_S, RECHECK_S = 1.0, 120.0
"""The pauses between scans. An entry that only a minority had accepted can appear late."""


async def reset_tables(engine: Engine, failures: FailureLog) -> None:
    """Run until cancelled, if the latest rewind was torn."""
    store = engine.store
    while store.rewinds.needs_resets:
        is_done = await _reset_segment(engine, Segment(), failures)
        if is_done is None:  # a partition without a quorum must not hold up the others
            segments = [Segment(at, store.partitions) for at in range(store.partitions)]
            for some in batched(segments, SEGMENTS_AT_ONCE, strict=False):
                await run_all(_reset_segment(engine, each, failures) for each in some)
        await asyncio.sleep(RECHECK_S if is_done else RETRY_S)


async def _reset_segment(engine: Engine, segment: Segment, failures: FailureLog) -> bool | None:
    """Return whether no entry was torn; None if they could not be read."""
    with failures.catch("the catalog"):
        entries = await engine.catalog.read_entries(segment, engine.store.now_ms() + SCAN_MS)
        torn = [(slot, entry) for slot, entry in entries if engine.catalog.is_torn(slot, entry)]
        engine.store.random.shuffle(torn)  # the nodes thus share the work
        for slot, entry in torn:
            with failures.catch(slot.key[:-1].decode(errors="replace")):
                await _reset_table(engine, slot, entry)
        return not torn
    return None


async def _reset_table(engine: Engine, slot: Slot, entry: Stored) -> None:
    """Restart a table's logs, and have a backfill build its indexes under new ids."""
    store, name = engine.store, slot.key[:-1].decode()
    definition, floor = unpack(entry.payload or b"", Definition), entry.version
    await run_all(
        _restart_shard(engine, name, log, shard, floor)
        for log in definition.logs
        for shard in range(log.shards)
    )
    logs = tuple(replace(log, first=floor) for log in definition.logs)
    if not store.rewinds.keeps_indexes(name):
        definition = _renumber(definition)
    reset = replace(definition, logs=logs)
    await store.swap(slot, pack(reset), entry.version, store.now_ms() + TIMEOUT_MS)


def _renumber(definition: Definition) -> Definition:
    if definition.state != "active":
        return definition
    generation, last_id = definition.generation + SKIPPED, definition.last_index_id + SKIPPED
    indexes = tuple(
        replace(index, id=id, generation=generation)
        for id, index in enumerate(definition.indexes, last_id + 1)
    )
    last_id += len(indexes)
    return replace(definition, generation=generation, indexes=indexes, last_index_id=last_id)


async def _restart_shard(
    engine: Engine, table: str, log: LogDefinition, shard: int, floor: int
) -> None:
    store, key = engine.store, build_shard_key(table, log.id, shard)
    deadline_ms = store.now_ms() + TIMEOUT_MS
    for tables in layout.locate_log(table, log.id), layout.name_own_log(table):
        if (heads := await store.find_table(tables.heads)) is None:
            return
        slot = Slot(heads, key)
        stored = await store.read(slot, deadline_ms)
        while stored.payload != FORWARDED:
            if decode_head(stored).first >= floor:
                return
            _, stored = await store.swap(slot, pack(Head(floor)), stored.version, deadline_ms)
