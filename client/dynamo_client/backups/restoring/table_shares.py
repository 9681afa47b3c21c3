"""Write one closed table from several processes, each of which reads a share of the source."""

import asyncio
from functools import partial
from typing import Any

from dynamo.model.restores import Restore
from dynamo.transactions.schema import TableInfo
from dynamo_client.backups.processes.pool import Report
from dynamo_client.backups.restoring.closed_table import connect_as_restorer
from dynamo_client.backups.restoring.committed_items import BATCH_RECORDS, Batches, ItemDecoder
from dynamo_client.backups.restoring.expired_items import is_expired_item
from dynamo_client.backups.restoring.loader import Target, write_items
from dynamo_client.backups.restoring.plain_values import SavedValues, copy_values
from dynamo_client.backups.restoring.restored_ttls import record_restore
from dynamo_client.backups.sources import ShareJob, Source
from dynamo_client.database import Database


async def copy_plain_table(
    target: Target,
    source: Source,
    table: dict[str, Any],
    report: Report,
    *,
    ignore_ttl: bool,
    is_empty: bool,
) -> int:
    """Return the number of expired items. Raises DynamoError."""
    copy = partial(_copy_values, table, ignore_ttl, is_empty)
    started_ms = target.db.time_ms()
    expired, own_until_ms = zip(*await _run(target, source, copy, report), strict=True)
    if not ignore_ttl:
        await record_restore(target.db, table["name"], started_ms, max(own_until_ms))
    return sum(expired)


async def copy_transactional_table(
    target: Target, source: Source, name: str, info: TableInfo, report: Report
) -> int:
    """Copy the saved table `name`, and return the number of expired items. Raises DynamoError.

    Items with an intent come last, because the mark that decides it may be in another share.
    """
    results = await _run(target, source, partial(_copy_settled, name, info), report)
    decoder, expired = results.pop()
    while results:
        other, count = results.pop()
        decoder.absorb(other)
        expired += count

    async def read_claimed() -> Batches:
        yield await asyncio.to_thread(decoder.take_claimed)

    return expired + await copy_items(target.db, info, read_claimed(), report)


async def copy_items(db: Database, info: TableInfo, batches: Batches, report: Report) -> int:
    """Write and publish items, and return the number of expired ones. Raises DynamoError."""
    expiry, expired = info.spec.expiry, 0

    async def read() -> Batches:
        nonlocal expired
        async for batch in batches:
            if expiry is not None:
                now_ms = db.time_ms()
                expired += sum(is_expired_item(expiry, each.value, now_ms) for each in batch)
            yield batch

    await write_items(db.transactions.table(info), read(), report=report)
    await db.transactions.flush()
    return expired


async def _run[T](target: Target, source: Source, job: ShareJob[T], report: Report) -> list[T]:
    if source.processes > 1:
        job = partial(_run_as_restorer, job, target.restore, target.db.ring().epoch)
    return await source.run(target.db, job, report)


async def _run_as_restorer[T](
    job: ShareJob[T],
    restore: Restore,
    epoch: int,
    db: Database,
    share: Source,
    report: Report,
) -> T:
    async with connect_as_restorer(db, restore) as restorer:
        await restorer._require_router().learn(epoch)
        return await job(restorer, share, report)


async def _copy_values(
    table: dict[str, Any],
    ignore_ttl: bool,
    is_empty: bool,
    db: Database,
    share: Source,
    report: Report,
) -> tuple[int, int]:
    values = SavedValues(db, share, table, ignore_ttl)
    await copy_values(db, values, table, is_empty, report)
    return values.expired, values.own_until_ms


async def _copy_settled(
    name: str, info: TableInfo, db: Database, share: Source, report: Report
) -> tuple[ItemDecoder, int]:
    decoder = ItemDecoder(share.manifest, name)
    batches = (
        await asyncio.to_thread(decoder.take_settled, rows)
        async for rows in share.batches(BATCH_RECORDS)
    )
    return decoder, await copy_items(db, info, batches, report)
