"""Delete the backups that a retention policy no longer covers.

Invariant: every backup that remains can still be restored, even if the deletion is interrupted,
because a kept backup keeps its ancestors and children are deleted before their parents.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise

from dynamo.errors import InvalidRequest
from dynamo.util.durations import duration_ms
from dynamo_client.backups.repository.catalog import Backup, Catalog


@dataclass(frozen=True)
class Retention:
    """Keeps a backup if either rule does, and always each cluster's newest."""

    keep: int | None = None
    """The number of newest backups."""
    keep_for: str | None = None
    """An age such as `30d`."""

    def __post_init__(self) -> None:
        if self.keep is not None and (type(self.keep) is not int or self.keep < 1):
            raise InvalidRequest(f"keep must be 1 or more, not {self.keep!r}")
        try:
            if self.keep_for is not None:
                duration_ms(self.keep_for)
        except ValueError as error:
            raise InvalidRequest(f"keep_for: {error}") from None

    @property
    def is_set(self) -> bool:
        """Whether this policy can delete any backup."""
        return self.keep is not None or self.keep_for is not None


def find_expired(catalog: Catalog, retention: Retention, now: datetime) -> list[str]:
    """Return the ids to delete, newest first. Damaged backups are left for an operator."""
    intact = catalog.intact()
    if not (retention.is_set and intact):
        return []
    kept = [catalog.backups[id] for id in catalog.problems if id in catalog.backups]
    for cluster in {backup.snapshot.cluster for backup in intact}:
        series = catalog.intact(cluster)
        kept += series[-(retention.keep or 1) :]
        kept += [before for before, after in pairwise(series) if _lost_all_disks(before, after)]
    if retention.keep_for is not None:
        oldest = now - timedelta(milliseconds=duration_ms(retention.keep_for))
        kept += [backup for backup in intact if backup.taken >= oldest]
    needed = {*catalog.problems, *(backup.id for backup in kept)}
    ids = list(catalog.files)
    for unreadable in catalog.problems.keys() - catalog.backups.keys():
        needed.update(ids[: ids.index(unreadable)])  # any older backup may be its parent
    for id, backup in reversed(catalog.backups.items()):
        if id in needed and backup.parent is not None:
            needed.add(backup.parent)
    # Unfinished backups after the newest intact one may still be in progress.
    return [id for id in reversed(ids[: ids.index(intact[-1].id)]) if id not in needed]


def _lost_all_disks(before: Backup, after: Backup) -> bool:
    """Return whether every node has a new store, and the data has not been restored since.

    `run --auto` founds such a cluster again under its old id, so its backups continue the series.
    """
    old, new = before.snapshot, after.snapshot
    return new.items < old.items and set(old.writers.values()).isdisjoint(new.writers.values())


def prune(catalog: Catalog, retention: Retention) -> list[str]:
    """Delete the expired backups and return their ids. Blocks. Raises LocationError."""
    expired = find_expired(catalog, retention, datetime.now(UTC))
    for id in expired:
        catalog.delete(id)
    return expired
