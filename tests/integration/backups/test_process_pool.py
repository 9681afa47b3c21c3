"""The processes that backups and restores share their partitions among."""

import asyncio
import os
from collections.abc import Callable

import pytest
from drivers.backup_checks import one_node

from dynamo_client import Database, InvalidRequest, UnknownTable
from dynamo_client.backups.processes.pool import WorkerFailed, choose_processes, run_jobs

pytestmark = pytest.mark.slow


async def work(db: Database, job: str, report: Callable[[int], None]) -> str:
    report(os.getpid())
    if job == "crash":
        os._exit(3)
    if job == "hang":
        await asyncio.Event().wait()
    await db.require_table(job)
    return job


async def test_jobs_run_in_other_processes_that_end_with_the_call() -> None:
    pids, jobs = set[int](), ["cart", "session", "ledger"]
    async with one_node() as (_, db):
        assert await run_jobs(db, work, jobs, 2, report=pids.add) == jobs
        assert len(pids - {os.getpid()}) == 2
        with pytest.raises(UnknownTable):
            await run_jobs(db, work, ["hang", "absent"], 2, report=pids.add)
        with pytest.raises(WorkerFailed, match="exit status 3"):
            await run_jobs(db, work, ["crash"], 2, report=pids.add)
        with pytest.raises(InvalidRequest):
            choose_processes(db, 0, 0)
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
