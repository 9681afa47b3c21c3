"""The nodes' upkeep in virtual time: its delays, and its cost in requests and rows."""

import asyncio
from functools import partial

import pytest
from clusters.memory_replicas import MemoryNodes, run_nodes
from fakes.memory_registers import MemoryCluster, read_whole_log, virtually
from scenarios.transaction_simulation.service import serve
from timing.virtual_loop import passing

from dynamo.errors import Overloaded
from dynamo.strong.reserve import NO_ROOM
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage.port import Slot, Stored
from dynamo.transactions.upkeep import directory, due_items, node_upkeep
from dynamo.transactions.upkeep.agenda import Agenda
from dynamo.transactions.upkeep.backfill import SharedBackfill, check_progress, read_progress
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo.transactions.upkeep.sweep import sweep_items
from dynamo_client import Action, Field, Index, Unavailable

pytestmark = pytest.mark.slow

UNTIL, BY_KIND = Field("until", "number"), Index("by-kind", "kind")


async def create(items=0, lifetime_s=10**6, **options):
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("t", **options))._show_expired()
    await put(table, cluster, range(items), lifetime_s)
    await client.flush()
    return cluster, client, table


async def put(table, cluster, keys, lifetime_s):
    until = next(iter(cluster.stores.values())).wall_ms() // 1000 + lifetime_s
    await asyncio.gather(*(table.put(f"k{key}", {"kind": "a", "until": until}) for key in keys))


async def add_index(client):
    """Leave the backfill to others."""
    await TableLifecycle(client._engines.renew_local().engine).alter(
        "t", lambda spec: spec._replace(indexes=(BY_KIND,))
    )


async def wait_for_index(client):
    async with asyncio.timeout(600):
        while (await client.describe_table("t")).building:
            await passing(0.5)


def count_items(cluster):
    return len(cluster.list_live("tx.t"))


@virtually
async def test_an_item_expires_on_time_after_a_bulk_expiry_and_without_a_scan():
    cluster, client, table = await create(1000)
    await put(table, cluster, range(1000, 2000), -5)
    async with run_nodes(cluster) as nodes:
        await passing(2)
        await client.alter_table("t", lambda spec: spec._replace(expiry=UNTIL))
        await passing(15)
        assert count_items(cluster) == 1000
        assert nodes.take_requests()["swap"] <= 1000 + 3  # the others announce the alteration
        scanned = [node.rows_scanned for node in nodes.all]
        await put(table, cluster, ["last", "renewed"], 10)
        await put(table, cluster, ["renewed"], 100)
        await passing(8)
        assert count_items(cluster) == 1002
        await passing(4)
        assert await table.get("klast") is None
        assert count_items(cluster) == 1001
        assert nodes.take_requests()["page"] == 0
        assert [node.rows_scanned for node in nodes.all] == scanned


@virtually
async def test_a_jump_of_a_nodes_time_expires_nothing_early_or_late():
    cluster, _, _ = await create(5, 30, expiry=UNTIL)
    async with run_nodes(cluster, 1) as nodes:
        await passing(5)
        (node,) = nodes.all
        wall_ms = node.store.wall_ms
        node.store.wall_ms, node.store.is_time_checked = lambda: wall_ms() + 10**8, lambda: False
        await sweep_items(node.engine, TableRef("t"))
        await passing(2)
        del node.store.wall_ms, node.store.is_time_checked
        await passing(20)
        assert count_items(cluster) == 5
        await passing(5)
        assert count_items(cluster) == 0


@virtually
async def test_expiry_keeps_up_with_500_writes_a_second_at_the_lowest_share():
    cluster, _, table = await create(expiry=UNTIL)
    async with run_nodes(cluster) as nodes:
        nodes.set_share(1 / 32)
        for node in nodes.all:
            node.store.stalls_s = lambda kind, table: 0.02
        for second in range(8):
            await put(table, cluster, range(500 * second, 500 * second + 500), 1)
            await passing(1)
        assert count_items(cluster) <= 1000
        await passing(2)
        assert count_items(cluster) == 0


