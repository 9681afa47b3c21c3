"""The job that writes a region's continuous backup, and expires it.

The archive has all tables of the region, and is written while any of them has recovery on.

See design/transactions.md#point-in-time-recovery.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import structlog

from dynamo.transactions.dynamodb.definition import TableDefinition, is_definition, load_definition
from dynamo_client import CannotDecode, Database, DynamoError, Unavailable, UnknownTable
from dynamo_client.backups.single_table import (
    Archiver,
    Residency,
    Retention,
    expire_archive,
    stop_continuous,
)
from dynamo_ddb.backups.history import History
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.clock import now_ms
from dynamo_ddb.jobs import runner
from dynamo_ddb.jobs.runner import JobRunner, Lease, LeaseLost
from dynamo_ddb.jobs.store import ARCHIVE_ID, DAY_S, ArchiveRetention, Job, JobStore
from dynamo_ddb.tables.catalog import Catalog

RECHECK_S = 60.0
"""How often the archiving gateway reads every table's setting, unless a request asks it to."""
RETRY_S = 15.0
LAST_POINT_S = 5.0
"""How long a stopping gateway waits for its last restore point. Its lease must outlast that."""
RECOVERY_DAYS = 35
"""The default period, and the longest."""

_LOCAL_INTERVALS: dict[str, Any] = {"point_interval_s": 0.5, "commit_interval_s": 1.0}


class ArchiveWorker:
    """Its job never fails, because no request would be told that the archive has stopped."""

    def __init__(
        self,
        database: Database,
        catalog: Catalog,
        options: BackupOptions,
        history: History,
        residency: Residency,
    ) -> None:
        self._database, self._transactions = database, catalog.transactions
        self._options, self._history, self._residency = options, history, residency

    def accepts(self, job: Job) -> bool:
        return self._options.location is not None

    async def run(self, lease: Lease) -> None:
        suffix = lease.job.id.removeprefix(ARCHIVE_ID)
        location = self._history.name_location(suffix)
        while True:
            try:
                await lease.renew()
                job = lease.job
                if days := await self.find_days():
                    await lease.store.write_retention(suffix, ArchiveRetention(days))
                    await self._archive(lease, job, suffix, days)
                    continue
                await stop_continuous(self._database, location)
                await self._expire(lease.store, suffix)
                if await lease.store.finish(job, is_kept=False):  # unless it was woken meanwhile
                    return
            except LeaseLost:
                raise
            except Exception as error:
                is_bug = not isinstance(error, DynamoError)
                log = structlog.get_logger()
                log.warning("continuous backup not running", why=str(error), exc_info=is_bug)
                await asyncio.sleep(RETRY_S)

    async def clean_up(self, job: Job) -> None:
        """The archive stays valid."""

    async def is_needed(self, store: JobStore) -> bool:
        """Return whether there is an archive to write, or one that has yet to expire."""
        suffix = await store.find_archive_suffix()
        is_expiring = suffix is not None and await store.read_retention(suffix)
        return bool(is_expiring or await self.find_days())

    async def find_days(self) -> int:
        """Return the longest recovery period of the tables that this gateway may copy, or 0."""
        days = 0
        async for name, own in self._read_periods():
            if own > days and await self._residency.allows_table(name):
                days = own
        return days

    async def follow_tables(self, jobs: JobRunner) -> None:
        """Start this region's job if a table needs it, and warn of tables that no region archives.

        A table with recovery on may arrive here, or get that setting in another region.
        """
        archiving = await jobs.store.list_archiving_regions()
        async for name, _ in self._read_periods():
            regions = await self._residency.find_regions(name)
            if not regions:
                continue
            if self._residency.allows(regions):
                if self._residency.region not in archiving:
                    await start_archiving(jobs, has_changed=False)
                    archiving.add(self._residency.region)
            elif archiving.isdisjoint(regions):
                why = f"recovery is on, but no gateway archives {' or '.join(regions)}; start one"
                structlog.get_logger().warning("table not archived", table=name, why=why)

    async def _read_periods(self) -> AsyncIterator[tuple[str, int]]:
        """Yield the tables with recovery on. A malformed one must not stop the others'."""
        for name in await self._transactions.list_tables():
            metadata = None
            with suppress(CannotDecode, UnknownTable):
                metadata = (await self._transactions.describe_table(name)).spec.metadata
            if is_definition(metadata) and (days := find_recovery_days(load_definition(metadata))):
                yield name, days

    async def _archive(self, lease: Lease, job: Job, suffix: str, days: int) -> None:
        """Return when no table has recovery on. A new period does not interrupt the archiver."""
        archiver = Archiver(
            self._database,
            self._history.name_location(suffix),
            retention=Retention(keep_for=f"{days}d"),
            key_file=self._options.key_file,
            plaintext=self._options.is_plaintext,
            from_regions=self._residency.from_regions,
            **_LOCAL_INTERVALS if self._options.is_local else {},
        )
        task, checked_ms = asyncio.create_task(archiver.run()), now_ms()
        try:
            while not (await asyncio.wait([task], timeout=runner.POLL_S))[0]:
                if lease.job.task != job.task or now_ms() - checked_ms >= RECHECK_S * 1000:
                    with suppress(DynamoError):
                        current = lease.job
                        if not (wanted := await self.find_days()):
                            return
                        if wanted != days:
                            await lease.store.write_retention(suffix, ArchiveRetention(wanted))
                            archiver.retention, days = Retention(keep_for=f"{wanted}d"), wanted
                        job, checked_ms = current, now_ms()
            task.result()
        except asyncio.CancelledError:
            if archiver.is_active and lease.is_held():  # The gateway is stopping.
                with suppress(Unavailable):
                    await archiver.flush(LAST_POINT_S)
            raise
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def _expire(self, store: JobStore, suffix: str) -> None:
        """Apply the last recovery period to an archive that this cluster has stopped writing."""
        if (retention := await store.read_retention(suffix)) is None:
            return
        days, stopped_ms = retention.days, retention.stopped_ms or now_ms()
        await store.write_retention(suffix, ArchiveRetention(days, stopped_ms))
        is_over = now_ms() - stopped_ms > days * DAY_S * 1000
        keep_for = None if is_over else f"{days}d"
        location = self._history.name_location(suffix)
        if await expire_archive(self._database, location, keep_for) and is_over:
            await store.write_retention(suffix, None)


def find_recovery_days(table: TableDefinition) -> int:
    """Return a table's recovery period, or 0. Earlier releases let clients store any numbers."""
    days: list[int] = [*table.recovery.days.values()] if table.recovery else []
    return min(max([0, *days]), RECOVERY_DAYS)


async def start_archiving(jobs: JobRunner, *, has_changed: bool) -> None:
    """Make sure that this region has its job. `has_changed` makes all jobs reread the settings."""
    if has_changed:
        await jobs.store.wake_archive()
    if await jobs.store.has_archive():
        return
    job = Job("archive", ARCHIVE_ID + await jobs.store.claim_archive_suffix(), "", "", {})
    if (added := await jobs.store.add(job)).attempt == 0:
        await jobs.start(added)
