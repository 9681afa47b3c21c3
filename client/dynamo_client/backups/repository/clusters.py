"""Tell apart the clusters that back up to one location.

A fingerprint is not enough: a copied cluster.yml, or a cluster that was founded again, has the same
one. A *series* is the backups of one fingerprint whose nodes share a store from one backup to the
next. A store is an actor id in one place, with one history of starts, so a copied directory is
another store, unless a running archiver has followed its log to the new place. A cluster is a
series, followed by those of its rebuilds.

Invariants: a series follows another only if it has the same fingerprint and name, was restored or
copied from it or has replaced all its stores, and the other has had no backup and no restore point
since. A running cluster's own backups never include those of a series that follows it.

See design/backups.md#clones-and-shared-locations.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from hashlib import sha256
from itertools import pairwise
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from dynamo.errors import InvalidRequest
from dynamo.repair.recovery.lineage import merge_ancestors
from dynamo.repair.recovery.rollback_detection import KnownBoots
from dynamo.toolkit.terminal import escape_controls
from dynamo_client._cluster.statuses import parse_statuses
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationError, LocationOutage
from dynamo_client.backups.repository.layout import SUMMARY, Backup, parse_number, parse_time
from dynamo_client.backups.repository.spans import Summary, find_summary
from dynamo_client.backups.snapshots.manifest import SOURCE_CHARS

FINGERPRINT_CHARS = 8
REBUILD_GRACE = timedelta(days=7)
"""How long a rebuilt cluster leaves its predecessor's backups alone. If it is really a clone with
the same id and name, the original's next backup or restore point tells the two apart."""
RESTART_GRACE = timedelta(days=1)
"""The shortest `Hold`. It lasts for two intervals between backups, and REBUILD_GRACE at most."""
_UNCLAIMED = "000000"
"""The suffix of the series that release 0.2.0 wrote."""


class Store(NamedTuple):
    """What tells a node's store from a copy, which has the same actor id."""

    place: str
    boots: tuple[int, ...]
    """Its latest starts, oldest first. A claim has only the last."""
    up_since_ms: int = 0
    """Stays the same through a rolling restart, but not in a copy."""
    host_boot: str = ""
    """Likewise through a restart of the node's process alone."""

    def has_started_as(self, boot: int) -> bool:
        """Return False if that start is not in this store's past, so another store made it."""
        return not KnownBoots("", boot).is_rolled_back("", self.boots[-1], self.boots[:-1])


class Hold(NamedTuple):
    """Backups that stay after all machines were down at once, which is how an image starts."""

    after: int
    through: int
    """Backup numbers."""
    until_ms: int


class Origin(msgspec.Struct, frozen=True):
    """The content of a claim."""

    name: str = ""
    """`cluster.name`, for display."""
    follows: tuple[str, str] | None = None
    """The series and id of the last backup from before this cluster was rebuilt."""
    follows_ms: int = 0
    """When it began to follow. A later restore point of the other shows that this is a clone."""
    stores: dict[str, Store] = {}
    """By actor id. Releases up to 0.3.0 record none."""
    holds: tuple[Hold, ...] = ()
    shares: tuple[str, int] | None = None
    """A series, and the number of its last backup before another copy of the stores took it."""
    ancestors: tuple[str, ...] = ()
    """The cluster's oldest incarnations."""