@virtually
async def test_a_backlog_does_not_delay_other_items():
    cluster, _, table = await create(600, -5, expiry=UNTIL)
    async with run_nodes(cluster, 1) as nodes:
        nodes.all[0].store.stalls_s = lambda kind, id: 1.0 * (id == cluster.ids["tx.t"])
        await passing(5)
        await put(table, cluster, ["late"], 1)
        await passing(8)
        assert await table.get("klate") is None
        assert count_items(cluster) > 100
        assert nodes.all[0].upkeep.measure_lag().expiry_lag_seconds >= 10


@virtually
async def test_items_beyond_the_agenda_are_found_later(monkeypatch):
    monkeypatch.setattr(due_items, "AGENDA_BYTES_MAX", 8000)
    cluster, _, table = await create(200, -5, expiry=UNTIL)
    for step in range(1, 11):
        await put(table, cluster, range(200 * step, 200 * step + 20), 10 * step)
    async with run_nodes(cluster):
        await passing(5)
        for step in range(1, 11):
            await passing(10)
            assert count_items(cluster) == 200 - 20 * step


def test_a_full_agenda_keeps_the_earliest_items():
    agenda = Agenda(2000)
    for second in (*range(50, 100), *range(50)):
        agenda.add(Slot(1, b"%d" % second), second)
    assert not agenda.reopen()
    kept = [int(slot.key) for slot in iter(lambda: agenda.take(100), None)]
    assert sorted(kept) == [*range(agenda.horizon_s)] != []
    assert agenda.reopen()


@pytest.mark.parametrize("stopped", [0, 2])
@virtually
async def test_a_dead_clients_changes_are_published_within_10_s(stopped):
    cluster, client, _ = await create(300, change_log=True)
    (log,), dying = await client.list_logs("t"), cluster.connect()
    async with run_nodes(cluster) as nodes:
        await passing(2)
        for node in nodes.all[:stopped]:
            await node.stop()
        cluster.stores[dying].refuses = lambda kind, id: id == cluster.ids["tx-heads"]
        await put(dying.table("t"), cluster, range(300, 320), 0)
        await dying.write([Action(dying.table("t"), key, lambda _: 1) for key in "abc"])
        await cluster.crash(dying)
        assert len(await read_whole_log(client, log)) == 300
        nodes.take_requests()
        await passing(10)
        assert len(await read_whole_log(client, log)) == 323
        assert nodes.take_requests()["page"] == 0


@virtually
async def test_a_slow_transaction_is_not_aborted():
    cluster, client, table = await create(change_log=True)
    stalls_s, items = iter([0, 6]), cluster.ids["tx.t"]
    client.timeout_ms = 20_000
    async with run_nodes(cluster) as nodes:
        await asyncio.gather(table.put("a", 0), table.put("b", 0), passing(2))
        is_swap = lambda kind, id: (kind, id) == ("swap", items)  # noqa: E731
        cluster.stores[client].stalls_s = lambda *each: next(stalls_s, 0) if is_swap(*each) else 0
        nodes.take_requests()
        await client.write([Action(table, key, lambda _: 1) for key in "ab"])
        assert next(stalls_s, None) is None
        assert nodes.take_requests()["swap"] == 0


@virtually
async def test_100_nodes_share_a_backfill_and_repeat_nothing():
    cluster, client, table = await create(400)
    async with run_nodes(cluster, 100, 200) as nodes:
        await passing(1)
        before = [node.store.entries_read for node in nodes.all]
        await add_index(client)
        await wait_for_index(client)
        read = [node.store.entries_read - old for node, old in zip(nodes.all, before, strict=True)]
        assert sum(read) == nodes.take_requests()["put_row"] == 400
        assert max(read) < 20
    assert len([each async for each in table.query_index("by-kind", "a")]) == 400


@pytest.mark.parametrize("is_noticed", [True, False])
@virtually
async def test_a_backfill_outlives_a_node(is_noticed):
    cluster, client, table = await create(100)
    async with run_nodes(cluster) as nodes:
        await nodes.all[0].stop()
        nodes.all[0].is_up = not is_noticed
        await add_index(client)
        await passing(30)
        lag = nodes.all[1].upkeep.measure_lag()
        assert lag.backfill_partitions_left == (0 if is_noticed else 4)
        assert (lag.backfill_lag_seconds > 20) != is_noticed
        await wait_for_index(client)
    assert len([each async for each in table.query_index("by-kind", "a")]) == 100


