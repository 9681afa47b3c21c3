"""Naming, adding, losing and removing regions, and moving the tables between them.

The applications stay in the first region, so the model remains exact. The other regions must
converge to it after each event.
"""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from signal import SIGCONT, SIGSTOP

from dynamo_bench.chaos.lifecycle.deployment import HOME, LATER_REGIONS
from dynamo_bench.chaos.lifecycle.events.backups import take_backup
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import SAFE_N, can_lose_a_node, set_n_where
from dynamo_bench.chaos.lifecycle.load import TableLoad
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.tables.client import Connections
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_client import AccessDenied, UnknownTable

LOCAL_N = 2
GLOBAL_REPLICAS = (2, 2, 1)
LOCAL_TABLES = ("siblings", "lww", "crdt")
"""`lww` may also be moved as a global table."""


async def init_region(scenario: Scenario, rng: Random) -> str:
    await set_n_where(scenario, lambda n: n != SAFE_N, SAFE_N)
    await scenario.cluster.init_region()
    return HOME


async def add_region(scenario: Scenario, rng: Random) -> str:
    name = rng.choice([name for name in LATER_REGIONS if name not in scenario.cluster.regions])
    await scenario.cluster.add_region(name)
    return name


async def move_tables(scenario: Scenario, rng: Random) -> str:
    """Spread every table over all regions."""
    is_global = rng.random() < 0.5
    await _move_to(scenario, scenario.cluster.regions, ["lww"] if is_global else [])
    await _verify_regions(scenario)
    return f"to {', '.join(scenario.cluster.regions)}; lww is {'global' if is_global else 'local'}"


async def restart_regions(scenario: Scenario, rng: Random) -> str:
    """Restart in the order of an upgrade: each other region at once, then the home node by node."""
    cluster = scenario.cluster
    for name in _list_others(scenario):
        await cluster.restart(*cluster.regions[name])
        await _verify_regions(scenario)
    for node in cluster.regions[HOME]:
        await cluster.restart(node)
    await _verify_regions(scenario)
    return ", ".join([*_list_others(scenario), HOME])


async def isolate_region(scenario: Scenario, rng: Random) -> str:
    """Freeze a region. Every table must be served and backed up meanwhile."""
    cluster, name = scenario.cluster, rng.choice(_list_others(scenario))
    local = await _list_local_tables(scenario, name)
    for node in cluster.regions[name]:
        cluster.nodes[node].signal(SIGSTOP)
    await scenario.for_each_table(TableLoad.verify)
    scope = (await take_backup(scenario))["regions"]
    behind = {table for table, marks in scope["watermarks"].items() if marks.get(name)}
    if scope["skipped"] or behind != local:
        raise Violation(f"without {name}, {sorted(local)} need a watermark; the backup has {scope}")
    for node in cluster.regions[name]:
        cluster.nodes[node].signal(SIGCONT)
    await cluster.wait_for_nodes()
    await _verify_regions(scenario)
    return f"{name}, with a backup"


async def evict_region(scenario: Scenario, rng: Random) -> str:
    name = rng.choice(_list_others(scenario))
    scenario.excuse(["strong"])  # Lost disks may invalidate the cursor of a strong table.
    await scenario.cluster.evict_region(name)
    await _verify_regions(scenario)
    return name


async def remove_region(scenario: Scenario, rng: Random) -> str:
    cluster, name = scenario.cluster, rng.choice(_list_others(scenario))
    await _move_to(scenario, [each for each in cluster.regions if each != name], [])
    if len(cluster.regions[name]) >= cluster.admin.view().table("strong").n:
        scenario.excuse_paused_stream("strong")  # A cursor ends once N nodes have left.
    await cluster.remove_region(name)
    await _verify_regions(scenario)
    return name


async def lose_regions(scenario: Scenario, rng: Random) -> str:
    """Lose every disk, found the cluster with its present regions, and restore any backup."""
    cluster, backup = scenario.cluster, rng.choice(scenario.backups)
    async with _staying_home(scenario):
        async with AsyncExitStack() as locks:
            for name in scenario.tables.keys() - LOCAL_TABLES:
                await locks.enter_async_context(scenario.tables[name].lock)
            scenario.excuse(scenario.tables, UnknownTable, AccessDenied)
            await cluster.destroy(*cluster.members)
            for name, table in scenario.tables.items():
                table.model.restore(backup.tables[name])
        await cluster.start_nodes(*cluster.members)
        await cluster.run_with_backups("restore", options=("--backup", backup.id))
        await cluster.wait_for_nodes()
    await _verify_regions(scenario)
    return f"restored into {', '.join(cluster.regions)}"


