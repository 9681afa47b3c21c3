"""Runs each open job on one gateway at a time (design/transactions.md#gateway-jobs).

Invariant: a lease ends for its holder before another gateway takes it. The holder counts from the
start of its last renewal, and the others from when they first saw that renewal, so no two clocks
are compared. A gateway runs no job on a table that its region may not copy
(design/backups.md#regions).
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Protocol

import structlog
from msgspec.structs import replace

from dynamo.toolkit.process import real_time as time
from dynamo_client import (
    ConditionFailed,
    DynamoError,
    InvalidRequest,
    TransactionConflict,
    Unavailable,
    UnknownTable,
)
from dynamo_client.backups.single_table import Batches, LocationError
from dynamo_ddb.errors import DynamoDBError
from dynamo_ddb.jobs.store import ARCHIVE_ID, Job, JobStore, Kind

LEASE_S = 15.0
"""Raising it delays the jobs of a dead gateway; lowering it restarts jobs after shorter stalls."""
LAPSE_S = 300.0
"""How long a paused attempt tries to renew its lease. Raising it: a cut-off gateway may keep the
nodes' snapshot from its successor for longer; lowering it restarts jobs after shorter outages."""
POLL_S = 2.0
"""How often a gateway looks for jobs, and renews its leases."""
RUNNING_JOBS_MAX = 8
"""Jobs on one gateway, besides the continuous backup. The others wait, or run elsewhere."""
SETBACKS_MAX = 8
"""Attempts that may end badly before the job fails. A new checkpoint resets the count."""
BACKOFF_S = 60.0
"""The longest pause after such an attempt. All pauses add up to about five minutes."""
OTHER_REGION_LEASES = 4
"""Leases for which a job waits for its own region, before another that has its table takes it."""
INVALID = "ItemValidationError"
"""The failure code whose message may quote an item."""
CANCELLED = "Cancelled"
"""The failure code of a job whose table was deleted."""


class JobFailed(Exception):
    """The job cannot succeed. Its arguments are DynamoDB's failure code and a message."""


class LeaseLost(Exception):
    """Another gateway may be running the job."""


class Lease:
    """One attempt at a job."""

    def __init__(self, store: JobStore, job: Job, since: tuple[float, float]) -> None:
        self.store, self.job, self._since = store, job, since
        self._updating = asyncio.Lock()
        self._deferred: dict[str, Any] = {}
        self._tolerates_lapses = False

    def is_held(self) -> bool:
        return self._measure_age_s() < 0.8 * LEASE_S

    def may_continue(self) -> bool:
        """Return False if the attempt must be cancelled."""
        return self._measure_age_s() < LAPSE_S if self._tolerates_lapses else self.is_held()

    @contextmanager
    def tolerate_lapses(self) -> Iterator[None]:
        """Keep the attempt through an outage. The block must check the lease before each effect."""
        self._tolerates_lapses = True
        try:
            yield
        finally:
            self._tolerates_lapses = False

    async def wait_until_held(self) -> None:
        """Raises like `renew`."""
        while not self.is_held():
            await self.renew()

    async def pace(self, batches: Batches) -> Batches:
        """Yield each batch once the lease is held."""
        async for batch in batches:
            await self.wait_until_held()
            yield batch

    def defer(self, **changes: Any) -> None:
        """Change fields of the job with the next renewal."""
        self._deferred |= changes
        self.job = replace(self.job, **changes)

    async def renew(self, **changes: Any) -> None:
        """Extend the lease, and change fields of the job. Raises LeaseLost or DynamoError.

        It retries for as long as the attempt may continue.
        """
        self._deferred = {
            name: each for name, each in self._deferred.items() if name not in changes
        }
        while True:
            try:
                return await self._update(changes)
            except TransactionConflict, Unavailable:
                if not self.may_continue():
                    raise
            await asyncio.sleep(POLL_S / 4)

    async def release(self) -> None:
        await self.store.update(self.job, **self._deferred, is_leased=False)

    async def _update(self, changes: dict[str, Any]) -> None:
        async with self._updating:
            since = _read_clocks()
            job = await self.store.update(self.job, **self._deferred | changes)
            if job is None:
                raise LeaseLost()
            self.job, self._since = replace(job, **self._deferred), since

    def _measure_age_s(self) -> float:
        return max(now - then for now, then in zip(_read_clocks(), self._since, strict=True))


class Worker(Protocol):
    """Does one kind of job. Any step may be repeated after a gateway's death."""

    def accepts(self, job: Job) -> bool:
        """Return whether this gateway has the settings that the job needs."""

    async def run(self, lease: Lease) -> None:
        """Do the job. Raises JobFailed or DynamoError."""

    async def clean_up(self, job: Job) -> None:
        """Remove what a failed job has left."""


