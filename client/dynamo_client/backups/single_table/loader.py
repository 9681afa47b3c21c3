"""Fill a new transactional table while the nodes refuse all other clients (decision 193).

Invariant: a writer that has lost its lease changes nothing that its successor has written. A write
is a compare-and-set, and asks `is_leased` after reading the version that it replaces.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from dynamo.errors import InvalidRequest, UnknownTable
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.storage import layout
from dynamo.transactions.values import Record, Unchecked
from dynamo_client.backups.restoring.closed_table import (
    close_tables,
    connect_as_restorer,
    find_table_restore,
    open_tables,
)
from dynamo_client.database import Database
from dynamo_client.transactions.table import TransactionalTable
from dynamo_client.transfer.progress import CONCURRENT_ROWS, retry_transient, run_concurrently

Batches = AsyncIterator[list[Record]]


async def fill_table(
    db: Database, table: TableInfo, batches: Batches, is_leased: Callable[[], bool]
) -> None:
    """Close the table, write the items and open it. An error leaves it closed; call again to retry.

    Raises UnknownTable if the table has been dropped, ConditionFailed or DynamoError.
    """
    names = layout.name_items(table.name), layout.name_rows(table.name)
    restore = await find_table_restore(db, names[0])
    if restore is not None and restore.snapshot != table.id:
        raise InvalidRequest(f"`dynamo restore` is writing {table.name}; finish it or --abort it")
    restore = restore or await close_tables(db, names, table.id, is_new=True)
    try:
        if not await _exists(db, table):
            raise UnknownTable(f"the table {table.name} has been dropped")
        async with connect_as_restorer(db, restore) as restorer:
            target = restorer.transactions.table(table)
            async for batch in batches:
                for start in range(0, len(batch), CONCURRENT_ROWS):
                    chunk = batch[start : start + CONCURRENT_ROWS]
                    await run_concurrently(_write(target, each, is_leased) for each in chunk)
            await restorer.transactions.flush()
    except UnknownTable:
        if not await _exists(db, table):
            await open_tables(db, restore)
        raise
    await open_tables(db, restore)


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


async def _exists(db: Database, table: TableInfo) -> bool:
    with suppress(UnknownTable):
        current = await db.transactions.describe_table(table.name)
        return (current.id, current.state) == (table.id, "active")
    return False


async def _write(table: TransactionalTable, record: Record, is_leased: Callable[[], bool]) -> None:
    key, sort_key, value = record.key, record.sort_key, Unchecked(record.value)
    await retry_transient(
        lambda: table.put(key, value, sort_key=sort_key, condition=lambda _: is_leased())
    )
