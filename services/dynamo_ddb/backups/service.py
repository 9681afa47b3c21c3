"""Assembles what the operations on backups, exports and imports share."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

from dynamo_client import Database, Unavailable
from dynamo_client.backups.single_table import Batches, Residency
from dynamo_ddb.backups.archiving import RECHECK_S, ArchiveWorker, start_archiving
from dynamo_ddb.backups.history import History
from dynamo_ddb.backups.library import BackupLibrary
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.backups.snapshots import Snapshots
from dynamo_ddb.backups.workers import BackupWorker, RestoreWorker
from dynamo_ddb.jobs.new_tables import NewTables
from dynamo_ddb.jobs.runner import JobRunner
from dynamo_ddb.jobs.store import Job, JobStore
from dynamo_ddb.migration.bucket_export import ExportWorker
from dynamo_ddb.migration.bucket_import import ImportWorker
from dynamo_ddb.migration.buckets import BucketPolicy
from dynamo_ddb.tables.catalog import Catalog

FIRST_UPKEEP_S, UPKEEP_INTERVAL_S = 60.0, 3600.0
"""When a gateway first deletes expired files, and how often."""


class Backups:
    def __init__(self, database: Database, catalog: Catalog, options: BackupOptions) -> None:
        """Raises InvalidRequest or KeyUnavailable for a bad option."""
        self.residency = Residency(database, options.from_regions)
        self._snapshots = Snapshots(database, self.residency)
        self.library = BackupLibrary(database, catalog, options)
        self.buckets = BucketPolicy(options)
        self.store = JobStore(catalog.transactions, self.residency)
        self.history = History(database, self.library, self.store)
        self.tables = NewTables(database, catalog, self.store)
        self._archiving = ArchiveWorker(database, catalog, options, self.history, self.residency)
        self.jobs = JobRunner(
            self.store,
            {
                "archive": self._archiving,
                "backup": BackupWorker(database, catalog, self.library, self._snapshots),
                "restore": RestoreWorker(self.library, self.history, self.tables),
                "export": ExportWorker(self.buckets, self._read_exported),
                "import": ImportWorker(catalog, self.buckets, self.tables),
            },
        )

    def list_background_work(self) -> tuple[Callable[[], Coroutine[Any, Any, None]], ...]:
        """A gateway that can do no job does not look for any."""
        options = self.library.options
        if options.location:
            return self.jobs.run, self._run_upkeep, self._follow_other_regions
        return (self.jobs.run,) if options.buckets else ()

    async def _run_upkeep(self) -> None:
        await asyncio.sleep(FIRST_UPKEEP_S)
        while True:
            if await self._archiving.is_needed(self.store):
                await start_archiving(self.jobs, has_changed=False)
            await self.library.prune()
            await asyncio.sleep(UPKEEP_INTERVAL_S)

    async def _follow_other_regions(self) -> None:
        while True:
            if self.residency.region:
                with suppress(Unavailable):
                    await self._archiving.follow_tables(self.jobs)
            await asyncio.sleep(RECHECK_S)

    def _read_exported(self, job: Job) -> AbstractAsyncContextManager[tuple[int, Batches]]:
        if "point" in job.task:
            return self.history.read_exactly(job)
        return self._snapshots.read(job)