@pytest.mark.parametrize("early", [1, 2, 3])
@virtually
async def test_an_index_added_while_nodes_first_read_the_catalog_is_built_at_once(early):
    """The `early` nodes read the table's entry before the index is added, the others after."""
    cluster, client, _ = await create(20)
    added = asyncio.Event()

    async def read_slowly(read_page, is_early, *arguments):
        if not is_early:
            await added.wait()
        page = await read_page(*arguments)
        await added.wait()
        return page

    async with run_nodes(cluster) as nodes:
        for number, node in enumerate(nodes.all):
            node.store.read_page = partial(read_slowly, node.store.read_page, number < early)
        await passing(1)
        await add_index(client)
        added.set()
        started_s = asyncio.get_running_loop().time()
        await wait_for_index(client)
        assert asyncio.get_running_loop().time() - started_s < 10


@virtually
async def test_a_table_change_in_a_gap_of_the_change_index_reaches_every_node():
    cluster, client, _ = await create(20, -5)
    async with run_nodes(cluster, 5) as nodes:
        await passing(5)
        for node in nodes.all:
            node.read_changes = lambda tables: None
        await client.alter_table("t", lambda spec: spec._replace(expiry=UNTIL))
        for node in nodes.all:
            del node.read_changes
            node.position = -1
        await passing(7)
        assert count_items(cluster) == 0


@pytest.mark.parametrize("uses_service", [False, True])
@virtually
async def test_waiting_for_an_index_ends_on_a_full_disk(uses_service):
    cluster, host, _ = await create(30)
    client = serve(host) if uses_service else host
    cluster.stores[host].has_node_upkeep = lambda: asyncio.sleep(0, True)

    def refuse_rows(kind, id):
        if kind == "put_row":
            raise NO_ROOM.error()
        return False

    async with run_nodes(cluster) as nodes, asyncio.timeout(30):
        for node in nodes.all:
            node.store.refuses = refuse_rows
        with pytest.raises(Overloaded, match="disk"):
            await client.create_index("t", BY_KIND)
        for node in nodes.all:
            node.store.refuses = lambda kind, id: False
        await passing(2)
        assert not (await client.alter_table("t", lambda spec: spec)).building
    assert len([each async for each in client.table("t").query_index("by-kind", "a")]) == 30


