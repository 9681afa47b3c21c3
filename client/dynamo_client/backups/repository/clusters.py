"""Tell apart the clusters that back up to one location (decision 198).

A fingerprint is not enough: a copied cluster.yml, or a cluster that was founded again, has the same
one. A *series* is the backups of one fingerprint whose nodes share a store (an actor id) from one
backup to the next. A cluster is a series, followed by those of its rebuilds.

Invariant: a series follows another only if it has the same fingerprint, was restored from it, and
the other has had no backup since.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any, NamedTuple

import msgspec

from dynamo.errors import InvalidRequest
from dynamo.terminal import escape_controls
from dynamo_client._cluster.statuses import parse_statuses
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import Backup, parse_number
from dynamo_client.backups.snapshots.manifest import SOURCE_CHARS

FINGERPRINT_CHARS = 8
_UNCLAIMED = "000000"
"""The suffix of the series that release 0.2.0 wrote."""


class Origin(msgspec.Struct, frozen=True):
    """The content of a claim."""

    name: str = ""
    """`cluster.name`, for display."""
    follows: tuple[str, str] | None = None
    """The series and id of the last backup from before this cluster was rebuilt."""


class Identity(NamedTuple):
    """What a running cluster tells about itself."""

    fingerprint: str
    actors: frozenset[str]
    name: str = ""
    restored_from: str = ""
    """The `Manifest.sha256` of the backup that it was restored from."""


@dataclass(frozen=True)
class Cluster:
    """The backups of one cluster."""

    series: tuple[str, ...]
    """Oldest first. Each is the start of the fingerprint, a dash and a suffix."""
    ids: tuple[str, ...]
    """Oldest first, including unfinished ones."""
    origin: Origin
    label: str = ""
    """What `--cluster` takes: the start of the fingerprint if that is unique, else the series."""

    @property
    def fingerprint(self) -> str:
        """The start of the fingerprint."""
        return self.series[0][:FINGERPRINT_CHARS]

    def __str__(self) -> str:
        name = escape_controls(self.origin.name)
        return f"{self.label} ({name})" if name else self.label


class Clusters:
    """The clusters that have a finished backup in a catalog. Creating it blocks."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self.series = _assign_series(catalog)
        """The series of each backup."""
        self.unassigned = [id for id in catalog.files if id not in self.series]
        """The backups with neither a claim nor a readable manifest."""
        found: list[Cluster] = []
        for series in dict.fromkeys(self.series.values()):
            ids = tuple(id for id, each in self.series.items() if each == series)
            if any(map(catalog.is_finished, ids)):
                found.append(Cluster((series,), ids, self._read_origin(ids)))
        found.sort(key=lambda cluster: parse_number(self.find_newest(cluster)))
        joined: list[Cluster] = []
        for cluster in found:
            if earlier := self._find_predecessor(cluster, joined):
                joined.remove(earlier)
                ids = tuple(sorted(earlier.ids + cluster.ids, key=parse_number))
                cluster = Cluster(earlier.series + cluster.series, ids, cluster.origin)
            joined.append(cluster)
        fingerprints = [cluster.fingerprint for cluster in joined]
        self.all = [
            replace(each, label=each.series[-1])
            if fingerprints.count(each.fingerprint) > 1
            else replace(each, label=each.fingerprint)
            for each in joined
        ]

    def find_newest(self, cluster: Cluster) -> str:
        """Return the id of a cluster's newest finished backup."""
        return next(filter(self._catalog.is_finished, reversed(cluster.ids)))

    def find_owner(self, id: str) -> Cluster | None:
        """Return the cluster that took a backup, if that is known."""
        return next((cluster for cluster in self.all if id in cluster.ids), None)

    def find_running(self, identity: Identity) -> Cluster | None:
        """Return the cluster whose newest series the running one continues."""
        for cluster in reversed(self.all):
            if self._is_continued(cluster.series[-1], identity):
                return cluster
        return None

    def choose(self, name: str | None) -> Cluster | None:
        """Return the cluster that `--cluster` names; without a name, the only one, if any.

        Raises InvalidRequest unless the choice is unambiguous.
        """
        found = [cluster for cluster in self.all if name is None or _is_named(cluster, name)]
        if name is None and not found:
            return None
        if len(found) == 1:
            return found[0]
        location = self._catalog.location.name
        problem = "has backups of several clusters"
        if name is not None:
            problem = f"{problem} called" if found else "has no backups of the cluster"
            problem += f" {name!r}"
        choices = "; ".join(map(self._describe, found or self.all))
        remedy = f"give --cluster one of: {choices}" if choices else "check the path"
        raise InvalidRequest(f"{location} {problem}; {remedy}")

    def select(self, backup: str | None, cluster: str | None) -> Backup:
        """Return the backup that `--backup` and `--cluster` name. Raises DynamoError."""
        chosen = None if cluster is None and backup is not None else self.choose(cluster)
        return self._catalog.select(backup, self.list_candidates(chosen))

    def list_candidates(self, cluster: Cluster | None) -> list[str]:
        """Return the backups that are, or may be, the cluster's; for None, all. Oldest first."""
        ids = {*self._catalog.files} if cluster is None else {*cluster.ids, *self.unassigned}
        return [id for id in self._catalog.files if id in ids]

    def plan_claim(self, identity: Identity) -> tuple[str, Origin]:
        """Return the series of a running cluster's next backup, and the content of its claim."""
        own = self.find_running(identity)
        suffix = sha256(repr(sorted(identity.actors)).encode()).hexdigest()[: len(_UNCLAIMED)]
        series = own.series[-1] if own else f"{identity.fingerprint[:FINGERPRINT_CHARS]}-{suffix}"
        follows = own.origin.follows if own else None
        return series, Origin(identity.name, follows or self._find_source(identity, own))

    def _find_source(self, identity: Identity, own: Cluster | None) -> tuple[str, str] | None:
        """Return `Origin.follows` for a cluster that was rebuilt from a backup here."""
        for backup in self._catalog.backups.values():
            saved, source = backup.snapshot, self.find_owner(backup.id)
            is_source = (saved.sha256[:SOURCE_CHARS], saved.cluster) == (
                identity.restored_from[:SOURCE_CHARS],
                identity.fingerprint,
            )
            if is_source and source is not None and source != own:
                newest = self.find_newest(source)
                if own is None or parse_number(newest) < parse_number(own.ids[0]):
                    return self.series[newest], newest
        return None

    def _find_predecessor(self, cluster: Cluster, earlier: list[Cluster]) -> Cluster | None:
        if cluster.origin.follows is None:
            return None
        series, last = cluster.origin.follows
        for each in earlier:
            if series in each.series and parse_number(self.find_newest(each)) <= parse_number(last):
                return each
        return None

    def _is_continued(self, series: str, identity: Identity) -> bool:
        """A backup lists only the nodes that were up, so those of earlier backups count too."""
        actors: set[str] = set()
        for id, backup in reversed(self._catalog.backups.items()):
            if self.series[id] == series and backup.snapshot.cluster == identity.fingerprint:
                writers = backup.snapshot.writers.values()
                if not actors or not actors.isdisjoint(writers):
                    actors.update(writers)
        return not actors.isdisjoint(identity.actors)

    def _read_origin(self, ids: Collection[str]) -> Origin:
        claims = [self._catalog.claims[id] for id in ids if id in self._catalog.claims]
        for claim in reversed(claims[-2:]):  # The newest may be withdrawn meanwhile.
            try:
                origin = msgspec.json.decode(self._catalog.location.read(claim.file), type=Origin)
                if origin.follows is not None:
                    parse_number(origin.follows[1])
            except (LocationError, ValueError, msgspec.DecodeError):
                continue
            return origin
        return Origin()

    def _describe(self, cluster: Cluster) -> str:
        newest = self.find_newest(cluster)
        backup = self._catalog.backups.get(newest)
        items = "" if backup is None else f" with {backup.snapshot.items:,} items"
        return f"{cluster}, last backup {newest}{items}"


