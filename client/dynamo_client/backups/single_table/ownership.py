"""Which cluster may delete an on-demand backup (design/backups.md#clones-and-shared-locations).

Invariant: a cluster deletes another's backup only as its presumed successor: it has the same
fingerprint and name, and the other has taken none since its own first, nor for REBUILD_GRACE.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from dynamo.repair.recovery.rollback_detection import STARTED_BITS
from dynamo_client.backups.repository.clusters import REBUILD_GRACE, Identity, Store, identify
from dynamo_client.backups.single_table.archive import TableBackup
from dynamo_client.database import Database

OVERLAP_MS = 600_000
"""How far a host's clock may be behind without its restart being taken for a copy's start."""


class Owner(msgspec.Struct, frozen=True):
    """The `cluster` in a backup's description. Releases up to 0.3.0 record none."""

    fingerprint: str
    name: str
    stores: dict[str, tuple[str, int]]
    """By actor id, each store's place and start."""
    time_ms: int
    """When those starts were running."""
    uptimes: frozenset[int | str] = frozenset()
    """Each store's `up_since_ms` and `host_boot`, none of which a machine image keeps."""

    def list_starts(self) -> set[tuple[str, int]]:
        return {(actor, boot) for actor, (_, boot) in self.stores.items()}

    def list_places(self) -> set[tuple[str, str, str]]:
        return {(self.fingerprint, actor, place) for actor, (place, _) in self.stores.items()}


async def describe_owner(db: Database) -> dict[str, Any] | None:
    """Return the `cluster` for a new backup's description. Raises DynamoError."""
    time_ms = db.time_ms()
    owner = build_owner(identify(await db.status()), time_ms)
    return dict(msgspec.to_builtins(owner)) if owner.stores else None


def is_own(identity: Identity, owner: Owner) -> bool:
    """Return whether `owner` describes the running cluster, or the original of its image."""
    return bool(_find_own(identity, {"": owner}))


def is_surely_own(identity: Identity, id: str, owners: Mapping[str, Owner]) -> bool:
    """Return whether a backup is the cluster's own, and some machine has stayed up since."""
    if id not in _find_own(identity, owners):
        return False
    then, now = owners[id], build_owner(identity, 0)
    return bool(then.uptimes & now.uptimes or then.list_starts() & now.list_starts())


def may_delete(identity: Identity, id: str, owners: Mapping[str, Owner], now_ms: int) -> bool:
    """Return whether a backup is the running cluster's own, or its retired predecessor's."""
    own = _find_own(identity, owners)
    if id in own:
        return True
    kin = {
        id: each
        for id, each in owners.items()
        if (each.fingerprint, each.name) == (identity.fingerprint, identity.name)
    }
    if id not in kin or not own:
        return False
    last_ms = max(each.time_ms for id, each in kin.items() if id not in own)
    is_succeeded = last_ms < min(owners[each].time_ms for each in own)
    return is_succeeded and now_ms - last_ms >= REBUILD_GRACE.total_seconds() * 1000


def _find_own(identity: Identity, owners: Mapping[str, Owner]) -> set[str]:
    """Nodes are replaced in time, so the stores of each own backup lead to earlier ones.

    The backups before one of a machine image are that copy's too.
    """
    own, places = set[str](), build_owner(identity, 0).list_places()
    is_shared = False
    for id, owner in sorted(owners.items(), key=lambda each: -each[1].time_ms):
        if places.isdisjoint(owner.list_places()):
            continue
        starts = [(boot, identity.stores.get(actor)) for actor, (_, boot) in owner.stores.items()]
        running = [(boot, store) for boot, store in starts if store is not None]
        if running and all(_is_forked(store, boot, owner.time_ms) for boot, store in running):
            is_shared = True
        elif not is_shared or any(store.boots[-1] == boot for boot, store in running):
            own.add(id)
            places |= owner.list_places()
    return own


def _is_forked(store: Store, boot: int, time_ms: int) -> bool:
    """Return whether a start is not in the store's past, or still ran after its next one."""
    period = 1 << STARTED_BITS
    later = next((each for each in store.boots if each > boot), None)
    has_overlapped = later is not None and OVERLAP_MS < (time_ms - later) % period < period // 2
    return has_overlapped or not store.has_started_as(boot)


def build_owner(identity: Identity, time_ms: int) -> Owner:
    """Describe the running cluster."""
    stores = {actor: (each.place, each.boots[-1]) for actor, each in identity.stores.items()}
    marks = ((each.up_since_ms, each.host_boot) for each in identity.stores.values())
    uptimes = frozenset[int | str](mark for pair in marks for mark in pair if mark)
    return Owner(identity.fingerprint, identity.name, stores, time_ms, uptimes)


def read_owner(backup: TableBackup) -> Owner | None:
    """Return the cluster that took a backup, if that is recorded."""
    try:
        return msgspec.convert(backup.description.get("cluster"), Owner)
    except msgspec.ValidationError:
        return None
