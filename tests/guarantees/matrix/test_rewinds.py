"""Every way back to an earlier state gives the same guarantees to clients that keep running.

Each way is a context manager. It saves a state, and returns to it when the block ends.
"""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from itertools import count

import pytest
from disk_images import revert, take_images
from drivers.table_kinds import TABLE, Sibling, Strong
from scenarios.recovery_simulation import archiving
from scenarios.rewind_simulation import (
    LOST_DISK,
    REPLACED_HOST,
    SHORTENED_LEAVE,
    TWO_LOST_DISKS,
    PlainWitness,
    RewindPlan,
    RewindScenario,
    StrongWitness,
    TransactionalWitness,
    insist,
)
from scenarios.transaction_simulation.upkeep import run_upkeep
from simulated_table import collect_errors, run_on_table
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.model.keys import partition_of_key
from dynamo.model.types import TableId
from dynamo.model.workers import node_of
from dynamo.transactions.storage.layout import CATALOG, build_shared_key
from dynamo_client import (
    Conflict,
    CursorTooOld,
    DynamoError,
    Index,
    InvalidRequest,
    ReadCache,
    backups,
)
from dynamo_client.cli.member_change import force

pytestmark = pytest.mark.slow

_numbers = count()


async def add_orders(db, how_many=6):
    orders = db.transactions.table("orders")
    for _ in range(how_many):
        number = next(_numbers)
        await orders.put(f"order {number}", {"shelf": f"s{number % 4}"}, timeout_ms=5000)


async def restart_on(table, images):
    revert(table, images)
    table.cluster.forget_epochs()
    for machine in table.machines.values():
        machine.start()
    await table.simulation.passing(5000)


async def found_again(table):
    for machine in table.machines.values():
        machine._bootstrapped = False
    await restart_on(table, dict.fromkeys(table.machines))
    for machine in table.machines.values():
        machine.process.core.reconfiguration.draw_id_gap = lambda: 100_000


async def accept_loss(table):
    db = table.client.db
    nodes = (await db.status())["nodes"]
    lost = [name for name, node in nodes.items() if node.get("partitions_missing")]
    assert (await force(db, lost, yes=True)).status == 0


@asynccontextmanager
async def backup(table, directory):
    await backups.snapshot(table.client.db, directory / "snapshot")
    yield
    await found_again(table)
    await backups.restore(table.client.db, directory / "snapshot")


@asynccontextmanager
async def point_in_time(table, directory):
    async with archiving(table.client.db, directory):
        pass
    yield
    await found_again(table)
    await backups.restore(table.client.db, directory, at="latest")


@asynccontextmanager
async def volumes_in_turn(table, directory):
    images = {}
    for node in sorted({*map(node_of, table.machines)}):
        await add_orders(table.client.db)
        await table.simulation.passing(2500)
        images |= take_images(table, node)
    yield
    await restart_on(table, images)
    await accept_loss(table)


@asynccontextmanager
async def volumes_at_once(table, directory):
    """No node can notice this, as with copied directories or after `dynamo-node recover`."""
    images = take_images(table, *table.machines)
    yield
    await restart_on(table, images)
    await backups.mark_restored(table.client.db)


@asynccontextmanager
async def volumes_of_one_instant(table, directory):
    db, images = table.client.db, take_images(table, *table.machines)
    generation = (await db.transactions.describe_table("orders")).generation
    yield
    await restart_on(table, images)
    await backups.mark_restored(db, one_instant=True)
    assert (await db.transactions.describe_table("orders")).generation == generation


@asynccontextmanager
async def survivors(table, directory):
    """Three disks have missed the last writes, and the others are lost."""
    images = take_images(table, "n1", "n2", "n3")
    yield
    await restart_on(table, dict.fromkeys(table.machines) | images)
    assert (await force(table.client.db, ["n4", "n5"], yes=True)).status == 0


async def take_token(ledger):
    async with ledger.lock("payouts") as lock:
        return lock.token


async def use_ledger(ledger):
    """Return the last token, and the versions of an old item and of a new one."""
    tokens = [await take_token(ledger) for _ in range(3)]
    return tokens[-1], await ledger.put("balance", 500), await ledger.put("opened later", 1)


async def check_ledger(ledger, token, *versions):
    item = await insist(lambda: ledger.get("balance"))
    assert item.value == 100
    assert item.version > versions[0]
    assert [each.version async for each in ledger.query("balance")] == [item.version]
    assert await take_token(ledger) > token
    assert await ledger.put("balance", 7, if_version=item.version) == item.version + 1
    assert await ledger.put("opened later", 2) > versions[1]
    with pytest.raises(Conflict):
        await ledger.put("balance", 510, if_version=versions[0])


async def read_logs(db, log, positions):
    """Return the keys after these positions, and advance those."""
    keys = []
    for shard in range(log.shards):
        page = await db.transactions.read_log(log, shard, after=positions.get(shard))
        keys += [record.key for record in page.records]
        positions[shard] = page.position
    return keys


