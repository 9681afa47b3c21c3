"""Delete the backups of one cluster that a retention policy no longer covers.

Invariants: nothing is deleted until a newer backup of the same cluster has been read back intact.
Every backup that remains can still be restored, even if the deletion is interrupted, because a kept
backup keeps its ancestors and children are deleted before their parents. The last backup of a table
that was left out, or lost with its region, stays (design/backups.md#regions). Ages are measured in
the cluster time, never by this machine's clock alone (design/records.md#cluster-time).

A clone from machine images looks like a reboot of all machines. After either, pruning spares the
earlier backups for two backup intervals, so that the original cluster, if there is one, has time to
back up again. This delay is at least a day and at most 7 days. If there was only one earlier
backup, it is 7 days. A rolling reboot, or a restart of the processes, causes no delay.

See design/backups.md#verification.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise

from dynamo.errors import InvalidRequest
from dynamo.model.restores import RESTORING_FLAG
from dynamo.toolkit.inputs.errors import warn
from dynamo.util.durations import duration_ms
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import REBUILD_GRACE, Cluster, Clusters
from dynamo_client.backups.repository.deletion import (
    NotAllDeleted,
    delete_backups,
    find_hidden,
    purge_hidden,
)
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.last_copies import find_last_copies, find_later_writes
from dynamo_client.backups.repository.layout import SUMMARY, Backup, parse_time
from dynamo_client.backups.repository.locations import Location
from dynamo_client.backups.repository.spans import DamagedLog, read_summary
from dynamo_client.backups.repository.verification import check_files

OPEN_SPAN_GRACE = timedelta(hours=1)
"""How long after its last point the newest span is taken to have an archiver."""


@dataclass(frozen=True)
class Retention:
    """Keeps a backup if either rule does, and always the newest."""

    keep: int | None = None
    """The number of newest backups."""
    keep_for: str | None = None
    """An age such as `30d`."""
    delete_versions: bool = False
    """Whether to remove what a versioned bucket keeps of deleted backups."""

    def __post_init__(self) -> None:
        if self.keep is not None and (type(self.keep) is not int or self.keep < 1):
            raise InvalidRequest(f"keep must be 1 or more, not {self.keep!r}")
        try:
            if self.keep_for is not None:
                duration_ms(self.keep_for)
        except ValueError as error:
            raise InvalidRequest(f"keep_for: {error}") from None
        if self.delete_versions and not self.is_set:
            raise InvalidRequest("--delete-versions needs a retention; add --keep or --keep-for")

    @property
    def is_set(self) -> bool:
        """Whether this policy can delete any backup."""
        return self.keep is not None or self.keep_for is not None

    def covers_age(self, taken: datetime, now: datetime) -> bool:
        """Return whether `keep_for` keeps a backup of that time."""
        return self.keep_for is not None and now - taken <= timedelta(
            milliseconds=duration_ms(self.keep_for)
        )


def prune_after_backup(location: Location, retention: Retention, made: Backup) -> list[str]:
    """Prune the cluster that has just made a backup, and return the deleted ids. Blocks.

    The backup has succeeded, so a failure here is only a warning.
    """
    if not retention.is_set:
        return []
    try:
        catalog = Catalog(location)
        clusters = Clusters(catalog)
        own = clusters.find_owner(made.id)
        if others := [str(each) for each in clusters.all if each != own]:
            warn(location.name, f"the backups of other clusters stay: {', '.join(others)}")
        return prune(catalog, retention, own, now=made.taken) if own else []
    except LocationError as error:
        warn(location.name, f"the backup succeeded, but pruning failed: {error}")
        return list(error.deleted) if isinstance(error, NotAllDeleted) else []


def prune(
    catalog: Catalog,
    retention: Retention,
    cluster: Cluster | None = None,
    *,
    dry_run: bool = False,
    now: datetime | None = None,
) -> list[str]:
    """Delete a cluster's expired backups and return their ids. Blocks.

    `now` is the cluster time. Without it, ages are counted up to the newest backup.
    Raises NotAllDeleted, or InvalidRequest if `cluster` is None and the location has several.
    """
    cluster = cluster or Clusters(catalog).choose(None)
    if cluster is None or not retention.is_set:
        return []
    now = now or _find_proven_time(catalog, retention, cluster)
    for newest in catalog.intact(cluster.ids)[-1:]:
        if names := [each["name"] for each in newest.snapshot.tables if each.get(RESTORING_FLAG)]:
            problem = f"{names[0]} was being restored during {newest.id}, and may need an older one"
            warn(catalog.location.name, f"nothing is pruned: {problem}")
            return []
    hidden = find_hidden(catalog, cluster) if retention.delete_versions and not dry_run else {}
    verified: set[str] = set()
    while True:
        expired = find_expired(catalog, retention, now, cluster)
        purged = [id for id in hidden if _is_outdated(id, catalog, cluster, retention, now)]
        survivors = _list_survivors(catalog.intact(cluster.ids), now) if expired or purged else []
        unverified = [backup for backup in survivors if backup.id not in verified]
        if not unverified:
            break
        if check_files(catalog, unverified[-1], records_damage=not dry_run):
            verified.add(unverified[-1].id)
    for table, last in _find_kept_copies(catalog.intact(cluster.ids), now).items():
        remedy = "restore it with --table, or give it up with `dynamo backup delete`"
        warn(catalog.location.name, f"{last.id} stays as the last backup of {table}; {remedy}")
    if held := Clusters(catalog).list_contested(cluster, now):
        cause = "from before all machines were down, and an image of them may need them"
        warn(catalog.location.name, f"the backups up to {max(held)} stay: they are {cause}")
    if not dry_run:
        delete_backups(catalog, expired, delete_versions=retention.delete_versions)
        purge_hidden(catalog.location, {id: hidden[id] for id in purged})
    return expired


def _find_proven_time(catalog: Catalog, retention: Retention, cluster: Cluster) -> datetime:
    """Return a time that has passed both by this machine's clock and by the cluster's."""
    local = datetime.now(UTC)
    proven = min([local, *(newest.taken for newest in catalog.intact(cluster.ids)[-1:])])
    by_local, by_proven = (find_expired(catalog, retention, at, cluster) for at in (local, proven))
    if kept := {*by_local} - {*by_proven}:
        warn(
            catalog.location.name,
            f"{len(kept)} backups stay that have expired only by this machine's clock, because "
            "ages count up to the newest backup; take a new one, or use `dynamo backup delete`",
        )
    return proven


def find_expired(
    catalog: Catalog, retention: Retention, now: datetime, cluster: Cluster | None = None
) -> list[str]:
    """Return the ids to delete, newest first, if the cluster's intact backups are really so.

    Damaged backups are left for an operator. Unreadable ones, such as archived ones, expire.
    """
    clusters = Clusters(catalog)
    cluster = cluster or clusters.choose(None)
    intact = catalog.intact(cluster.ids) if cluster else []
    if not (cluster and retention.is_set and intact):
        return []
    ids, count = list(catalog.files), retention.keep or 1
    undamaged = [id for id in cluster.ids if catalog.is_finished(id) and id not in catalog.damaged]
    # Unfinished backups after the newest intact one may still be in progress. One without a claim
    # may be any cluster's.
    first_active = min(ids.index(clusters.find_newest(each)) for each in clusters.all)
    leftovers = [id for id in ids[:first_active] if id in clusters.unassigned]
    expired = {*cluster.ids, *(id for id in leftovers if not catalog.is_finished(id))}
    expired -= {*ids[ids.index(intact[-1].id) :], *catalog.damaged, *undamaged[-count:]}
    expired -= {backup.id for backup in (*intact[-count:], *_list_survivors(intact, now))}
    expired -= {id for id in undamaged if retention.covers_age(_find_time(catalog, id), now)}
    expired -= _list_needed_spans(catalog, retention, now, intact, expired)
    expired -= list_inherited(catalog, clusters, cluster, now)
    for position, id in reversed([*enumerate(ids)]):
        if id in clusters.unassigned and catalog.is_finished(id):
            expired -= {*ids[:position]}  # Any older backup may be its parent.
        elif id not in expired:
            expired.discard(catalog.find_parent(id) or "")
    return [id for id in reversed(ids) if id in expired]


def list_inherited(
    catalog: Catalog, clusters: Clusters, cluster: Cluster, now: datetime
) -> set[str]:
    """Return the backups from before a recent rebuild or restart, which may prove to be a clone."""
    ids = {id for id in cluster.ids if clusters.series[id] != cluster.series[-1]}
    times = [backup.taken for backup in catalog.intact([*ids])]
    since = max([datetime.fromtimestamp(cluster.origin.follows_ms / 1000, UTC), *times])
    return clusters.list_contested(cluster, now) | (ids if now - since < REBUILD_GRACE else set())


def _list_needed_spans(
    catalog: Catalog, retention: Retention, now: datetime, intact: list[Backup], expired: set[str]
) -> set[str]:
    """Return the backups whose log reaches into `keep_for`, or is still being written."""
    ids = [each.id for each in intact if f"{each.id}/{SUMMARY}" in catalog.files[each.id]]
    needed = set()
    for id in expired.intersection(ids):
        try:
            stretches = read_summary(catalog.location, id).stretches
        except DamagedLog:
            continue
        end = datetime.fromtimestamp(stretches[-1].last_ms / 1000 if stretches else 0, UTC)
        if retention.covers_age(end, now) or (id == ids[-1] and now - end < OPEN_SPAN_GRACE):
            needed.add(id)
    return needed


def _list_survivors(intact: Sequence[Backup], now: datetime) -> list[Backup]:
    """Return the backups that always stay, oldest first."""
    before_loss = [before for before, after in pairwise(intact) if _lost_all_disks(before, after)]
    copies = [*_find_kept_copies(intact, now).values(), *find_later_writes(intact)]
    return [*before_loss, *copies, *intact[-1:]]


def _find_kept_copies(intact: Sequence[Backup], now: datetime) -> dict[str, Backup]:
    """A new table with the name of a lost one may be its restored copy, or an empty one."""
    recent = [backup for backup in intact if now - backup.taken < REBUILD_GRACE]
    return find_last_copies(recent, by_id=True) | find_last_copies(intact)


def _lost_all_disks(before: Backup, after: Backup) -> bool:
    """Return whether every node has a new store, and the data has not all been restored since."""
    old, new = before.snapshot, after.snapshot
    return new.items < old.items and set(old.writers.values()).isdisjoint(new.writers.values())


def _is_outdated(
    id: str, catalog: Catalog, cluster: Cluster, retention: Retention, now: datetime
) -> bool:
    """Return whether a deleted backup had expired. If not, its versions may be the only copy."""
    taken = parse_time(id)
    newer = [backup for backup in catalog.intact(cluster.ids) if parse_time(backup.id) >= taken]
    is_needed = any(catalog.find_parent(each) == id for each in catalog.problems)
    is_covered = len(newer) < (retention.keep or 1) or retention.covers_age(taken, now)
    return not (is_needed or is_covered)


def _find_time(catalog: Catalog, id: str) -> datetime:
    return catalog.backups[id].taken if id in catalog.backups else parse_time(id)
