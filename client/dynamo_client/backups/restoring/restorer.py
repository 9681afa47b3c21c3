"""Restore a snapshot into a new cluster, which serves nobody else meanwhile.

    close the cluster ─▶ check that it is empty ─▶ replace the tables ─▶ load the records ─▶ open it

Each step but the check and the loading is an epoch, so an interrupted restore stays closed until it
is resumed or aborted.

See design/backups.md#restores-close-their-tables.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, NamedTuple

from dynamo.encryption.keyring import Keyring
from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.membership.topology import Topology
from dynamo.messages.admin.commands import (
    AbortClusterRestore,
    BeginClusterRestore,
    EndClusterRestore,
    LoadClusterRestore,
)
from dynamo.messages.snapshot import (
    BEGIN_RESTORE,
    OCCUPANCY_REQUEST,
    OCCUPANCY_RESPONSE,
    RESTORED,
)
from dynamo.model.effective_tables import table_as_value
from dynamo.model.ignored_settings import drop_ignored
from dynamo.model.restores import RESTORING_FLAG, Restore, Restores
from dynamo.model.system_tables import COMPANION_PREFIXES, ITEMS_PREFIX
from dynamo.toolkit.inputs.errors import warn
from dynamo_client._cluster.statuses import fetch_statuses
from dynamo_client._cluster.view import View
from dynamo_client.backups.regions.mapping import RegionMap, Renames, build_region_map
from dynamo_client.backups.regions.scope import describe_gaps
from dynamo_client.backups.regions.survey import list_away
from dynamo_client.backups.restoring.record_loader import RecordLoader
from dynamo_client.backups.restoring.record_loader import fetch_digests as fetch_digests
from dynamo_client.backups.restoring.renumbering import compute_gap
from dynamo_client.backups.restoring.restore_control import (
    decide,
    fetch_topology,
    request,
    wait_for_members,
)
from dynamo_client.backups.snapshots.manifest import Manifest, describe_resume
from dynamo_client.backups.snapshots.table_settings import (
    fit_limits,
    place_settings,
    warn_if_misplaced,
)
from dynamo_client.backups.sources import Source, open_source
from dynamo_client.backups.users import restore_users
from dynamo_client.database import Database
from dynamo_client.transfer.progress import TRANSFER_TIMEOUT_MS, Progress, run_concurrently

PASSES_MAX = 3
"""How often the records are sent if other epochs, such as a replaced disk, keep intervening."""

_Finish = Callable[[], Awaitable[None]]
"""The step between the last record and the end, which a resumed restore repeats."""


class Restored(NamedTuple):
    """The result of a restore."""

    manifest: Manifest
    differing: list[int]
    """The partitions in which some owner's data differs from the snapshot."""


async def restore(
    db: Database,
    name: str,
    progress: Progress,
    backup: str | None = None,
    keyring: Keyring | None = None,
    with_users: bool = True,
    *,
    discard_existing: bool = False,
    map_regions: Renames = None,
) -> Restored:
    """Verify a snapshot or backup, send it and compare Merkle roots. Raises DynamoError.

    Resumable. If the roots differ, the cluster stays closed.
    """
    source = await asyncio.to_thread(open_source, name, backup, keyring)
    return await restore_source(
        db, source, name, progress, with_users, discard_existing, map_regions
    )


async def restore_source(
    db: Database,
    source: Source,
    name: str,
    progress: Progress,
    with_users: bool,
    discard_existing: bool,
    map_regions: Renames,
) -> Restored:
    """Like `restore`, for records that were read from the location `name`."""
    manifest = source.manifest
    tables = [fit_limits(table, db.view().limits) for table in manifest.tables]
    source = source._replace(manifest=replace(manifest, tables=tables))
    restored = await _restore(db, source, name, progress, with_users, discard_existing, map_regions)
    return Restored(manifest, restored.differing)


