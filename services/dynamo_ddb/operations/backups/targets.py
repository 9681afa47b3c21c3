"""Creates the table of a restore or an import, and starts the job that fills it."""

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from dynamo.transactions.dynamodb.definition import Origin, Transition
from dynamo_client import TableInfo
from dynamo_ddb.errors import DynamoDBError, ServiceUnavailable
from dynamo_ddb.jobs.store import Job
from dynamo_ddb.operations.context import Context, Members
from dynamo_ddb.operations.tables import add_table
from dynamo_ddb.tables import rules


async def start_filling(
    context: Context, job: Job, request: Members, origin: Origin | UnsetType = UNSET
) -> tuple[Job, TableInfo | None]:
    """Return the job and its table; or the earlier job that has its token, and None.

    `request` is that of CreateTable. Raises its errors.
    """
    transition = Transition("CREATING", job.id)
    definition = replace(rules.define_table(request), transition=transition, origin=origin)
    await context.catalog.encryption.require(request)
    store = context.backups.store
    if (added := await store.add(job)).id != job.id:
        return added, None
    try:
        info = await add_table(context, job.table, definition)
    except DynamoDBError:  # After any other error the table may exist, so the job must stay.
        await store.finish(job, is_kept=False)
        raise
    if (own := await store.update(job, table_id=info.id)) is not None:
        await context.backups.jobs.start(own)
        return own, info
    # Creating the table outlasted the lease, so another attempt may have found no table.
    job = await store.find(job.kind, job.id) or job
    if job.failure is not None:
        await context.backups.tables.discard(job)
        raise ServiceUnavailable(f"The {job.kind} into {job.table} failed to start; retry")
    return job, info
