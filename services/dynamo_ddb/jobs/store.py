"""The records of jobs, in a transactional table that the first job creates.

open    / ID        an unfinished job
KIND    / ID        a finished one
token   / DIGEST    the job that a ClientToken started
dropped / TABLE     why a job dropped the table that it had created
retention / SUFFIX  how long a continuous backup is kept
archives            by region, the suffix of its continuous backup's job and folder

The number of unfinished jobs is limited. While there are fewer than 50, the gateways accept any new
job. With 50 to 99, they accept a job only if its table has no other unfinished job. With 100, they
refuse every new job.

See design/transactions.md#gateway-jobs.
"""

import secrets
from collections.abc import AsyncIterator
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Literal

import msgspec

from dynamo.transactions.dynamodb.jobs import OPEN, SPEC, TABLE
from dynamo_client import (
    DELETE,
    ConditionFailed,
    TableExists,
    Transaction,
    Transactions,
    Unavailable,
    UnknownTable,
)
from dynamo_client.backups.single_table import Residency
from dynamo_ddb.clock import now_ms
from dynamo_ddb.errors import LimitExceededException, ValidationException

OPEN_JOBS_MAX = 50
"""As in DynamoDB. A table without a job may start one until there are twice as many, so that no
table keeps the others from their backups. Every gateway reads all of them at each poll."""
ARCHIVE_ID = "0-archive"
"""Followed by a region's suffix: the job that writes its continuous backup."""
DAY_S = 86_400
TOKEN_S = 8 * 3600

Kind = Literal["archive", "backup", "export", "import", "restore"]

_TOKEN, _DROPPED, _RETENTION = "token", "dropped", "retention"
_ARCHIVES = "archives"
_KEPT_DAYS = {"export": 90, "import": 90}


class Job(msgspec.Struct, frozen=True):
    """Field names are a storage format."""

    kind: Kind
    id: str
    table: str
    table_id: str
    task: dict[str, Any]
    """What to do; it depends on the kind."""
    token: str = ""
    """The digest of the user and its ClientToken."""
    result: dict[str, Any] = {}
    failure: tuple[str, str] | None = None
    """The code and the message. An open job that has one is being cleaned up."""
    ended_ms: int = 0
    attempt: int = 0
    """Counts the leases. Only the gateway that holds the last one may change the record."""
    renewals: int = 0
    is_leased: bool = True
    """A new job is leased to the request that creates it."""
    setbacks: int = 0
    """Attempts that ended in an error, or with the death of their gateway."""
    region: str = ""
    """That of the gateway that added it. Other regions may have other locations and buckets."""
    checkpoint: tuple[int, str] | None = None
    """The number and the digest of the items that a restore or an import has written."""

    @property
    def started_ms(self) -> int:
        return int(self.id.partition("-")[0])


class ArchiveRetention(msgspec.Struct, frozen=True):
    """Field names are a storage format."""

    days: int
    stopped_ms: int = 0
    """When no table had recovery on any more, or 0."""


def draw_id() -> str:
    """Return an id in DynamoDB's form. Ids sort by time."""
    return f"{now_ms():014}-{secrets.token_hex(4)}"


def digest_token(kind: Kind, user: str, token: str | None) -> str:
    if token is None:
        return ""
    return blake2b(ascii((kind, user, token)).encode(), digest_size=16).hexdigest()