async def check_derived_data(table, log, lost_positions):
    db, positions = table.client.db, {}
    orders = db.transactions.table("orders")
    while (await insist(lambda: db.transactions.describe_table("orders"))).building:
        await table.simulation.passing(500)
    indexed = [each.key for at in range(4) async for each in orders.query_index("shelf", f"s{at}")]
    assert sorted(indexed) == sorted([each.key async for each in orders.scan()])
    await read_logs(db, log, positions)
    await add_orders(db, 24)
    await db.transactions.flush()
    assert len(await read_logs(db, log, positions)) == 24
    for shard, position in lost_positions.items():
        with pytest.raises(CursorTooOld):
            await db.transactions.read_log(log, shard, after=position)


WAYS = backup, point_in_time, volumes_in_turn, volumes_at_once, volumes_of_one_instant, survivors


@pytest.mark.parametrize(("way", "workers"), [*((way, 1) for way in WAYS), (volumes_in_turn, 2)])
def test_the_cluster_goes_back(way, workers, tmp_path):
    async def run(table):
        db = table.client.db
        await db.create_table("ledger", conflict_rule="strong", timeout_ms=5000)
        indexes = [Index("shelf", "shelf")]
        log = (await db.transactions.create_table("orders", indexes=indexes, change_log=True)).log
        ledger, cached = db.strong("ledger"), db.table(TABLE, cache=ReadCache(max_age="1h"))
        session, positions = db.session().table(TABLE), {}
        await ledger.put("balance", 100)
        await take_token(ledger)
        await table.client.put("cart", "saved")
        await add_orders(db)
        await table.simulation.passing(2000)

        async with way(table, tmp_path):
            issued = await use_ledger(ledger)
            await session.put("cart", "lost", (await session.get("cart")).context)
            assert (await cached.get("cart")).value == "lost"
            await add_orders(db, 24)
            await db.transactions.flush()
            await read_logs(db, log, positions)
            for name in "invoices", "reports", "avatars":
                await db.create_table(name, timeout_ms=5000)
            invoices, changes = db.table("invoices"), db.table(TABLE).watch()
            await changes.begin()
            is_told = asyncio.create_task(db.wait_for_restore())

        await table.start()
        await check_ledger(ledger, *issued)
        assert is_told.done()
        assert [(await each.get("cart")).value for each in (cached, session)] == ["saved"] * 2
        await db.create_table("other", timeout_ms=5000)
        with pytest.raises(DynamoError, match=r"without the table invoices|dropped"):
            await invoices.put("meant for invoices", 1)
        await check_derived_data(table, log, positions)
        with pytest.raises(CursorTooOld):
            await db.table(TABLE).watch(changes.cursor).take_keys()

    async def scenario(table):
        async with run_upkeep(table.simulation, Counter()):
            await run(table)

    run_on_table(Sibling, scenario, nodes=5, workers=workers)


def test_a_context_from_a_lost_boot_replaces_no_later_write(tmp_path):
    async def scenario(table):
        carts, keys = table.client.db.table(TABLE), [f"cart{number}" for number in range(10)]

        async def replace_all(value):
            for key in keys:
                item = await insist(partial(carts.get, key))
                await carts.put(key, value, item.context, timeout_ms=5000)

        await replace_all("saved")
        async with volumes_at_once(table, tmp_path):
            await restart_on(table, take_images(table, *table.machines))
            await replace_all("lost")
            contexts = {key: (await carts.get(key)).context for key in keys}
        for value in "later", "latest":
            await replace_all(value)
            for key in keys:
                await carts.put(key, "stale", contexts[key], timeout_ms=5000)
                assert value in (await carts.get(key)).values
            await restart_on(table, take_images(table, *table.machines))

    run_on_table(Sibling, scenario, nodes=5)


def test_an_unfinished_index_does_not_delay_the_rewind_of_copies_from_one_instant():
    async def scenario(table):
        db, indexes = table.client.db, (Index("shelf", "shelf"),)
        await db.transactions.create_table("orders")
        info = await db.transactions.alter_table(
            "orders", lambda spec: spec._replace(indexes=indexes), wait=False
        )
        assert info.building
        marking = asyncio.create_task(backups.mark_restored(db, one_instant=True))
        await table.simulation.passing(2000)
        assert table.cluster.topology.schema.rewinds.time_ms
        async with run_upkeep(table.simulation, Counter()):
            await marking

    run_on_table(Sibling, scenario)


def test_plain_tables_serve_a_running_client_without_a_command():
    async def scenario(table):
        db, images = table.client.db, {}
        for node in table.machines:
            await table.client.put(node, node)
            await table.simulation.passing(2500)
            images |= take_images(table, node)
        for number in range(8):
            await db.create_table(f"later{number}")
        is_told = asyncio.create_task(db.wait_for_restore())
        await restart_on(table, images)
        assert await table.client.get("n1") == ["n1"]
        assert is_told.done()

    run_on_table(Sibling, scenario, nodes=5)


def test_forcing_out_a_node_that_has_no_only_copy_is_no_rewind():
    async def scenario(table):
        ledger = table.client.db.strong(TABLE)
        version = await ledger.put("balance", 100)
        await table.kill("n5")
        assert (await force(table.client.db, ["n5"], yes=True)).status == 0
        assert (await insist(lambda: ledger.get("balance"))).version == version

    run_on_table(Strong, scenario, nodes=5)


