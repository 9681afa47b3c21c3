"""Reads one table's past from the gateways' continuous backups.

See design/transactions.md#point-in-time-recovery.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Any

from dynamo.transactions.dynamodb.definition import load_definition
from dynamo_client import Database
from dynamo_client.backups.single_table import (
    GATEWAY_RECOVERY,
    Batches,
    find_complete_ms,
    list_periods,
    read_past_table,
)
from dynamo_ddb.backups.library import BackupLibrary
from dynamo_ddb.backups.options import NO_LOCATION
from dynamo_ddb.clock import now_ms
from dynamo_ddb.errors import PointInTimeRecoveryUnavailableException
from dynamo_ddb.jobs import runner
from dynamo_ddb.jobs.runner import JobFailed
from dynamo_ddb.jobs.store import Job, JobStore

LAG_MS = 60_000
"""A healthy archive is at most this far behind, so a job waits for a later time."""
PRECISION_MS = 10_000
"""A restored state is at most this much older than its time."""
PERIOD_POLL_S = 0.25

Period = tuple[int, int]
"""The first and the last restorable time, in ms."""


class History:
    """Reads the archive. Every method may raise DynamoError."""

    def __init__(self, database: Database, library: BackupLibrary, store: JobStore) -> None:
        self._database, self._library, self._store = database, library, store

    def name_location(self, suffix: str) -> str:
        """Return the folder of one region's archive."""
        if (location := self._library.options.location) is None:
            raise PointInTimeRecoveryUnavailableException(NO_LOCATION)
        return f"{location.rstrip('/')}/{GATEWAY_RECOVERY}{suffix}"

    async def list_periods(self, table: str, since_ms: int, wait_s: float = 0.0) -> list[Period]:
        """Return the periods from `since_ms` on, oldest first. Wait up to `wait_s` for one."""
        loop = asyncio.get_running_loop()
        deadline_s, pause_s = loop.time() + wait_s, PERIOD_POLL_S
        while True:
            found = (await self._list_by_location(table)).values()
            spans = _unite([period for periods in found for period in periods])
            periods = [(max(first, since_ms), last) for first, last in spans if last >= since_ms]
            if periods or loop.time() >= deadline_s:
                return periods
            await asyncio.sleep(pause_s)
            pause_s = min(1.5 * pause_s, runner.POLL_S)

    async def resolve_latest(self, point: dict[str, Any]) -> dict[str, Any]:
        """Return a point with a fixed time, soon after the request, that has all earlier writes."""
        table, sufficient_ms = point["table"], point["time_ms"] + PRECISION_MS
        periods = await self._reach(table, point["time_ms"])
        if periods[-1][1] < sufficient_ms:  # Only the following point was begun after the request.
            periods += await self.list_periods(table, periods[-1][1] + 1, LAG_MS / 1000)
        later = (max(first, sufficient_ms) for first, last in periods if last >= sufficient_ms)
        return point | {"time_ms": next(later, periods[-1][1]), "is_latest": False}

    @asynccontextmanager
    async def read_exactly(self, job: Job) -> AsyncIterator[tuple[int, Batches]]:
        """Like `read`, but the items include every write that was acknowledged before the time.

        That is the requested time, unless the table was written since the point before it.
        """
        table, time_ms = job.task["point"]["table"], job.task["point"]["time_ms"]
        if now_ms() - time_ms < LAG_MS:  # Only the next point can show that nothing was written.
            await self.list_periods(table, time_ms + 1, LAG_MS / 1000)
        async with self.read(job) as (taken_ms, items):
            location, keyring = (
                await self._locate(table, time_ms),
                self._library.open_archive().keyring,
            )
            complete_ms = await find_complete_ms(
                self._database, location, keyring, table, taken_ms, time_ms
            )
            yield complete_ms, items

    @asynccontextmanager
    async def read(self, job: Job) -> AsyncIterator[tuple[int, Batches]]:
        """Yield the time and the items of the job's `point`, which `choose_point` has made."""
        point = job.task["point"]
        table, time_ms = point["table"], point["time_ms"]
        await self._reach(table, time_ms)
        keyring = self._library.open_archive().keyring
        taken_ms, info, items = await read_past_table(
            self._database, await self._locate(table, time_ms), keyring, table, time_ms
        )
        if info is None or info.id != point["table_id"]:
            if taken_ms > point["since_ms"]:
                raise JobFailed("InvalidRestoreTime", f"the archive lacks {table} at that time")
            items = _read_nothing()  # It was created between that point and the next.
        elif (transition := load_definition(info.spec.metadata).transition) and (
            transition.status == "CREATING"
        ):
            raise JobFailed("InvalidRestoreTime", f"{table} was incomplete; choose a later time")
        yield taken_ms, items

    async def _list_by_location(self, table: str) -> dict[str, list[Period]]:
        """Regions may share a location. This region's folder comes first."""
        found = {}
        for location in map(self.name_location, await self._store.list_archive_suffixes()):
            periods = await list_periods(self._database, location, table)
            found[location] = [(_to_ms(each.start), _to_ms(each.end)) for each in periods]
        return found

    async def _locate(self, table: str, time_ms: int) -> str:
        """Return a folder that has a time, or else the one that is to explain its absence."""
        found = await self._list_by_location(table)
        having = (at for at in found if any(a <= time_ms <= b for a, b in found[at]))
        return next(having, next(iter(found)))

    async def _reach(self, table: str, time_ms: int) -> list[Period]:
        """Wait for the periods from a time on. Raises JobFailed."""
        periods = await self.list_periods(table, time_ms, LAG_MS / 1000)
        if not periods:
            problem = "the continuous backup has not reached that time; see `dynamo doctor`"
            raise JobFailed("InvalidRestoreTime", problem)
        return periods


def _to_ms(time: datetime) -> int:
    return round(time.timestamp() * 1000)


def _unite(periods: list[Period]) -> list[Period]:
    united: list[Period] = []
    for first, last in sorted(periods):
        if united and first <= united[-1][1]:
            united[-1] = united[-1][0], max(united[-1][1], last)
        else:
            united.append((first, last))
    return united


async def _read_nothing() -> Batches:
    yield []