def identify(status: Mapping[str, Any]) -> Identity:
    """Return the identity in a `Database.status`."""
    nodes = parse_statuses(status).values()
    name = max((node.cluster_name or "" for node in nodes), default="")
    restored_from = max((node.restored_from or "" for node in nodes), default="")
    actors = frozenset(node.actor for node in nodes if node.actor)
    return Identity(status["cluster"], actors, name, restored_from)


def _assign_series(catalog: Catalog) -> dict[str, str]:
    """Return each backup's series. One without a claim joins that of its nodes' other backups."""
    by_actor = {
        (backup.snapshot.cluster, actor): catalog.claims[id].series
        for id, backup in catalog.backups.items()
        if id in catalog.claims
        for actor in backup.snapshot.writers.values()
    }
    series = {}
    for id in catalog.files:
        if id in catalog.claims:
            series[id] = catalog.claims[id].series
        elif id in catalog.backups:
            saved = catalog.backups[id].snapshot
            known = (by_actor.get((saved.cluster, actor)) for actor in saved.writers.values())
            default = f"{saved.cluster[:FINGERPRINT_CHARS]}-{_UNCLAIMED}"
            series[id] = next(filter(None, known), default)
    return series


def _is_named(cluster: Cluster, name: str) -> bool:
    """A whole fingerprint, as `dynamo status` shows it, is accepted too."""
    is_fingerprint = name.isalnum() and name.lower()[:FINGERPRINT_CHARS] == cluster.fingerprint
    return is_fingerprint or name in cluster.series or (name != "" and name == cluster.origin.name)