class Identity(NamedTuple):
    """What a running cluster tells about itself."""

    fingerprint: str
    actors: frozenset[str]
    name: str = ""
    restored_from: str = ""
    """The `Manifest.sha256` of the backup that it was restored from."""
    stores: Mapping[str, Store] = MappingProxyType({})
    ancestors: tuple[str, ...] = ()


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
    is_overtaken: bool = False
    """Whether a copy has added to the series. `ids` lacks those backups."""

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
        self._origins: dict[str, Origin | None] = {}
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
        self._stages: list[Cluster] = []
        """Each series with its predecessors, whether or not another follows it."""
        for cluster in found:
            if earlier := self._find_predecessor(cluster, joined):
                joined.remove(earlier)
                ids = tuple(sorted(earlier.ids + cluster.ids, key=parse_number))
                cluster = Cluster(earlier.series + cluster.series, ids, cluster.origin)
            joined.append(cluster)
            self._stages.append(replace(cluster, label=cluster.series[-1]))
        fingerprints = [cluster.fingerprint for cluster in joined]
        self.all = [
            replace(each, label=each.series[-1])
            if fingerprints.count(each.fingerprint) > 1
            else replace(each, label=each.fingerprint)
            for each in joined
        ]
        labelled = {each.series: each for each in self.all}
        self._stages = [labelled.get(each.series, each) for each in self._stages]

    def find_newest(self, cluster: Cluster) -> str:
        """Return the id of a cluster's newest finished backup."""
        return next(filter(self._catalog.is_finished, reversed(cluster.ids)))

    def find_owner(self, id: str) -> Cluster | None:
        """Return the cluster that took a backup, if that is known."""
        return next((cluster for cluster in self.all if id in cluster.ids), None)

    def find_running(self, identity: Identity) -> Cluster | None:
        """Return the running cluster's own backups, without those of a copy or a successor."""
        found = (self._find_own_part(each, identity) for each in reversed(self._stages))
        # Of two series that began on one disk image, its own has the later starts.
        return max(
            filter(None, found),
            key=lambda own: self._find_last_shared_boot(self.find_newest(own), identity),
            default=None,
        )

    def is_diverged(self, id: str, identity: Identity) -> bool:
        """Return whether a backup was taken of the running cluster's disks, in another history."""
        shared = self._pair_stores(id, identity)
        return bool(shared) and not any(now.has_started_as(then.boots[-1]) for then, now in shared)

    def choose(self, name: str | None) -> Cluster | None:
        """Return the cluster that `--cluster` names; without a name, the only one, if any.

        Raises InvalidRequest unless the choice is unambiguous.
        """
        found = [cluster for cluster in self.all if name is None or _is_named(cluster, name)]
        found = [each for each in self._stages if each.series[-1] == name] or found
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

    def plan_claim(self, identity: Identity, taken: datetime) -> tuple[str, Origin]:
        """Return the series of a running cluster's next backup, and the content of its claim."""
        own = self.find_running(identity)
        stores = {
            actor: each._replace(boots=each.boots[-1:]) for actor, each in identity.stores.items()
        }
        origin = Origin(identity.name, stores=stores, ancestors=identity.ancestors)
        if own is not None and own.is_overtaken:
            shares = own.series[-1], parse_number(own.ids[-1])
            return self._name_series(identity), msgspec.structs.replace(origin, shares=shares)
        series = own.series[-1] if own else self._name_series(identity)
        if own is not None:
            holds = self._plan_holds(own, identity, taken)
            origin = msgspec.structs.replace(
                own.origin, name=origin.name, stores=stores, holds=holds, ancestors=origin.ancestors
            )
        if origin.follows:
            return series, origin
        if (source := self._find_source(identity, own)) is None:
            return series, origin
        newest = self.find_newest(source)
        # The clocks of the two clusters may differ.
        since_ms = max(round(taken.timestamp() * 1000), self._find_last_point_ms(source))
        follows = self.series[newest], newest
        return series, msgspec.structs.replace(origin, follows=follows, follows_ms=since_ms)

    def list_contested(self, cluster: Cluster, now: datetime) -> set[str]:
        """Return a cluster's backups that a copy of its stores needs too, or may yet."""
        now_ms = now.timestamp() * 1000
        holds = [each[:2] for each in cluster.origin.holds if now_ms < each.until_ms]
        shared = (
            each.origin.shares for each in self._stages if each.series[-1] not in cluster.series
        )
        holds += [(-1, last) for series, last in filter(None, shared) if series in cluster.series]
        return {id for id in cluster.ids for after, to in holds if after < parse_number(id) <= to}

    def may_be_live_elsewhere(self, own: Cluster, identity: Identity, now: datetime) -> bool:
        """Return whether a cluster's log has a recent point from before all its machines booted."""
        age_ms = now.timestamp() * 1000 - self._find_last_point_ms(own)
        return self._has_restarted(own, identity) and timedelta(milliseconds=age_ms) < RESTART_GRACE

    def _has_restarted(self, own: Cluster, identity: Identity) -> bool:
        shared = self._pair_stores(self.find_newest(own), identity)
        before = {mark for then, _ in shared for mark in (then.up_since_ms, then.host_boot) if mark}
        return bool(shared) and not any(
            then.boots[-1] == now.boots[-1] or before & {now.up_since_ms, now.host_boot}
            for then, now in shared
        )

    def _plan_holds(self, own: Cluster, identity: Identity, taken: datetime) -> tuple[Hold, ...]:
        """A hold skips the backups of the previous one, or frequent restarts would end pruning."""
        earlier, taken_ms = own.origin.holds, round(taken.timestamp() * 1000)
        holds = tuple(each for each in earlier if taken_ms < each.until_ms)
        after = max((each.through for each in earlier), default=-1)
        through = parse_number(self.find_newest(own))
        if after >= through or not self._has_restarted(own, identity):
            return holds
        times = map(parse_time, filter(self._catalog.is_finished, own.ids))
        interval = max((second - first for first, second in pairwise(times)), default=REBUILD_GRACE)
        grace = min(max(2 * interval, RESTART_GRACE), REBUILD_GRACE)
        return (*holds, Hold(after, through, taken_ms + round(grace.total_seconds() * 1000)))

    def _name_series(self, identity: Identity) -> str:
        """The name depends on the stores' starts only if a copy in the same place has taken it."""

        def name(*parts: object) -> str:
            suffix = sha256(repr((sorted(identity.actors), parts)).encode()).hexdigest()
            return f"{identity.fingerprint[:FINGERPRINT_CHARS]}-{suffix[: len(_UNCLAIMED)]}"

        series = name(sorted(store.place for store in identity.stores.values()))
        ids = (id for id, each in self.series.items() if each == series)
        is_taken = any(self.is_diverged(id, identity) for id in ids)
        return name(sorted(identity.stores.items())) if is_taken else series

    def _find_source(self, identity: Identity, own: Cluster | None) -> Cluster | None:
        """Return the cluster here that the running one was moved or rebuilt from, and succeeds."""
        for backup in reversed(self._catalog.backups.values()):
            saved, source = backup.snapshot, self.find_owner(backup.id)
            if source is None or source == own or saved.cluster != identity.fingerprint:
                continue
            is_restored = saved.sha256[:SOURCE_CHARS] == identity.restored_from[:SOURCE_CHARS]
            writers = saved.writers.values()
            ancestors = {*source.origin.ancestors, *(each.partition("/")[2] for each in writers)}
            is_descendant = not ancestors.isdisjoint(identity.ancestors)
            if is_restored or is_descendant or not identity.actors.isdisjoint(writers):
                newest = self.find_newest(source)
                is_earlier = own is None or parse_number(newest) < parse_number(own.ids[0])
                is_namesake = len({source.origin.name, identity.name} - {""}) < 2
                if is_earlier and is_namesake and not self.is_diverged(newest, identity):
                    return source
        return None

    def _find_predecessor(self, cluster: Cluster, earlier: list[Cluster]) -> Cluster | None:
        if cluster.origin.follows is None:
            return None
        series, last = cluster.origin.follows
        for each in earlier:
            if series in each.series and parse_number(self.find_newest(each)) <= parse_number(last):
                first = next(filter(self._catalog.is_finished, cluster.ids))
                since_ms = cluster.origin.follows_ms or parse_time(first).timestamp() * 1000
                return each if self._find_last_point_ms(each) <= since_ms else None
        return None

    def _find_last_point_ms(self, cluster: Cluster) -> int:
        """Return the time of the last point in a cluster's newest readable log, or 0."""
        summaries = self._read_summaries(cluster.ids)
        return next((each.stretches[-1].last_ms for each in summaries if each.stretches), 0)

    def _read_summaries(self, ids: Sequence[str]) -> Iterator[Summary]:
        """Yield the readable summaries of these backups' logs, newest first."""
        for id in reversed(ids):
            is_listed = f"{id}/{SUMMARY}" in self._catalog.files[id]
            if is_listed and (summary := find_summary(self._catalog.location, id)):
                yield summary

    def _find_own_part(self, cluster: Cluster, identity: Identity) -> Cluster | None:
        """Return a cluster whose last series the running one has written, up to any copy's part."""
        if not self._is_continued(cluster.series[-1], identity):
            return None
        finished = [*filter(self._catalog.is_finished, cluster.ids)]
        last = next((id for id in finished[::-1] if not self.is_diverged(id, identity)), None)
        if last is None or self.series[last] != cluster.series[-1]:
            return None
        shared = self._pair_stores(last, identity)
        ids = cluster.ids[: cluster.ids.index(last) + 1]
        is_elsewhere = bool(shared) and all(then.place != now.place for then, now in shared)
        if is_elsewhere and not self._was_followed(ids, identity):
            return None
        return cluster if last == finished[-1] else replace(cluster, ids=ids, is_overtaken=True)

    def _was_followed(self, ids: Sequence[str], identity: Identity) -> bool:
        """Return whether the archiver of these backups has followed a store to where it is now."""
        places = next((summary.places for summary in self._read_summaries(ids)), {})
        return any(places.get(actor) == store.place for actor, store in identity.stores.items())

    def _pair_stores(self, id: str, identity: Identity) -> list[tuple[Store, Store]]:
        """Return each running store that a backup's claim lists: as it was, and as it is."""
        stores = (self._read_claim(id) or Origin()).stores
        return [(stores[actor], now) for actor, now in identity.stores.items() if actor in stores]

    def _find_last_shared_boot(self, id: str, identity: Identity) -> int:
        return max((then.boots[-1] for then, _ in self._pair_stores(id, identity)), default=0)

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
        claimed = [id for id in ids if id in self._catalog.claims]
        # The newest may be withdrawn meanwhile.
        return next(filter(None, map(self._read_claim, reversed(claimed[-2:]))), Origin())

    def _read_claim(self, id: str) -> Origin | None:
        if id not in self._origins and id in self._catalog.claims:
            try:
                content = self._catalog.location.read(self._catalog.claims[id].file)
                origin = msgspec.json.decode(content, type=Origin)
                if origin.follows is not None:
                    parse_number(origin.follows[1])
                is_complete = all(store.boots for store in origin.stores.values())
                self._origins[id] = origin if is_complete else None
            except LocationOutage:
                raise
            except LocationError, ValueError, msgspec.DecodeError:
                self._origins[id] = None
        return self._origins.get(id)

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
    stores = {
        node.actor: Store(*msgspec.structs.astuple(node.store)) for node in nodes if node.store
    }
    ancestors = merge_ancestors(*(node.ancestors for node in nodes))
    return Identity(status["cluster"], actors, name, restored_from, stores, ancestors)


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
    return is_fingerprint or (name != "" and name == cluster.origin.name)