@pytest.mark.parametrize("way", [LOST_DISK, REPLACED_HOST, SHORTENED_LEAVE])
def test_a_loss_in_a_table_with_one_copy_spares_the_others(way):
    witnesses = [PlainWitness(w=1), PlainWitness(), StrongWitness(), TransactionalWitness()]
    scenario = RewindScenario(0, RewindPlan(witnesses, [way]))
    scenario.run()
    assert [scenario.counts[f"spared tables: {each.rule}"] for each in witnesses[1:]] == [1, 1, 1]
    assert scenario.counts["rewound tables: lww"] == 1


def test_one_transactional_table_goes_back_and_a_later_loss_spares_it():
    witnesses = [PlainWitness(w=1), TransactionalWitness(3), TransactionalWitness(4)]
    scenario = RewindScenario(0, RewindPlan(witnesses, [TWO_LOST_DISKS, LOST_DISK]))
    scenario.run()
    assert scenario.counts["rewound tables: transactional"] == 1
    assert scenario.counts["spared tables: transactional"] == 3


def test_a_member_that_is_rebuilding_counts_although_it_is_not_named():
    async def scenario(table):
        ledger = table.client.db.strong(TABLE)
        await ledger.put("balance", 100)
        await table.kill("n1")
        issued = await use_ledger(ledger)
        revert(table, dict.fromkeys(["n2", "n3"]))
        for node in "n1", "n2":
            table.machines[node].start()
        await table.simulation.passing(5000)
        assert (await force(table.client.db, ["n3"], yes=False)).json["effects"][TABLE]
        assert (await force(table.client.db, ["n3"], yes=True)).status == 0
        assert table.cluster.topology.schema.rewinds.time_ms > max(issued)

    run_on_table(Strong, scenario)


async def start_witnesses(db, **options):
    witnesses = [StrongWitness(), TransactionalWitness()]
    for each in witnesses:
        await each.create(db, **options)
    for each in witnesses:
        await each.begin()
        await each.write("top")
        assert each.written
    return witnesses


def test_a_table_is_reset_although_a_part_of_the_catalog_has_no_quorum():
    async def scenario(table):
        db, names = table.client.db, [f"table{number}" for number in range(6)]

        async def list_readable():
            found = await collect_errors(map(db.transactions.describe_table, names))
            return [each.name for each in found if not isinstance(each, Exception)]

        async with run_upkeep(table.simulation, Counter()):
            for name in names:
                await db.transactions.create_table(name)
            entry = table.cluster.item(db.view().table(CATALOG).id, build_shared_key(names[0]))
            lost = db.ring().preference_list(partition_of_key(entry), 2)
            await table.kill(*lost)
            readable = await list_readable()
            assert 0 < len(readable) < len(names)
            assert (await force(db, lost, yes=True)).status == 0
            await table.simulation.passing(6000)
            assert await list_readable() == readable

    run_on_table(Sibling, scenario, nodes=5)


def test_one_table_goes_back(tmp_path):
    async def scenario(table):
        db = table.client.db
        for name in "ledger", "other":
            await db.create_table(name, conflict_rule="strong")
        await db.strong("ledger").put("balance", 100)
        await backups.snapshot(db, tmp_path / "snapshot")
        issued = await use_ledger(db.strong("ledger"))
        witnesses = await start_witnesses(db)
        await db.drop_table("ledger")
        await backups.restore_table(db, tmp_path / "snapshot", "ledger")
        await check_ledger(db.strong("ledger"), *issued)
        assert await db.strong("other").put("unaffected", 1) == 1
        for each in witnesses:
            await each.check_spared()

    run_on_table(Sibling, scenario, nodes=5)


def test_a_region_with_the_last_writes_is_evicted():
    async def scenario(simulation, eu):
        us = await simulation.connect_in("us", timeout_ms=5000)
        await eu.strong("ledger").put("balance", 100, timeout_ms=5000)
        witnesses = await start_witnesses(us, regions={"us": 3})
        await simulation.passing(1000)
        heal = simulation.regions.isolate("us")
        await simulation.passing(2 * shape.timing.idle_timeout_ms)
        issued = await use_ledger(eu.strong("ledger"))
        simulation.regions.destroy("eu")
        heal()
        with pytest.raises(InvalidRequest, match=r"ledger: [^;]*locks.*-3-2: not rewound"):
            await us.evict_region("eu", force=True)
        await us.evict_region("eu", force=True, accept_loss=True)
        for each in witnesses:
            await each.check_spared()
        await check_ledger(us.strong("ledger"), *issued)

    regions = ("eu", 2), ("us", 1)
    ledger = TableConfig("ledger", TableId(1), conflict_rule="strong", regions=regions)
    shape = THREE_REGIONS._replace(nodes=6, regions=("eu", "us"), partitions=16, tables=(ledger,))
    RegionSimulation(shape=shape).run(scenario)
