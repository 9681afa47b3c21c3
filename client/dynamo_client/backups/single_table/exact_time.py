"""Find out up to which time a restore point has all of one table's writes.

Invariant: a point has every write that was acknowledged before its marking began. So has an earlier
point, if the log between the two has no row of the table, and no commit across tables.
"""

import asyncio
from collections.abc import Iterable

from dynamo.encryption.keyring import Keyring
from dynamo.model.keys import find_item, table_of_key
from dynamo.model.types import ItemKey
from dynamo.transactions.storage import layout
from dynamo_client.backups.continuous.periods import MARKING_MS_MAX, to_datetime
from dynamo_client.backups.continuous.replay import load_timeline
from dynamo_client.backups.repository.spans import Entry, Point, Schema, read_entries
from dynamo_client.database import Database


async def find_complete_ms(
    db: Database, location: str, keyring: Keyring | None, table: str, point_ms: int, wanted_ms: int
) -> int:
    """Return the last time up to `wanted_ms` before which a point lacks no write of `table`.

    Raises DynamoError.
    """
    timeline = await load_timeline(db, location, is_own=True)
    span, _ = timeline.choose(to_datetime(wanted_ms), table, db.time_ms())
    entries = read_entries(timeline.catalog.location, span.backup.id, span.summary, keyring)
    items = layout.name_items(table)
    return await asyncio.to_thread(_follow_log, entries, items, point_ms, wanted_ms)


def _follow_log(entries: Iterable[Entry], items: str, point_ms: int, wanted_ms: int) -> int:
    complete_ms, has_passed, ids = point_ms - MARKING_MS_MAX, False, set[int]()
    for entry in entries:
        if isinstance(entry, Schema):
            ids |= {each["id"] for each in entry.tables if each["name"] in (items, layout.COMMITS)}
        elif isinstance(entry, Point):
            has_passed |= entry.time_ms == point_ms
            if has_passed and items not in entry.incomplete:
                complete_ms = entry.started_ms or entry.time_ms - MARKING_MS_MAX
            if complete_ms >= wanted_ms or (entry.time_ms > point_ms and not has_passed):
                break
        elif has_passed and any(
            table_of_key(find_item(ItemKey(key))) in ids for key, _ in entry.rows
        ):
            break
    return min(complete_ms, wanted_ms)