class JobRunner:
    """The jobs of one gateway."""

    def __init__(self, store: JobStore, workers: Mapping[Kind, Worker]) -> None:
        self.store, self._workers = store, workers
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._seen: dict[str, tuple[Job, float]] = {}
        """Each open job, and since when it has been unchanged."""

    async def start(self, job: Job, wait_s: float = 0.0) -> None:
        """Run a job that this request has added, and wait up to `wait_s` for its first attempt."""
        with suppress(DynamoError):  # The lease then runs out.
            if not self._can_run(job):
                await self.store.replace(job, replace(job, is_leased=False))
            elif (task := await self._claim(job, job.setbacks)) and wait_s:
                await asyncio.wait([task], timeout=wait_s)

    async def run(self) -> None:
        """Take the jobs that no gateway is running, until cancelled."""
        while True:
            await asyncio.sleep(POLL_S)
            with suppress(Unavailable, UnknownTable):
                await self._poll()

    async def stop(self) -> None:
        """Hand this gateway's jobs to the others."""
        tasks = [*self._tasks.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _poll(self) -> None:
        started_s = time.monotonic()
        # A failed read restarts the count, because the holders could not renew either.
        seen, self._seen = self._seen, {}
        jobs = await self.store.list_open()
        now_s = time.monotonic()
        self._seen = {
            job.id: seen[job.id] if job.id in seen and seen[job.id][0] == job else (job, now_s)
            for job in jobs
        }
        for job, since_s in self._seen.values():
            is_free = not job.is_leased or started_s - since_s >= LEASE_S
            if is_free and job.id not in self._tasks and self._can_run(job):
                with suppress(InvalidRequest):  # It names no valid table.
                    if await self._belongs_here(job, started_s - since_s):
                        await self._claim(job, job.setbacks + job.is_leased)

    def _can_run(self, job: Job) -> bool:
        running = sum(not id.startswith(ARCHIVE_ID) for id in self._tasks)
        if job.kind != "archive" and running >= RUNNING_JOBS_MAX:
            return False
        try:
            return self._workers[job.kind].accepts(job)
        except AttributeError, KeyError, TypeError:  # A malformed task must fail, and alone.
            return True

    async def _belongs_here(self, job: Job, idle_s: float) -> bool:
        residency = self.store.residency
        if job.kind == "archive":
            suffix = await self.store.find_archive_suffix()
            is_own = suffix is not None and job.id == ARCHIVE_ID + suffix
            return is_own and suffix == await self.store.claim_archive_suffix()
        if job.region == residency.region:
            return True
        is_overdue = not job.region or idle_s >= OTHER_REGION_LEASES * LEASE_S
        return is_overdue and await residency.allows_table(job.table)

    async def _claim(self, job: Job, setbacks: int) -> asyncio.Task[None] | None:
        since = _read_clocks()
        claimed = replace(job, attempt=job.attempt + 1, is_leased=True, setbacks=setbacks)
        if not await self.store.replace(job, claimed):
            return None
        task = asyncio.create_task(self._hold(Lease(self.store, claimed, since)))
        self._tasks[job.id] = task
        task.add_done_callback(lambda _: self._tasks.pop(job.id, None))
        return task

    async def _hold(self, lease: Lease) -> None:
        """Renew the lease during one attempt, and release it if the job is unfinished."""
        attempt = asyncio.create_task(self._attempt(lease))
        try:
            while lease.may_continue() and not (await asyncio.wait([attempt], timeout=POLL_S))[0]:
                with suppress(DynamoError, TimeoutError):
                    await asyncio.wait_for(lease.renew(), LEASE_S / 5)
        except LeaseLost:
            pass
        finally:
            attempt.cancel()
            await asyncio.gather(attempt, return_exceptions=True)
            with suppress(DynamoError, TimeoutError):
                await asyncio.wait_for(lease.release(), LEASE_S / 5)

    async def _attempt(self, lease: Lease) -> None:
        """After an error, keep the lease for a pause, so that no gateway retries at once."""
        try:
            await self._complete(lease)
        except ConditionFailed, LeaseLost:
            pass
        except Exception as error:
            lease.defer(setbacks=lease.job.setbacks + 1)
            _log(lease.job).warning("job interrupted", why=str(error))
            await asyncio.sleep(min(lease.job.setbacks**2 * POLL_S, BACKOFF_S))

    async def _complete(self, lease: Lease) -> None:
        worker = self._workers[lease.job.kind]
        if lease.job.failure is None and (failure := await _find_failure(worker, lease)):
            _log(lease.job).warning("job failed", code=failure[0], why=failure[1])
            await lease.renew(failure=await self._confine(lease.job, failure))
        if lease.job.failure is not None:
            await worker.clean_up(lease.job)
        await self.store.finish(lease.job)

    async def _confine(self, job: Job, failure: tuple[str, str]) -> tuple[str, str]:
        """Keep a table's values out of the job's record, which may be stored in any region."""
        residency = self.store.residency
        if failure[0] != INVALID or {*residency.list_cluster_regions()} <= {
            *await residency.find_regions(job.table)
        }:
            return failure
        place = f"the log of the gateway in {residency.region}"
        return INVALID, f"the input is invalid; the reason may quote an item, so it is in {place}"


async def _find_failure(worker: Worker, lease: Lease) -> tuple[str, str] | None:
    """Run the job. An error that another attempt may not meet is raised."""
    if lease.job.setbacks > SETBACKS_MAX and lease.job.kind != "archive":
        return "InternalServerError", "too many gateways stopped while they ran this job"
    try:
        if lease.job.kind != "archive":
            table, residency = lease.job.table, lease.store.residency
            if problem := residency.explain(table, await residency.find_regions(table)):
                return "AccessDenied", problem
        await worker.run(lease)
    except ConditionFailed, LeaseLost:
        raise
    except JobFailed as failed:
        return failed.args[0], failed.args[1].encode(errors="backslashreplace").decode()[:2000]
    except UnknownTable:
        return CANCELLED, f"the table {lease.job.table} was deleted"
    except (DynamoError, DynamoDBError) as error:
        is_transient = isinstance(error, Unavailable | LocationError | TransactionConflict)
        if is_transient and lease.job.setbacks < SETBACKS_MAX:
            raise
        return "InternalServerError", str(error)
    except Exception:
        _log(lease.job).exception("job raised")
        return "InternalServerError", "internal error; see the gateway's log"
    return None


def _read_clocks() -> tuple[float, float]:
    """The monotonic clock stops while a machine is suspended, and the other can be set back."""
    return time.monotonic(), time.time()


def _log(job: Job) -> Any:
    return structlog.get_logger().bind(kind=job.kind, id=job.id, table=job.table)
