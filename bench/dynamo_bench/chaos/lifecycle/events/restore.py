"""The loss of every disk, or of one table, and its restore beside the running applications."""

import asyncio
from collections.abc import Sequence
from random import Random
from typing import Any, NamedTuple

from dynamo_bench.chaos.lifecycle.deployment import NAMES
from dynamo_bench.chaos.lifecycle.diagnosis import require_errors
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.rotation import require_revoked
from dynamo_bench.chaos.lifecycle.events.tables import drop
from dynamo_bench.chaos.lifecycle.scenario import Backup, Scenario
from dynamo_bench.chaos.lifecycle.tables.client import Connections
from dynamo_bench.chaos.lifecycle.tables.native import LwwClient
from dynamo_bench.chaos.lifecycle.waiting import Violation
from dynamo_client import AccessDenied, Database, InvalidRequest, UnknownTable

POLL_S = 0.005
PROBE_TIMEOUT_MS = 300
PROBED = LwwClient.name


class _Scan(NamedTuple):
    remaining: set[bytes]
    cursor: bytes | None


async def lose_cluster(scenario: Scenario, rng: Random) -> str:
    """Lose every disk. Restore into any number of nodes without regions; interrupt it once."""
    cluster, size = scenario.cluster, len(scenario.cluster.members)
    backup = _choose_backup(scenario, rng)
    options = () if backup is scenario.backups[-1] else ("--backup", backup.id)
    async with scenario.paused():
        scan = await _begin_scan(scenario)
        scenario.excuse(scenario.tables, UnknownTable, AccessDenied)
        await cluster.destroy(*cluster.members)
        for name, table in scenario.tables.items():
            table.model.restore(backup.tables[name])
    scenario.revoked_keys = list(backup.revoked_keys)
    cluster.regions, size = {}, min(size, len(NAMES))
    cluster.members = rng.sample(NAMES, rng.choice((size, rng.randint(1, len(NAMES)))))
    await cluster.start_nodes(*cluster.members)
    await _interrupt_restore(scenario, options)
    report = await cluster.run_with_backups("restore", options=options, statuses=(0, 2))
    if "error" in report and "already fully restored" not in report["message"]:
        raise Violation(f"the restore was refused: {report['message']}")
    await cluster.wait_for_system_tables()
    await _finish_scan(scenario, scan)
    for key in scenario.revoked_keys:
        await require_revoked(scenario, key)
    return f"restored into {', '.join(cluster.members)}"


async def restore_table(scenario: Scenario, rng: Random) -> str:
    backup, names = _choose_backup(scenario, rng), rng.sample(list(scenario.tables), 2)
    for name in names:
        table, options = scenario.tables[name], ("--backup", backup.id, "--table", name)
        await drop(scenario, name)
        async with table.lock:  # The table is readable while it fills.
            table.model.restore(backup.tables[name])
            await scenario.cluster.run_with_backups("restore", options=options)
    return " and ".join(names)


async def _interrupt_restore(scenario: Scenario, options: Sequence[str]) -> None:
    """Kill a restore once it has created a table. Unless it had finished, nobody is served."""
    async with scenario.cluster.connect() as db:
        restore = asyncio.create_task(scenario.cluster.run_with_backups("restore", options=options))
        try:
            while not restore.done() and PROBED not in await db.tables():
                await asyncio.sleep(POLL_S)
        finally:
            restore.cancel()
            await asyncio.wait([restore])
        if not restore.cancelled():
            restore.result()
        await _probe(scenario)
        if _is_closed(await db.status()):
            await require_errors(scenario.cluster, [PROBED])
        written = [name for name, table in scenario.tables.items() if table.model.changes]
        if written and await _is_unfinished(scenario, db):
            raise Violation(f"{written[0]} acknowledged a write during an unfinished restore")


async def _probe(scenario: Scenario) -> None:
    """Write and scan through a new connection, which has no stale state to fail on."""
    table = scenario.tables[PROBED]
    async with table.lock, scenario.cluster.connect(PROBE_TIMEOUT_MS) as db:
        client = LwwClient(Connections(db, None, None))
        await table.put(client, table.name_new_key("cold"))
        await table.scan(client)


async def _is_unfinished(scenario: Scenario, db: Database) -> bool:
    status = await db.status()
    names = {name.removeprefix("tx.") for name in status["tables"]}
    return _is_closed(status) or not names.issuperset(scenario.tables)


def _is_closed(status: dict[str, Any]) -> bool:
    return {node["state"] for node in status["nodes"].values()} == {"restoring"}


async def _begin_scan(scenario: Scenario) -> _Scan:
    table = scenario.cluster.admin.table(PROBED)
    page = table.scan(limit=3)
    taken = {entry.key async for entry in page}
    return _Scan({entry.key async for entry in table.scan()} - taken, page.cursor)


async def _finish_scan(scenario: Scenario, scan: _Scan) -> None:
    """A cursor from before the loss must be refused, or lead to all the remaining items."""
    async with scenario.tables[PROBED].lock, scenario.cluster.connect() as db:
        try:
            rest = {entry.key async for entry in db.table(PROBED).scan(after=scan.cursor)}
        except InvalidRequest:
            return
        present = {entry.key async for entry in db.table(PROBED).scan()}
    if missed := [key for key in scan.remaining & present - rest if key.startswith(b"cold")]:
        raise Violation(f"a scan that began before the restore missed {missed[0]!r}")


def _choose_backup(scenario: Scenario, rng: Random) -> Backup:
    return rng.choice((scenario.backups[-1], scenario.backups[0]))


def _has_backup(scenario: Scenario) -> bool:
    return scenario.is_upgraded and bool(scenario.backups)


EVENTS = (
    Event("lose-cluster", lose_cluster, _has_backup),
    Event("restore-table", restore_table, _has_backup),
)