@virtually
async def test_the_items_of_a_writer_that_died_after_its_commit_expire_on_time():
    cluster, client, table = await create(expiry=UNTIL)
    store = cluster.stores[client]
    value, swaps = {"until": store.wall_ms() // 1000 + 10}, iter(range(3))
    async with run_nodes(cluster):
        await passing(2)
        store.refuses = lambda kind, id: kind == "swap" and next(swaps, None) is None
        await client.write([Action(table, key, lambda _: value) for key in "ab"])
        await cluster.crash(client)
        await passing(15)
    reader = cluster.connect().table("t")._show_expired()
    assert [await reader.get(key) for key in "ab"] == [None, None]


async def time_backfill(share):
    cluster, client, _ = await create(600)
    async with run_nodes(cluster, 1, partitions=3) as nodes:
        nodes.set_share(share)
        store = nodes.all[0].store
        store.stalls_s = lambda kind, id: 0.05 * (kind == "put_row")
        began_ms = store.now_ms()
        await add_index(client)
        while (await client.describe_table("t")).building:
            await passing(0.25)
        return store.now_ms() - began_ms


@virtually
async def test_a_backfill_slows_down_only_if_clients_are_delayed():
    idle_ms, unharmed_ms, harmed_ms = [await time_backfill(each) for each in (None, 1.0, 1 / 32)]
    assert unharmed_ms < 2 * idle_ms
    assert harmed_ms > 10 * idle_ms


@virtually
async def test_idle_tables_cost_no_requests(monkeypatch):
    monkeypatch.setattr(node_upkeep, "SWEEP_MS", 20_000)
    cluster, client, _ = await create(10, expiry=UNTIL, change_log=True)
    async with run_nodes(cluster, partitions=3) as nodes:
        await passing(1)
        names = [f"t{number}" for number in range(3 * directory.NOTICES_MAX)]
        await asyncio.gather(*(client.create_table(name, expiry=UNTIL) for name in names))
        for name in names:
            await put(client.table(name), cluster, [0], 1)
        await passing(10)
        assert not any(cluster.list_live(f"tx.{name}") for name in names)
        await passing(90)
        nodes.take_requests()
        await passing(60)
        requests = nodes.take_requests()
        assert requests.total() == requests["read"] <= 3 * 60


@virtually
async def test_interrupted_table_changes_and_garbage(monkeypatch):
    monkeypatch.setattr(node_upkeep, "SWEEP_MS", 20_000)
    cluster, client, _ = await create(20, indexes=[BY_KIND])
    await client.create_table("old")
    async with run_nodes(cluster):
        await client.drop_index("t", "by-kind")
        cluster.stores[client].refuses = lambda kind, id: kind in ("create", "drop")
        for change in (client.create_table("new"), client.drop_table("old")):
            with pytest.raises(Unavailable):
                await change
        await passing(45)
    assert await client.list_tables() == ["new", "t"]
    assert (await client.describe_table("new")).state == "active"
    assert not cluster.list_live("tx-index.t")


@virtually
async def test_a_table_is_left_alone_during_its_restore():
    cluster, _, _ = await create(20, -5, expiry=UNTIL)
    async with run_nodes(cluster) as nodes:
        nodes.restoring.add("t")
        await passing(30)
        assert count_items(cluster) == 20
        nodes.restoring.clear()
        await passing(5)
        assert count_items(cluster) == 0


@virtually
async def test_failures_are_retried_and_show_as_lag():
    cluster, _, table = await create(20, 3, expiry=UNTIL)
    items = cluster.ids["tx.t"]
    cluster.tables[items][Slot(items, b"foreign")] = Stored(b"not an envelope", 1)
    await table.put("huge", {"until": "1e999999999999999999999"})
    async with run_nodes(cluster, 1) as nodes:
        (node,) = nodes.all
        node.store.refuses = lambda kind, id: id == items
        await passing(60)
        assert node.upkeep.measure_lag().expiry_lag_seconds >= 55
        node.store.refuses = lambda kind, id: False
        await passing(15)
        assert count_items(cluster) == 2
        assert node.upkeep.measure_lag() == (0, 0, 0, 0, 0)


@virtually
async def test_a_backfill_of_hours_resumes_within_a_partition_after_each_brief_outage(monkeypatch):
    monkeypatch.setattr(node_upkeep, "SWEEP_MS", 10**9)
    cluster, client, table = await create(1500)
    nodes = MemoryNodes(cluster, 5, 1)
    for node in nodes.all:
        await node.stop()
    nodes.set_share(1 / 32)
    node = nodes.all[0]
    store, items = node.store, cluster.ids["tx.t"]
    await add_index(client)
    backfill = SharedBackfill(Engine(store), node, TableRef("t"))
    monkeypatch.setattr("dynamo.transactions.upkeep.sweep.PAGE_ITEMS", 16)
    store.stalls_s = lambda kind, id: 4.0 * (kind == "put_row")
    store.refuses = lambda kind, id: (kind, id) == ("page", items) and store.random.random() < 0.05
    began_ms, outages = store.now_ms(), 0
    while backfill.partitions_left:
        try:
            await backfill.advance()
        except Unavailable:
            outages += 1
            info = await client.describe_table("t")
            check_progress(
                "t",
                await read_progress(
                    client._engines.renew_local().engine, info, store.now_ms() + 1000
                ),
            )
        await passing(1)
        assert store.entries_read <= 1500
    assert outages > 5
    assert store.now_ms() - began_ms > 2 * 3_600_000
    assert len([each async for each in table.query_index("by-kind", "a")]) == 1500
