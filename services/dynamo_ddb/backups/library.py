"""The on-demand backups of a location, and who may use them.

The location is their only record, so a new cluster with the same location can restore them.

See design/transactions.md#dynamodb-backups.
"""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Mapping
from itertools import batched
from typing import Any, NamedTuple

import structlog

from dynamo_client import CorruptData, Database, InvalidRequest
from dynamo_client.backups.single_table import (
    FOLDER,
    Deletions,
    Residency,
    TableArchive,
    TableBackup,
    describe_owner,
    has_encrypting_node,
    load_keyring,
)
from dynamo_ddb.auth.callers import Access, Caller
from dynamo_ddb.auth.stream_readers import is_former_reader, list_readers
from dynamo_ddb.backups.options import NO_LOCATION, BackupOptions
from dynamo_ddb.clock import now_ms
from dynamo_ddb.errors import (
    AccessDeniedException,
    BackupInUseException,
    ContinuousBackupsUnavailableException,
)
from dynamo_ddb.jobs.store import DAY_S, Job
from dynamo_ddb.names import build_arn
from dynamo_ddb.tables.catalog import Catalog
from dynamo_ddb.tables.description import describe_table
from dynamo_ddb.tables.table import Table

SYSTEM_BACKUP_MS = 35 * DAY_S * 1000
"""How long the backup of a deleted table is kept."""
CACHED_MANIFESTS_MAX = 10_000
"""Further ones are read at each listing."""
CONCURRENT_READS = 16


class Backup(NamedTuple):
    """A complete backup, or one that a job is writing."""

    id: str
    time_ms: int
    source: dict[str, Any]
    """From `describe_source`."""
    stored: TableBackup | None = None

    @staticmethod
    def from_job(job: Job) -> Backup:
        return Backup(job.id, job.started_ms, job.task)

    @staticmethod
    def from_manifest(stored: TableBackup) -> Backup:
        return Backup(stored.id, stored.time_ms, stored.description, stored)

    @property
    def table(self) -> str:
        return str(self.source["table"]["TableName"])

    @property
    def arn(self) -> str:
        return build_arn(self.table, "backup", self.id)

    @property
    def expires_ms(self) -> int | None:
        return self.time_ms + SYSTEM_BACKUP_MS if self.source["type"] == "SYSTEM" else None

    @property
    def is_expired(self) -> bool:
        return self.expires_ms is not None and self.expires_ms <= now_ms()


