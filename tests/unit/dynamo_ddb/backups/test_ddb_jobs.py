"""Jobs run once, on one gateway at a time, and outlive their gateways."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from processes.cluster_process import until

from dynamo_client import ConditionFailed, Database, Record, connect
from dynamo_client.backups.single_table import Batches, Residency, discard_table, fill_table
from dynamo_ddb.backups.archiving import start_archiving
from dynamo_ddb.errors import LimitExceededException
from dynamo_ddb.jobs import runner, store
from dynamo_ddb.jobs.runner import JobRunner, Lease, LeaseLost
from dynamo_ddb.jobs.store import Job, JobStore, draw_id

pytestmark = pytest.mark.slow


class HeldWorker:
    """Records its leases, and finishes when it is told to."""

    def __init__(self) -> None:
        self.leases: list[Lease] = []
        self.may_finish = asyncio.Event()

    def accepts(self, job: Job) -> bool:
        return True

    async def run(self, lease: Lease) -> None:
        self.leases.append(lease)
        await self.may_finish.wait()

    async def clean_up(self, job: Job) -> None:
        pass


@pytest.fixture
async def db(seeds: str, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Database]:
    monkeypatch.setattr(runner, "POLL_S", 0.02)
    async with connect(seeds, timeout_ms=20_000) as db:
        yield db


@asynccontextmanager
async def polling(jobs: JobStore, worker: HeldWorker) -> AsyncIterator[JobRunner]:
    gateway = JobRunner(jobs, {"archive": worker, "export": worker})
    task = asyncio.create_task(gateway.run())
    try:
        yield gateway
    finally:
        task.cancel()
        await asyncio.wait([task])
        await gateway.stop()


async def drain(jobs: JobStore, worker: HeldWorker) -> None:
    worker.may_finish.set()
    async with asyncio.timeout(60):
        while await jobs.list_open():
            pass


async def test_a_dead_gateways_job_is_taken_over_and_its_lease_is_void(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "LEASE_S", 1.0)
    jobs, worker = JobStore(db.transactions, Residency(db)), HeldWorker()
    job = await jobs.add(Job("export", draw_id(), "t", "", {}))
    dead = Lease(jobs, job, runner._read_clocks())
    async with polling(jobs, worker), polling(jobs, worker):
        await until(lambda: worker.leases, "another gateway has the job")
        assert not dead.is_held()
        with pytest.raises(LeaseLost):
            await dead.renew()
        assert not await jobs.finish(job)
        await drain(jobs, worker)
    attempts = [lease.job.attempt for lease in worker.leases]
    assert len(set(attempts)) == len(attempts)


async def test_jobs_are_bounded_and_a_stopping_gateway_hands_them_over(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "LEASE_S", 600.0)
    monkeypatch.setattr(runner, "RUNNING_JOBS_MAX", 1)
    monkeypatch.setattr(store, "OPEN_JOBS_MAX", 2)
    jobs, first, second = JobStore(db.transactions, Residency(db)), HeldWorker(), HeldWorker()
    async with polling(jobs, first) as gateway:
        for _ in range(2):
            await gateway.start(await jobs.add(Job("export", draw_id(), "t", "", {})))
        with pytest.raises(LimitExceededException):
            await jobs.add(Job("export", draw_id(), "t", "", {}))
        await gateway.start(await jobs.add(Job("export", draw_id(), "another", "", {})))
        assert len(first.leases) == 1
    async with polling(jobs, second):
        await drain(jobs, second)
    assert [lease.job.setbacks for lease in second.leases] == [0, 0, 0]


async def test_the_continuous_backup_does_not_wait_for_other_jobs(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "RUNNING_JOBS_MAX", 1)
    jobs, worker = JobStore(db.transactions, Residency(db)), HeldWorker()
    async with polling(jobs, worker) as gateway:
        await gateway.start(await jobs.add(Job("export", draw_id(), "t", "", {})))
        await start_archiving(gateway, has_changed=True)
        await until(lambda: len(worker.leases) == 2, "both jobs run")
        await drain(jobs, worker)


async def test_a_writer_without_its_lease_writes_nothing(db: Database) -> None:
    async def read(value: str) -> Batches:
        yield [Record(value.encode(), b"", value)]

    info = await db.transactions.create_table("filled")
    with pytest.raises(ConditionFailed):
        await fill_table(db, info, read("stale"), lambda: False)
    await fill_table(db, info, read("new"), lambda: True)
    await discard_table(db, "filled", "the id of an earlier table")
    assert [each.value async for each in db.transactions.table("filled").scan()] == ["new"]


async def test_the_retention_of_an_expired_archive_is_removed(db: Database) -> None:
    jobs = JobStore(db.transactions, Residency(db))
    await jobs.finish(await jobs.add(Job("export", draw_id(), "t", "", {})))
    for retention in store.ArchiveRetention(2), None, None:
        await jobs.write_retention("-eu", retention)
        assert await jobs.read_retention("-eu") == retention
