"""Delete an on-demand backup without taking it from another cluster.

A machine image looks like its original after a reboot, a restored clone like its successor, and a
backup of release 0.3.0 names no cluster. Such a deletion only leaves a mark, which hides the
backup from the cluster that wrote it.

Invariant: the files stay unless the backup is surely the deleting cluster's own, or no possible
owner has contested the mark for REBUILD_GRACE.

See design/backups.md#clones-and-shared-locations.
"""

from collections.abc import Collection, Mapping
from typing import Literal

import msgspec

from dynamo_client.backups.repository.clusters import REBUILD_GRACE, Identity, identify
from dynamo_client.backups.single_table.archive import TableArchive, TableBackup
from dynamo_client.backups.single_table.ownership import (
    Owner,
    build_owner,
    is_own,
    is_surely_own,
    may_delete,
    read_owner,
)
from dynamo_client.database import Database


class _Mark(msgspec.Struct, frozen=True):
    deleted_by: tuple[Owner, ...] = ()
    is_contested: bool = False
    """Whether another cluster has seen the last deletion, and keeps the backup."""

    def hides_from(self, identity: Identity) -> bool:
        return any(is_own(identity, each) for each in self.deleted_by)


class Deletions:
    """One cluster's deletions in an archive. Every method may raise DynamoError."""

    def __init__(self, db: Database, archive: TableArchive) -> None:
        self._db, self._archive = db, archive
        self._hidden: set[str] = set()

    async def delete(
        self, backup: TableBackup, backups: Collection[TableBackup]
    ) -> Literal["deleted", "deferred", "refused"]:
        """Delete one of the archive's `backups`, unless it is known to be another cluster's."""
        identity, now_ms = identify(await self._db.status()), self._db.time_ms()
        owners = {each.id: owner for each in (backup, *backups) if (owner := read_owner(each))}
        if backup.id in owners and not may_delete(identity, backup.id, owners, now_ms):
            return "refused"
        # Nodes of release 0.3.0 do not identify their stores, so no mark could name them.
        if not identity.stores or is_surely_own(identity, backup.id, owners):
            await self._archive.delete(backup.id)
            return "deleted"
        earlier = (await self._read(backup.id, backup.attempt)).deleted_by
        await self._write(backup, _Mark((*earlier, build_owner(identity, now_ms))))
        return "deferred"

    async def find_hidden(self, marked: Mapping[str, int]) -> set[str]:
        """Return those of the archive's marked backups that this cluster has deleted."""
        hidden = self._hidden & marked.keys()
        if unknown := marked.keys() - hidden:
            identity = identify(await self._db.status())
            for id in unknown:
                if (await self._read(id, marked[id])).hides_from(identity):
                    hidden.add(id)
        self._hidden = hidden
        return hidden

    async def settle(self, backup: TableBackup) -> bool:
        """Finish this cluster's deletion of a marked backup when it is due, or contest another's.

        Return whether this call has contested it.
        """
        mark = await self._read(backup.id, backup.attempt)
        if mark.is_contested or not mark.deleted_by:
            return False
        identity, owner = identify(await self._db.status()), read_owner(backup)
        if mark.hides_from(identity):
            age_ms = self._db.time_ms() - mark.deleted_by[-1].time_ms
            if age_ms >= REBUILD_GRACE.total_seconds() * 1000:
                await self._archive.delete(backup.id)
        elif owner is None or owner.fingerprint == identity.fingerprint:
            await self._write(backup, _Mark(mark.deleted_by, is_contested=True))
            return True
        return False

    async def _read(self, id: str, attempt: int) -> _Mark:
        try:
            return msgspec.json.decode(await self._archive.read_deletion(id, attempt), type=_Mark)
        except msgspec.DecodeError:  # A missing or damaged mark deletes nothing.
            return _Mark()

    async def _write(self, backup: TableBackup, mark: _Mark) -> None:
        await self._archive.write_deletion(backup.id, backup.attempt, msgspec.json.encode(mark))
