"""The table that a backup or an export reads, and what its deletion has to wait for."""

from collections.abc import Sequence

from msgspec import to_builtins
from msgspec.structs import replace

from dynamo.transactions.dynamodb.definition import TableDefinition, Transition
from dynamo.transactions.dynamodb.jobs import check_unused
from dynamo.transactions.dynamodb.table_rules import check_unprotected
from dynamo_client import TableInfo
from dynamo_client.backups.single_table import LocationError
from dynamo_ddb.errors import (
    ContinuousBackupsUnavailableException,
    DynamoDBError,
    ResourceInUseException,
    TableInUseException,
    TableNotFoundException,
    ValidationException,
)
from dynamo_ddb.jobs.new_tables import end_transition
from dynamo_ddb.jobs.store import Job, draw_id
from dynamo_ddb.operations.context import Context
from dynamo_ddb.tables.table import Table

WAIT_S = 3.0
"""How long a request waits for its job, so that a small table's is over on return."""


async def require_table(context: Context, name: str) -> Table:
    table = await context.catalog.find(name)
    if table is None:
        raise TableNotFoundException(f"Table not found: {name}")
    return table


async def require_source(context: Context, name: str) -> Table:
    """Return an active table. Raises the backup operations' errors."""
    table = await require_table(context, name)
    if not table.is_active:
        raise TableInUseException(f"Table is being created or deleted: {name}")
    return table


async def require_residency(
    context: Context,
    name: str,
    regions: Sequence[str] | None = None,
    error: type[DynamoDBError] = ValidationException,
) -> None:
    """Refuse a request whose job would be refused. `regions` replaces those of the table."""
    residency = context.backups.residency
    regions = await residency.find_regions(name) if regions is None else regions
    if problem := residency.explain(name, regions):
        raise error(problem)


async def check_location(context: Context, table: Table, id: str) -> None:
    """Raise DynamoDBError unless a table's backup with this id can be written now."""
    library = context.backups.library
    await require_residency(context, table.name, error=ContinuousBackupsUnavailableException)
    await library.check_encryption()
    try:
        await library.open_archive().check_writable(id)
    except LocationError as error:
        raise ContinuousBackupsUnavailableException(str(error)) from None


async def add_backup_job(context: Context, table: Table, name: str, type: str) -> Job:
    """Record a job, which the caller must start."""
    await check_location(context, table, id := draw_id())
    source = await context.backups.library.describe_source(table, name, type, context.caller)
    return await context.backups.store.add(Job("backup", id, table.name, table.info.id, source))


async def delete_through_job(context: Context, name: str) -> TableInfo | None:
    """Delete a table that has a job or needs one. Return None for any other table.

    Deleting an unfinished table cancels its restore or import. A table with recovery on is backed
    up first, and is DELETING meanwhile.
    """
    table, backups = await context.catalog.find(name), context.backups
    if table is None or table.info.state != "active":
        return None
    jobs = [job for job in await backups.store.list_open() if job.table_id == table.info.id]
    if table.transition is not None:
        if table.transition.status == "CREATING":
            await backups.tables.cancel(table)
            return table.info
        if any(job.id == table.transition.job for job in jobs):
            return table.info
        # That job has just ended, or its record was lost: it may have left no backup.
        await end_transition(context.catalog, name, table.transition.job)
    if not table.definition.recovery:
        return None
    regions = await context.catalog.replicas.list_regions(table.info)
    check_unprotected(table.definition, regions)  # the drop would be refused after the backup
    check_unused(table.info, to_builtins(jobs))
    return await _back_up_and_delete(context, table)


async def _back_up_and_delete(context: Context, table: Table) -> TableInfo:
    remedy = "turn off its point-in-time recovery to delete it without a backup"
    try:
        job = await add_backup_job(context, table, f"{table.name}$DeletedTableBackup", "SYSTEM")
    except ContinuousBackupsUnavailableException as error:
        raise ResourceInUseException(
            f"{table.name} must be backed up before it is deleted: {error.message}; or {remedy}"
        ) from None

    def begin(current: TableDefinition) -> TableDefinition:
        check_unprotected(current)
        transition = Transition("DELETING", job.id, job.table_id, awaits_backup=True)
        return replace(current, transition=transition)

    try:
        await context.catalog.change(table.name, begin)
    finally:  # The job ends at once unless the table names it.
        await context.backups.jobs.start(job, WAIT_S)
    job = await context.backups.store.find("backup", job.id) or job
    if job.failure is not None:
        raise ResourceInUseException(
            f"{table.name} was not deleted, because its backup failed: {job.failure[1]}; {remedy}"
        )
    return table.info