async def abort_restore(db: Database) -> bool:
    """Open a cluster whose restore is unfinished; return False if there is none.

    What the restore has loaded is discarded. Raises DynamoError.
    """
    nodes = await fetch_statuses(db)
    is_loading = any(node.state == "restoring" for node in nodes.values())
    topology = await fetch_topology(db)
    running = topology.schema.restores.of_cluster
    if running is None and is_loading:  # an earlier release left it so, without epochs
        running = await _close(db, "", topology.epoch)
        tables = [table_as_value(table) for table in topology.schema.tables]
        await _replace_tables(db, running._replace(gap=1), tables)
    if running is not None:
        await _abort(db, running)
    return running is not None


def warn_if_partial(saved: dict[str, Any]) -> None:
    """Warn about a table that was backed up while a restore was filling it."""
    if saved.get(RESTORING_FLAG):
        warn(saved["name"], "this table was being restored during the backup, and may lack items")


def check_table(view: View, saved: dict[str, Any]) -> bool:
    """Return whether a saved table exists. Raises InvalidRequest if it has another rule."""
    name, rule = saved["name"], saved["conflict_rule"]
    table = view.by_name.get(name)
    if table is not None and table.conflict_rule != rule:
        raise InvalidRequest(
            f"table {name} has the conflict rule {table.conflict_rule}, but its backup needs "
            f"{rule}; drop the table, or restore it alone with --table and --as"
        )
    return table is not None


async def create_table(db: Database, saved: dict[str, Any], regions: RegionMap) -> None:
    """Create a table with its saved settings, lowering N, R and W to fit the cluster."""
    settings = drop_ignored(place_settings(saved, regions))
    settings.setdefault("pr", None)  # or it would get the default of new tables
    await db.create_table(saved["name"], timeout_ms=TRANSFER_TIMEOUT_MS, **settings)


async def _restore(
    db: Database,
    source: Source,
    name: str,
    progress: Progress,
    with_users: bool,
    discard_existing: bool,
    map_regions: Renames,
) -> Restored:
    for saved in source.manifest.tables:
        warn_if_partial(saved)
    for gap in describe_gaps(source.manifest.regions, with_excluded=True):
        warn(name, gap)

    async def finish() -> None:
        view = db.view()
        for saved in source.manifest.tables:
            warn_if_misplaced(saved, view.table(saved["name"]), regions)
        if with_users:
            await restore_users(db, source.users, name)

    nodes = await fetch_statuses(db)
    regions = build_region_map(db, source.manifest, map_regions)
    if away := list_away(db.ring(), nodes):
        problem = (
            f"region {away[0].name} is unreachable, and restoring a cluster needs every node; wait "
            f"for it, run `dynamo region evict {away[0].name}`, or restore one --table"
        )
        raise Failure(Code.NOT_SERVING, problem).error()
    if {node.actor for node in nodes.values()} & {*source.manifest.writers.values()}:
        raise InvalidRequest(
            "this is the cluster that the snapshot was taken of, or a copy of its directories; "
            "restore the snapshot into a new cluster, or one --table"
        )
    passes_left = PASSES_MAX
    while True:
        try:
            return await _restore_once(db, source, regions, progress, discard_existing, finish)
        except Unavailable as error:
            passes_left -= 1
            if error.failure.code != Code.WRONG_RING or not passes_left:
                raise


async def _restore_once(
    db: Database,
    source: Source,
    regions: RegionMap,
    progress: Progress,
    discard_existing: bool,
    finish: _Finish,
) -> Restored:
    manifest, topology = source.manifest, await wait_for_members(db)
    running = topology.schema.restores.of_cluster
    if running is None or not running.gap or running.snapshot != manifest.sha256:
        running = await _prepare(db, topology, manifest, regions, discard_existing)
        topology = await wait_for_members(db)
    view = db.view()
    loader = RecordLoader(db, view, source)
    begin = BEGIN_RESTORE, RESTORED, running.token.encode(), tuple(manifest.writers.values())
    await run_concurrently(request(db, node, *begin) for node in view.rings.members)
    differing = await loader.load(running.gap, progress)
    if not differing:
        await finish()
        await decide(
            db,
            EndClusterRestore(running.token),
            lambda now: now.finished == manifest.sha256,
            topology.epoch,
        )
        await db._lookup.wait_for_propagation()
        await loader.expiries.report(db, source)
    return Restored(manifest, differing)