class BackupLibrary:
    """Every method may raise LocationError."""

    def __init__(self, database: Database, catalog: Catalog, options: BackupOptions) -> None:
        """Raises InvalidRequest for a malformed location, and KeyUnavailable."""
        self._database, self._catalog, self.options = database, catalog, options
        self._archive: TableArchive | None = None
        self._manifests: dict[tuple[str, int], TableBackup] = {}
        if options.location is not None:
            keyring = None if options.key_file is None else load_keyring(options.key_file)
            self._archive = TableArchive(f"{options.location.rstrip('/')}/{FOLDER}", keyring)
            self._deletions = Deletions(database, self._archive)

    def open_archive(self) -> TableArchive:
        """Return the archive, with the keys that the key file has now."""
        if self._archive is None:
            raise ContinuousBackupsUnavailableException(NO_LOCATION)
        if self.options.key_file is not None:
            self._archive.keyring = load_keyring(self.options.key_file)
        return self._archive

    async def check_encryption(self) -> None:
        """Refuse to copy an encrypted cluster's data in plain text, unless the operator said so."""
        needs_consent = self.open_archive().keyring is None and not self.options.is_plaintext
        if needs_consent and await has_encrypting_node(self._database):
            raise ContinuousBackupsUnavailableException(
                "The cluster encrypts its data, but its backups would be unencrypted; start "
                "the gateway with --backup-key-file, or with --backup-plaintext to allow that"
            )

    async def describe_source(
        self, table: Table, name: str, type: str, caller: Caller
    ) -> dict[str, Any]:
        """Return what a new backup records besides the items."""
        policy = await self._database.security.describe() if caller.key_id else None
        readers = b"" if policy is None else list_readers(policy, table.name)
        recovery, description = table.definition.recovery, describe_table(table.info)
        if table.definition.is_encrypted:
            description["SSEDescription"] = await self._catalog.encryption.describe()
        return {
            "name": name,
            "type": type,
            "table": description,
            "table_id": table.info.id,
            "cluster": await describe_owner(self._database),
            "regions": await Residency(self._database).find_regions(table.name),
            "ttl_attribute": table.definition.ttl_attribute,
            "recovery_since_ms": max(recovery.since_ms, table.info.created_ms)
            if recovery
            else None,
            "readers": b64encode(readers).decode(),
        }

    async def find(self, id: str) -> Backup | None:
        """Return a complete backup. Raises CorruptData or InvalidRequest for its manifest."""
        if self._archive is None:
            return None
        attempts, marked = await self._archive.list_with_deletions()
        if id not in attempts or (id in marked and id in await self._deletions.find_hidden(marked)):
            return None
        stored = await self._archive.read_manifest(id, attempts[id])
        return None if stored is None else Backup.from_manifest(stored)

    async def list_backups(self) -> list[Backup]:
        """Return the complete backups whose manifests are intact, oldest first."""
        if self._archive is None:
            return []
        attempts, marked = await self._archive.list_with_deletions()
        hidden = await self._deletions.find_hidden(marked)
        stored = await self._read_manifests(attempts)
        return [Backup.from_manifest(each) for each in stored if each.id not in hidden]

    async def authorize(self, caller: Caller, access: Access, backup: Backup) -> None:
        """Raise AccessDeniedException. A grant does not cover earlier tables of its name."""
        caller.require(access, backup.table)
        if is_former_reader(caller, b64decode(backup.source["readers"])):
            return
        table = await self._catalog.find(backup.table)
        if table is None or table.info.id != backup.source["table_id"]:
            cause = f"{caller.user} has no access to backups of the deleted table {backup.table}"
            raise AccessDeniedException(
                f"User: {cause}; use a key that could read it then, or one with read on `*`",
                cause=cause,
            )

    async def delete(self, backup: Backup) -> None:
        """Raise BackupInUseException for the backup of another cluster, such as the original."""
        if backup.stored is None:
            await self.open_archive().delete(backup.id)
            return
        stored = await self._read_manifests(await self.open_archive().list_attempts())
        outcome = await self._deletions.delete(backup.stored, stored)
        command = f"`dynamo backup delete LOCATION --backup {backup.id} --yes`"
        if outcome == "refused":
            raise BackupInUseException(
                f"Backup was taken by another cluster, which may still need it: {backup.arn}. If "
                f"that one is gone, run {command}"
            )
        if outcome == "deferred":
            structlog.get_logger().warning(
                "a deleted backup may be another cluster's; its files stay for 7 days",
                id=backup.id,
                to_free_them_now=command,
            )

    async def prune(self) -> None:
        """Delete expired backups of deleted tables, and settle deferred deletions."""
        if self._archive is None:
            return
        attempts, marked = await self._archive.list_with_deletions()
        for stored in await self._read_manifests(attempts):
            if Backup.from_manifest(stored).is_expired:
                await self._archive.delete(stored.id)
            elif stored.id in marked and await self._deletions.settle(stored):
                structlog.get_logger().warning(
                    "keeping a backup that another cluster, such as a clone, has deleted",
                    id=stored.id,
                )

    async def _read_manifests(self, attempts: Mapping[str, int]) -> list[TableBackup]:
        assert self._archive is not None
        listed = [*attempts.items()]
        found = {each: self._manifests[each] for each in listed if each in self._manifests}
        missing = [each for each in listed if each not in found]
        for chunk in batched(missing, CONCURRENT_READS, strict=False):
            read = await asyncio.gather(*(_read_intact(self._archive, *each) for each in chunk))
            found |= {(stored.id, stored.attempt): stored for stored in read if stored}
        self._manifests = dict([*found.items()][:CACHED_MANIFESTS_MAX])
        return [found[each] for each in listed if each in found]


async def _read_intact(archive: TableArchive, id: str, attempt: int) -> TableBackup | None:
    try:
        return await archive.read_manifest(id, attempt)
    except (CorruptData, InvalidRequest) as error:
        structlog.get_logger().warning("backup not listed", id=id, why=str(error))
        return None
