"""Close one table, write its items and open it, for every restore and import job.

    close ─▶ write ─▶ open
               ├─ an error that would recur ─▶ drop the table if it is new ─▶ open
               └─ an outage, or the writer dies ─▶ closed until it is resumed or given up

Invariant: a writer that has lost its lease changes nothing that its successor has written. A write
is a compare-and-set, and asks `is_leased` after reading the version that it replaces.

See design/backups.md#restores-close-their-tables.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from itertools import batched
from typing import NamedTuple

from dynamo.errors import (
    AccessDenied,
    CannotDecode,
    CorruptData,
    DynamoError,
    InvalidRequest,
    UnknownTable,
)
from dynamo.model.restores import Restore
from dynamo.toolkit.inputs.errors import warn
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.storage import layout
from dynamo.transactions.values import Record, Unchecked
from dynamo_client.backups.processes.pool import Report
from dynamo_client.backups.restoring.closed_table import (
    close_tables,
    connect_as_restorer,
    find_table_restore,
    open_tables,
)
from dynamo_client.backups.restoring.committed_items import Batches
from dynamo_client.backups.snapshots.manifest import describe_resume
from dynamo_client.database import Database
from dynamo_client.transactions.table import TransactionalTable
from dynamo_client.transfer.progress import (
    CONCURRENT_ROWS,
    TRANSFER_TIMEOUT_MS,
    retry_transient,
    run_concurrently,
)

_RECURRING = (AccessDenied, CannotDecode, CorruptData, InvalidRequest)
"""Errors that resuming would meet again."""


class Target(NamedTuple):
    """A table that is ready to be written."""

    db: Database
    """The connection to write with."""
    is_new: bool
    """Whether the table belongs to this load, and is dropped if that is given up."""
    restore: Restore
    """What admits further connections."""


@asynccontextmanager
async def close_target(
    db: Database,
    tables: tuple[str, ...],
    source: str,
    check: Callable[[Database], Awaitable[bool]],
    *,
    is_job: bool = False,
) -> AsyncIterator[Target]:
    """Keep other clients from these tables of the store until the block ends. Raises DynamoError.

    Only an equal `source` resumes: a checksum, followed by any options that change the result.
    `check` returns whether the table exists apart from this load, and raises InvalidRequest if it
    must not be written. A job retries or cleans up by itself, so its errors leave the table closed.
    """
    restore = await find_table_restore(db, tables[0])
    is_resumed = restore is not None
    if restore is None:
        restore = await close_tables(db, tables, source, is_new=not await check(db))
    elif restore.snapshot != source:
        raise InvalidRequest(
            f"table {tables[0]} has part of another backup; "
            f"{_describe_resume(restore.snapshot, source)}, or --abort it"
        )
    async with connect_as_restorer(db, restore) as restorer:
        try:  # another client may have been quicker than `close_tables`
            if not is_resumed and await check(restorer) and restore.created:
                raise InvalidRequest(f"table {tables[0]} has just been created; restore again")
        except _RECURRING:
            await open_tables(db, restore)
            raise
        try:
            yield Target(restorer, bool(restore.created), restore)
        except BaseException as error:
            if not is_job:
                await _handle_failure(db, restore, error)
            raise
    await open_tables(db, restore)


async def write_items(
    table: TransactionalTable,
    batches: Batches,
    *,
    is_leased: Callable[[], bool] | None = None,
    report: Report = lambda _: None,
) -> None:
    """Put the items without checking them, and retry across node restarts. Raises DynamoError.

    The items of a batch are written concurrently, so its keys must differ. Raises ConditionFailed
    once `is_leased` returns False.
    """
    condition = None if is_leased is None else lambda _: is_leased()

    async def write(record: Record) -> None:
        key, sort_key, value = record.key, record.sort_key, Unchecked(record.value)
        await retry_transient(lambda: table.put(key, value, sort_key=sort_key, condition=condition))

    async for batch in batches:
        for chunk in batched(batch, CONCURRENT_ROWS, strict=False):
            await run_concurrently(map(write, chunk))
            report(len(chunk))


async def give_up(db: Database, restore: Restore) -> None:
    """Drop the table if the restore created it, and end the restore. Raises DynamoError."""
    if restore.created:
        async with connect_as_restorer(db, restore) as restorer:
            if len(restore.tables) > 1:
                for name in await restorer.transactions.list_tables():
                    if layout.name_items(name) == restore.tables[0]:
                        await restorer.transactions.drop_table(name)
            elif restore.tables[0] in await restorer.tables():
                await restorer.drop_table(restore.tables[0], timeout_ms=TRANSFER_TIMEOUT_MS)
    await open_tables(db, restore)


async def fill_table(
    db: Database, table: TableInfo, batches: Batches, is_leased: Callable[[], bool]
) -> None:
    """Load a job's new table. An error leaves it closed; call again, or call `discard_table`.

    Raises UnknownTable if the table has been dropped, ConditionFailed or DynamoError.
    """

    async def check(db: Database) -> bool:
        if not await _exists(db, table):
            raise UnknownTable(f"the table {table.name} has been dropped")
        return False

    names = layout.name_items(table.name), layout.name_rows(table.name)
    try:
        async with close_target(db, names, table.id, check, is_job=True) as (restorer, _, _):
            await check(restorer)
            await write_items(restorer.transactions.table(table), batches, is_leased=is_leased)
            await restorer.transactions.flush()
    except UnknownTable:
        if not await _exists(db, table):
            await discard_table(db, table.name, table.id)
        raise


async def discard_table(db: Database, name: str, id: str, readers: bytes = b"") -> None:
    """Drop the table with this id, if it exists, and end its `fill_table`. Raises DynamoError.

    `readers` is that of `drop_table`.
    """

    def check(current: TableInfo) -> None:
        if current.id != id:
            raise UnknownTable(f"another table is now named {name}")

    async def drop(connection: Database) -> None:
        with suppress(UnknownTable):
            await connection.transactions.drop_table(name, check=check, readers=readers)

    restore = await find_table_restore(db, layout.name_items(name))
    if restore is None or restore.snapshot != id:
        await drop(db)
        return
    async with connect_as_restorer(db, restore) as restorer:
        await drop(restorer)
    await open_tables(db, restore)


async def _handle_failure(db: Database, restore: Restore, error: BaseException) -> None:
    """Give up unless resuming can help, and say what has become of the table."""
    name = restore.tables[0]
    if isinstance(error, _RECURRING):
        with suppress(DynamoError):
            # Once another client has ended the restore, the table is no longer ours to drop.
            if await find_table_restore(db, name) == restore:
                await give_up(db, restore)
                outcome = (
                    "was not kept" if restore.created else "is open, and may be partly written"
                )
                warn(name, f"the restore failed; the table {outcome}")
            return
    remedy = f"run it again, or give it up with `dynamo restore --abort --table {name}`"
    warn(name, f"the restore is unfinished, and the table refuses clients; {remedy}")


def _describe_resume(begun: str, wanted: str) -> str:
    (checksum, _, options), others = begun.partition(" "), wanted.partition(" ")[2]
    difference = f", with {options}" if options else f", without {others}"
    return describe_resume(checksum) + ("" if options == others else difference)


async def _exists(db: Database, table: TableInfo) -> bool:
    with suppress(UnknownTable):
        current = await db.transactions.describe_table(table.name)
        return (current.id, current.state) == (table.id, "active")
    return False