async def _prepare(
    db: Database, topology: Topology, manifest: Manifest, regions: RegionMap, discard_existing: bool
) -> Restore:
    """Close the cluster and give it the snapshot's tables."""
    restores = topology.schema.restores
    running = restores.of_cluster
    if restores.finished == manifest.sha256:
        raise InvalidRequest(
            "this snapshot is already fully restored; to repeat it, use a new cluster"
        )
    if not discard_existing:
        if running is not None and running.gap:
            raise InvalidRequest(
                f"the cluster has part of another snapshot; {describe_resume(running.snapshot)}, "
                "or add --discard-existing to replace it"
            )
        for saved in manifest.tables:
            check_table(db.view(), saved)
        if running is None:  # a cluster in service is not closed, not even briefly
            await _require_empty(db, topology)
    _plan_tables(topology, manifest, regions, discard_existing)  # refuses before anything closes
    running = running or await _close(db, manifest.sha256, topology.epoch)
    now_ms = db.time_ms()
    gap = compute_gap(manifest, now_ms)
    loading = Restore(secrets.token_hex(8), manifest.sha256, now_ms, gap=gap)
    try:
        topology = await wait_for_members(db)
        if not discard_existing:  # no write can follow this check
            await _require_empty(db, topology)
        tables = _plan_tables(topology, manifest, regions, discard_existing)
        await _replace_tables(db, loading, tables, topology.epoch)
    except InvalidRequest:
        if not running.gap:
            await _abort(db, running)
        raise
    return loading


async def _require_empty(db: Database, topology: Topology) -> None:
    for node in topology.members:
        if table := (await request(db, node, OCCUPANCY_REQUEST, OCCUPANCY_RESPONSE)).table:
            raise InvalidRequest(
                f"records are here already ({node} has some of {table}); check the seeds. If "
                "applications wrote them after the cluster was lost, keep a `dynamo snapshot` and "
                "add --discard-existing. A cluster in service can restore one --table"
            )


def _plan_tables(
    topology: Topology, manifest: Manifest, regions: RegionMap, discards: bool
) -> list[dict[str, Any]]:
    """Return the cluster's own tables, then the saved ones that it lacks."""
    schema, saved = topology.schema, {table["name"]: table for table in manifest.tables}
    running = schema.restores.of_cluster
    tables: dict[str, dict[str, Any]] = {}
    for table in schema.tables:
        name = table.name
        if name in saved:
            is_kept = table.conflict_rule == saved[name]["conflict_rule"]
        else:  # the restored catalog would not list it
            is_kept = not (discards and name.startswith((ITEMS_PREFIX, *COMPANION_PREFIXES)))
        if is_kept and not (running and name in running.created):
            tables[name] = table_as_value(table)
    for name, each in saved.items():
        if name not in tables:
            tables[name] = {"name": name, **place_settings(each, regions)}
    return list(tables.values())


async def _close(db: Database, snapshot: str, epoch: int) -> Restore:
    closed = Restore(secrets.token_hex(8), snapshot, db.time_ms())
    command = BeginClusterRestore(closed.token, closed.snapshot, closed.began_ms)
    await decide(db, command, lambda now: _is_running(now, closed), epoch)
    return closed


async def _replace_tables(
    db: Database, loading: Restore, tables: list[dict[str, Any]], epoch: int = 0
) -> None:
    command = LoadClusterRestore(
        loading.token, loading.snapshot, loading.began_ms, loading.gap, tuple(tables)
    )
    await decide(db, command, lambda now: _is_running(now, loading), epoch)


async def _abort(db: Database, running: Restore) -> None:
    await decide(db, AbortClusterRestore(running.token), lambda now: now.of_cluster is None)
    await db._lookup.wait_for_propagation()


def _is_running(restores: Restores, restore: Restore) -> bool:
    running = restores.of_cluster
    return running is not None and (running.token, running.gap) == (restore.token, restore.gap)