class JobStore:
    """Every method may raise DynamoError."""

    def __init__(self, transactions: Transactions, residency: Residency) -> None:
        self.residency = residency
        self._transactions, self._table = transactions, transactions.table(TABLE)

    async def add(self, job: Job) -> Job:
        """Store a job, or return the one that has its token, or its id."""
        if not await self._exists():
            await self._create_table()
        job = msgspec.structs.replace(job, region=self.residency.region)
        others = [each.table for each in await self.list_open() if each.kind != "archive"]
        limit = OPEN_JOBS_MAX if job.table in others else 2 * OPEN_JOBS_MAX
        if len(others) >= limit and job.kind != "archive":
            raise LimitExceededException(
                f"Subscriber limit exceeded: {OPEN_JOBS_MAX} backups, restores, exports and "
                "imports are in progress; retry when one has finished"
            )

        async def add(transaction: Transaction) -> str:
            if job.token:
                used = await transaction.get(self._table, _TOKEN, sort_key=job.token)
                if used is not None:
                    return str(used["id"])
                value = {"id": job.id, "expires_s": now_ms() // 1000 + TOKEN_S}
                transaction.put(self._table, _TOKEN, value, sort_key=job.token)
            if await transaction.get(self._table, OPEN, sort_key=job.id) is None:
                transaction.put(self._table, OPEN, msgspec.to_builtins(job), sort_key=job.id)
            return job.id

        return await self.find(job.kind, await self._transactions.transact(add)) or job

    async def replace(self, old: Job, new: Job) -> bool:
        """Change an open job. Return False if another gateway has changed it."""
        try:
            await self._table.put(
                OPEN,
                msgspec.to_builtins(new),
                sort_key=old.id,
                condition=lambda value: value is not None and _load(value) == old,
            )
        except ConditionFailed:
            return False
        return True

    async def update(self, job: Job, **changes: Any) -> Job | None:
        """Change the job of this attempt. Return None if another attempt has begun."""

        def update(value: Any) -> Any:
            if not _is_attempt(value, job):
                raise ConditionFailed(value)
            renewals = value["renewals"] + 1
            return value | msgspec.to_builtins(changes) | {"renewals": renewals}

        try:
            return _load((await self._table.update(OPEN, update, sort_key=job.id)).new)
        except ConditionFailed:
            return None

    async def wake_archive(self) -> None:
        """Change the task of each such job, which keeps it from finishing."""
        task = {"task": {"woken": draw_id()}}
        for job in await self.list_open("archive"):
            await self._table.update(OPEN, lambda value: value and value | task, sort_key=job.id)

    async def has_archive(self) -> bool:
        """Return whether this region's continuous backup has a job."""
        suffix, jobs = await self.find_archive_suffix(), await self.list_open("archive")
        return suffix is not None and any(job.id == ARCHIVE_ID + suffix for job in jobs)

    async def list_archiving_regions(self) -> set[str]:
        """Return the regions whose continuous backup has a job."""
        ids, suffixes = {job.id for job in await self.list_open()}, await self._read_suffixes()
        return {region for region, suffix in suffixes.items() if ARCHIVE_ID + suffix in ids}

    async def find_archive_suffix(self) -> str | None:
        """Return this region's suffix, or None if it has never had a continuous backup."""
        region, known = self.residency.region, self.residency.list_cluster_regions()
        suffixes = await self._read_suffixes()
        is_first_free = all(suffixes.get(other) != "" for other in known)
        return suffixes.get(region, "" if is_first_free else None)

    async def claim_archive_suffix(self) -> str:
        """Return this region's suffix. The first region to ask gets the empty one."""
        region, known = self.residency.region, self.residency.list_cluster_regions()
        if not region:
            return ""
        if not await self._exists():
            await self._create_table()

        def claim(value: Any) -> dict[str, str]:
            suffixes = _load_suffixes(value)
            if region in suffixes:
                return suffixes
            if region not in known or any(suffixes.get(other) == "" for other in known):
                return suffixes | {region: f"-{region}"}
            return {other: each for other, each in suffixes.items() if each} | {region: ""}

        return _load_suffixes((await self._table.update(_ARCHIVES, claim)).new)[region]

    async def list_archive_suffixes(self) -> list[str]:
        """Return those of all regions, beginning with this one's."""
        suffixes = await self._read_suffixes()
        return [*dict.fromkeys([suffixes.get(self.residency.region, ""), "", *suffixes.values()])]

    async def finish(self, job: Job, *, is_kept: bool = True) -> bool:
        """End a job, unless its attempt or task has changed. Only `is_kept` leaves a record."""
        now_s = now_ms() // 1000
        ended = msgspec.to_builtins(job) | {"ended_ms": now_ms()}
        ended["expires_s"] = now_s + _KEPT_DAYS.get(job.kind, 1) * DAY_S

        async def finish(transaction: Transaction) -> bool:
            value = await transaction.get(self._table, OPEN, sort_key=job.id)
            if not _is_attempt(value, job) or (job.kind == "archive" and value["task"] != job.task):
                return False
            transaction.delete(self._table, OPEN, sort_key=job.id)
            if is_kept:
                transaction.put(self._table, job.kind, ended, sort_key=job.id)
            elif job.token:
                transaction.delete(self._table, _TOKEN, sort_key=job.token)
            return True

        return await self._transactions.transact(finish)

    async def find(self, kind: Kind, id: str) -> Job | None:
        if await self._exists():
            for key in (OPEN, kind):  # in the order in which a job has them
                value = await self._table.get(key, sort_key=id)
                if value is not None and value["kind"] == kind:
                    return _load(value)
        return None

    async def list_open(self, kind: Kind | None = None) -> list[Job]:
        """Return the unfinished jobs, oldest first."""
        if not await self._exists():
            return []
        jobs = []
        async for record in self._table.query(OPEN):
            with suppress(msgspec.ValidationError):  # a malformed record must not stop every job
                jobs.append(_load(record.value))
        return [job for job in jobs if kind in (None, job.kind)]

    async def list_newest(self, kind: Kind, before: str | None) -> AsyncIterator[Job]:
        """Yield all jobs with ids below `before`, newest first."""
        running = [job for job in await self.list_open(kind) if before is None or job.id < before]
        if not await self._exists():
            return
        async for record in self._table.query(kind, stop=before, reverse=True):
            ended = _load(record.value)
            while running and running[-1].id >= ended.id:
                if (job := running.pop()).id != ended.id:
                    yield job
            yield ended
        for job in reversed(running):
            yield job

    async def record_drop(self, table: str, reason: str) -> None:
        value = {"reason": reason, "expires_s": now_ms() // 1000 + DAY_S}
        await self._table.put(_DROPPED, value, sort_key=table)

    async def explain_drop(self, table: str) -> str:
        """Return why a job has dropped a table of this name within a day, or an empty string."""
        with suppress(Unavailable, UnknownTable):  # The table may be in a region that is away.
            if await self._exists():
                value = await self._table.get(_DROPPED, sort_key=table, timeout_ms=2000)
                return value["reason"] if value else ""
        return ""

    async def read_retention(self, suffix: str) -> ArchiveRetention | None:
        value = await self._table.get(_RETENTION, sort_key=suffix) if await self._exists() else None
        with suppress(msgspec.ValidationError):
            return msgspec.convert(value, ArchiveRetention)
        return None

    async def write_retention(self, suffix: str, retention: ArchiveRetention | None) -> None:
        value = DELETE if retention is None else msgspec.to_builtins(retention)
        await self._table.update(_RETENTION, lambda _: value, sort_key=suffix)

    async def _read_suffixes(self) -> dict[str, str]:
        has_any = self.residency.region and await self._exists()
        return _load_suffixes(await self._table.get(_ARCHIVES)) if has_any else {}

    async def _exists(self) -> bool:
        with suppress(UnknownTable):
            info = await self._transactions.describe_table(TABLE, cached=True)
            return info.state == "active" and info.spec.metadata == SPEC.metadata
        return False

    async def _create_table(self) -> None:
        with suppress(TableExists):
            await self._transactions.create_table(TABLE, **SPEC._asdict())
        if (await self._transactions.describe_table(TABLE)).spec.metadata != SPEC.metadata:
            raise ValidationException(
                f"The gateway keeps its jobs in a table named {TABLE}, but another table has that "
                "name; move its items to a table with another name, and delete it"
            )


def _load(value: Any) -> Job:
    return msgspec.convert(value, Job)


def _load_suffixes(value: Any) -> dict[str, str]:
    with suppress(msgspec.ValidationError):
        return msgspec.convert(value, dict[str, str])
    return {}


def _is_attempt(value: Any, job: Job) -> bool:
    return value is not None and value["attempt"] == job.attempt