@asynccontextmanager
async def _staying_home(scenario: Scenario) -> AsyncIterator[None]:
    """Hold the local tables' load while a client may fail over, and so read stale values."""

    def find_absent() -> Problem:
        regions = {db.region for db in scenario.applications} - {HOME}
        return f"an application still uses the region {regions.pop()!r}" if regions else None

    async with AsyncExitStack() as locks:
        for name in LOCAL_TABLES:
            await locks.enter_async_context(scenario.tables[name].lock)
        yield
        await eventually(find_absent, scenario.cluster.patience_s)


async def _move_to(scenario: Scenario, regions: Collection[str], also_global: list[str]) -> None:
    cluster = scenario.cluster
    spread = dict(zip(regions, GLOBAL_REPLICAS, strict=False))
    for name in scenario.tables:
        is_local = name in LOCAL_TABLES and name not in also_global
        wanted = dict.fromkeys(regions, LOCAL_N) if is_local else spread
        quorum: list[str] = []
        if name in LOCAL_TABLES:
            quorum = ["quorum=local", "r=2", "w=2"] if is_local else ["quorum=global"]
            table = cluster.admin.view().table(name)
            if is_local and table.is_global:
                scenario.excuse([name])  # Its cursors may not survive the steps to a local quorum.
            if is_local == table.is_global and min(len(table.regions), len(wanted)) > 1:
                # A quorum changes only within one region.
                await _move(scenario, name, {HOME: LOCAL_N}, quorum)
        await _move(scenario, name, wanted, quorum)


async def _move(scenario: Scenario, name: str, wanted: dict[str, int], quorum: list[str]) -> None:
    cluster = scenario.cluster
    regions = "regions=" + ",".join(f"{region}:{n}" for region, n in wanted.items())
    report = await cluster.operator.run(
        "table", "alter", name, regions, *quorum, "--wait", statuses=(0, 2)
    )
    if "error" in report and "already has" not in report["message"]:
        raise Violation(f"the move of {name} was refused: {report['message']}")
    await cluster.wait_for_nodes()
    stored = f"tx.{name}" if scenario.owners[name].is_transactional else name
    if (found := dict(cluster.admin.view().table(stored).regions)) != wanted:
        raise Violation(f"{name} was moved to {wanted}, and is in {found}")


async def _verify_regions(scenario: Scenario) -> None:
    """Require that a client in each other region comes to find exactly the model's items."""
    cluster = scenario.cluster

    async def verify(region: str) -> None:
        async with cluster.connect(regions=[region]) as db:
            connections = Connections(db, None, None)
            async with asyncio.TaskGroup() as group:
                for name, table in scenario.tables.items():
                    if name != "dynamodb":  # The gateways are in the first region.
                        group.create_task(_converge(scenario, table, connections, region))

    for region in _list_others(scenario):
        await verify(region)


async def _converge(
    scenario: Scenario, table: TableLoad, connections: Connections, region: str
) -> None:
    client = type(table.clients[0])(connections)
    config = connections.db.view().by_name.get(table.name)

    async def find_difference() -> Problem:
        try:
            return await table.scan(client)
        except Violation as violation:
            if config is None or config.is_global:
                raise Violation(f"in {region}, {violation}") from None
            return f"in {region}, {violation}"

    async with table.lock:
        await eventually(find_difference, scenario.cluster.patience_s)


async def _list_local_tables(scenario: Scenario, region: str) -> set[str]:
    await scenario.cluster.admin.tables()  # refreshes the view
    tables = scenario.cluster.admin.view().tables.values()
    return {each.name for each in tables if not each.is_global and region in dict(each.regions)}


def _list_others(scenario: Scenario) -> list[str]:
    return [name for name in scenario.cluster.regions if name != HOME]


def _count_regions(scenario: Scenario) -> int:
    return len(scenario.cluster.regions)


EVENTS = (
    Event("init-region", init_region, lambda s: can_lose_a_node(s) and not _count_regions(s)),
    Event("add-region", add_region, lambda s: 1 <= _count_regions(s) <= len(LATER_REGIONS)),
    Event("move-tables", move_tables, lambda s: _count_regions(s) > 1),
    Event("restart-regions", restart_regions, lambda s: _count_regions(s) > 1),
    Event("isolate-region", isolate_region, lambda s: _count_regions(s) > 2),
    Event("evict-region", evict_region, lambda s: _count_regions(s) > 1),
    Event("remove-region", remove_region, lambda s: _count_regions(s) > 1),
    Event("lose-regions", lose_regions, lambda s: _count_regions(s) > 1 and bool(s.backups)),
)
ALSO_WITH_REGIONS = ("backup", "recreate", "expire", "restore-table", "restore-at", "lose-cluster")
"""The other events that are possible once the cluster has regions."""
SEQUENCE = (
    *("grow", "backup", "init-region", "add-region", "add-region", "move-tables"),
    *("restart-regions", "isolate-region", "restore-table", "evict-region", "add-region"),
    *("move-tables", "restore-at", "backup", "remove-region", "lose-regions", "lose-cluster"),
)
"""A life with regions. Its events depend on each other, so only their details are drawn."""
