"""The jobs that write a backup, and that restore one."""

from base64 import b64decode
from contextlib import suppress

from dynamo_client import Database
from dynamo_client.backups.single_table import Batches, LocationError, discard_table
from dynamo_ddb.backups.history import History
from dynamo_ddb.backups.library import BackupLibrary
from dynamo_ddb.backups.snapshots import Snapshots
from dynamo_ddb.errors import ResourceNotFoundException
from dynamo_ddb.jobs.new_tables import NewTables, allow_drop, end_transition
from dynamo_ddb.jobs.runner import CANCELLED, JobFailed, Lease
from dynamo_ddb.jobs.store import Job
from dynamo_ddb.tables.catalog import Catalog


class BackupWorker:
    """Its task is from `describe_source`. After a SYSTEM backup it drops the table."""

    def __init__(
        self, database: Database, catalog: Catalog, library: BackupLibrary, snapshots: Snapshots
    ) -> None:
        self._database, self._catalog = database, catalog
        self._library, self._snapshots = library, snapshots

    def accepts(self, job: Job) -> bool:
        return self._library.options.location is not None

    async def run(self, lease: Lease) -> None:
        job, archive = lease.job, self._library.open_archive()
        is_last = job.task["type"] == "SYSTEM"
        attempt = (await archive.list_attempts()).get(job.id)
        if attempt is None:
            table = await self._catalog.find(job.table)
            if is_last and not (table and table.transition and table.transition.job == job.id):
                raise JobFailed(CANCELLED, f"the deletion of {job.table} did not begin")
            await self._library.check_encryption()
            with lease.tolerate_lapses():
                async with self._snapshots.read(job) as (time_ms, items):
                    paced = lease.pace(items)
                    backup = await archive.write(job.id, job.attempt, time_ms, job.task, paced)
                await lease.renew()
            await archive.commit(backup)
        with suppress(LocationError):  # The credentials may not allow deletes.
            await archive.delete(job.id, before_attempt=attempt or job.attempt)
        if is_last:
            await allow_drop(self._catalog, job)
            readers = b64decode(job.task["readers"])
            await discard_table(self._database, job.table, job.table_id, readers)
            await lease.store.wake_archive()

    async def clean_up(self, job: Job) -> None:
        """A table that could not be backed up is not deleted."""
        if job.task["type"] == "SYSTEM":
            with suppress(ResourceNotFoundException):
                await end_transition(self._catalog, job.table, job.id)
        with suppress(LocationError):
            archive = self._library.open_archive()
            if job.id not in await archive.list_attempts():
                await archive.delete(job.id)


class RestoreWorker:
    """Its task has the id of a `backup`, or a `point` in time."""

    def __init__(self, library: BackupLibrary, history: History, tables: NewTables) -> None:
        self._library, self._history, self._tables = library, history, tables

    def accepts(self, job: Job) -> bool:
        return self._library.options.location is not None

    async def run(self, lease: Lease) -> None:
        task = lease.job.task
        if "point" in task and task["point"]["is_latest"]:
            # A later attempt writes over this one's items, so it must read the same point.
            await lease.renew(task={"point": await self._history.resolve_latest(task["point"])})
        await self._tables.fill(lease, lambda _: self._read(lease.job))

    async def clean_up(self, job: Job) -> None:
        await self._tables.discard(job)

    async def _read(self, job: Job) -> Batches:
        if "point" in job.task:
            async with self._history.read(job) as (_, batches):
                async for batch in batches:
                    yield batch
            return
        backup = await self._library.find(job.task["backup"])
        if backup is None or backup.stored is None:
            raise JobFailed("BackupNotFoundException", f"backup {job.task['backup']} is gone")
        async for batch in self._library.open_archive().read_items(backup.stored):
            yield batch
