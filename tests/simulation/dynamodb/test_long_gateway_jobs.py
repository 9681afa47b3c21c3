"""A gateway's job of hours finishes although its cluster is briefly away every few minutes."""

import asyncio
from collections import Counter
from contextlib import aclosing
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from timing.virtual_loop import passing, run_virtually

from dynamo.errors import Code, Failure
from dynamo_client import Record
from dynamo_client.backups.single_table import Batches, LocationError
from dynamo_ddb.jobs import runner
from dynamo_ddb.jobs.checkpoints import read_unwritten
from dynamo_ddb.jobs.runner import JobRunner, Lease
from dynamo_ddb.jobs.store import Job

pytestmark = pytest.mark.slow

ITEMS, ITEM_S, PERIOD_S, OUTAGE_S = 240, 30, 600, 45


def now_s() -> float:
    return asyncio.get_running_loop().time()


@pytest.fixture(autouse=True)
def virtual_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def call(function: Any, *arguments: Any) -> Any:
        return function(*arguments)

    monkeypatch.setattr(runner, "time", SimpleNamespace(monotonic=now_s, time=now_s))
    monkeypatch.setattr(asyncio, "to_thread", call)


def require_cluster() -> None:
    if now_s() % PERIOD_S > PERIOD_S - OUTAGE_S:
        raise Failure(Code.QUORUM_NOT_REACHED).error()


class OneJob:
    """A `JobStore`, and its `Residency` without regions."""

    def __init__(self) -> None:
        self.job = Job("export", "1-a", "t", "", {}, is_leased=False)
        self.residency, self.region, self.ended = self, "", asyncio.Event()

    async def find_regions(self, table: str) -> tuple[str, ...]:
        return ()

    def explain(self, *_: object) -> str:
        return ""

    async def list_open(self) -> list[Job]:
        require_cluster()
        return [self.job]

    async def replace(self, old: Job, new: Job) -> bool:
        require_cluster()
        self.job = new if self.job == old else self.job
        return self.job is new

    async def update(self, job: Job, **changes: Any) -> Job | None:
        require_cluster()
        if job.attempt != self.job.attempt:
            return None
        self.job = replace(self.job, renewals=self.job.renewals + 1, **changes)
        return self.job

    async def finish(self, job: Job) -> None:
        require_cluster()
        self.ended.set()


def run_on_two_gateways(run: Any) -> Job:
    async def main() -> Job:
        store = OneJob()
        worker = SimpleNamespace(accepts=lambda _: True, run=run, clean_up=lambda _: passing(0))
        gateways = [JobRunner(store, {"export": worker}) for _ in range(2)]
        polls = [asyncio.create_task(gateway.run()) for gateway in gateways]
        await asyncio.wait_for(store.ended.wait(), 2 * ITEMS * ITEM_S)
        for poll in polls:
            poll.cancel()
        return store.job

    return run_virtually(main())


async def read_items(size: int = 1, value: int = 0) -> Batches:
    for start in range(0, ITEMS, size):
        yield [Record(b"%d" % number, b"", value) for number in range(start, start + size)]


def test_a_snapshot_is_read_in_one_attempt() -> None:
    async def run(lease: Lease) -> None:
        with lease.tolerate_lapses():
            async for _ in lease.pace(read_items()):
                assert lease.is_held()
                await passing(ITEM_S)
            await lease.renew()

    job = run_on_two_gateways(run)
    assert (job.attempt, job.failure) == (1, None)


@pytest.mark.parametrize("last_value", [0, 1], ids=["same source", "changed source"])
def test_a_load_continues_at_its_checkpoint(last_value: int) -> None:
    written = Counter[Record]()

    async def run(lease: Lease) -> None:
        size, value = 1 + lease.job.attempt % 3, last_value if lease.job.attempt > 2 else 0
        async with aclosing(read_unwritten(lease, lambda: read_items(size, value))) as batches:
            async for batch in batches:
                for record in batch:
                    await passing(ITEM_S)
                    require_cluster()
                    written[record] += 1

    job = run_on_two_gateways(run)
    assert job.failure is None
    assert job.attempt > runner.SETBACKS_MAX + 1
    assert sum(record.value == last_value for record in written) == ITEMS
    assert max(written.values()) <= 2


@pytest.mark.parametrize(("outage_s", "fails"), [(240, False), (1000, True)])
def test_only_a_long_outage_of_the_location_fails_a_job(outage_s: int, fails: bool) -> None:
    async def run(lease: Lease) -> None:
        if now_s() < outage_s:
            raise LocationError("the bucket is away")

    assert bool(run_on_two_gateways(run).failure) == fails


def test_an_attempt_that_was_taken_over_does_not_continue() -> None:
    attempts = []

    async def run(lease: Lease) -> None:
        with lease.tolerate_lapses():
            if lease.job.attempt == 1:
                await passing(PERIOD_S - 10)
                lease.store.job = replace(lease.store.job, attempt=2)
            await lease.wait_until_held()
            attempts.append(lease.job.attempt)

    run_on_two_gateways(run)
    assert attempts == [3]
