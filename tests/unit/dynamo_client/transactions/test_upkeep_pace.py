"""Each background job of transactional tables, in virtual time, against writers that never rest."""

import asyncio
from itertools import count

import pytest
from clusters.memory_replicas import run_nodes
from fakes.memory_registers import MemoryCluster, read_whole_log, virtually
from timing.virtual_loop import passing

from dynamo.transactions.engine import indexes, receipts
from dynamo.transactions.upkeep import expiry_index, expiry_pace, node_upkeep
from dynamo_client import DELETE, Action, Field, Index

pytestmark = pytest.mark.slow

UNTIL, BY_KIND = Field("until", "number"), Index("by-kind", "kind")


async def create(**options):
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("t", **options))
    return cluster, client, cluster.stores[client], table


async def put_all(table, store, keys, lifetime_s):
    value = {"until": store.wall_ms() // 1000 + lifetime_s}
    await asyncio.gather(*(table.put(f"k{key}", value) for key in keys))


async def run_writers(write, writers, seconds, measure):
    """Return the number of writes, and `measure()` for each second."""
    numbers, samples = count(), []

    async def keep_writing():
        while len(samples) < seconds:
            await write(next(numbers))

    async with asyncio.TaskGroup() as tasks:
        for _ in range(writers):
            tasks.create_task(keep_writing())
        for _ in range(seconds):
            await passing(1)
            samples.append(measure())
    return next(numbers), samples


@pytest.mark.rotating
@pytest.mark.parametrize("width_factor", [1, expiry_pace.WIDTH_FACTOR])
@virtually
async def test_expiry_widens_or_slows_the_writers(width_factor, monkeypatch):
    """At its usual width, the node deletes 32 items a second. The writers would add 100."""
    monkeypatch.setattr(expiry_pace, "WIDTH_FACTOR", width_factor)
    cluster, _, store, table = await create(expiry=UNTIL)
    store.stalls_s = lambda kind, id: 0.05 * (kind == "swap")
    async with run_nodes(cluster, 1) as nodes:
        (node,) = nodes.all
        node.store.stalls_s = lambda kind, id: 0.5 * (id == cluster.ids["tx.t"])
        writes, stored = await run_writers(
            lambda number: put_all(table, store, [number], 1),
            5,
            60,
            lambda: len(cluster.list_live("tx.t")),
        )
        assert max(stored[30:]) < 700
        assert writes > (1200 if width_factor == 1 else 4000)
        await node.stop()
        await passing(5)
        writes, _ = await run_writers(lambda number: table.put("k", number), 1, 3, int)
        assert writes > 50, "a stopped node's request must lapse"


@virtually
async def test_an_outage_of_expiry_shows_as_lag_and_slows_no_writer():
    cluster, _, store, table = await create(expiry=UNTIL)
    store.stalls_s = lambda kind, id: 0.01 * (kind == "swap")
    async with run_nodes(cluster, 1) as nodes:
        (node,) = nodes.all
        node.store.refuses = lambda kind, id: id == cluster.ids["tx.t"]
        writes, lags = await run_writers(
            lambda number: put_all(table, store, [number], 1), 1, 40, node.upkeep.measure_lag
        )
    assert writes > 3000
    assert 36 <= lags[-1].expiry_lag_seconds <= 40


@virtually
async def test_the_nodes_share_expiry_and_a_restart_reads_no_other_item():
    cluster, _, store, table = await create(expiry=UNTIL)
    await put_all(table, store, range(1000), 10**6)
    async with run_nodes(cluster) as nodes:
        await passing(2)
        await put_all(table, store, range(1000, 1150), 10)
        await passing(2)
        for node in nodes.all:
            await node.stop()
        await put_all(table, store, range(1150, 1300), 10)
        await passing(60)
        nodes.take_requests()
        for node in nodes.all:
            node.start()
        await passing(30)
        assert len(cluster.list_live("tx.t")) == 1000
        assert [node.rows_scanned for node in nodes.all] == [0, 0, 0]
        assert all(70 < node.store.requests["swap"] < 130 for node in nodes.all)


@virtually
async def test_expiry_resumes_after_a_restart_beside_a_table_without_expiry():
    cluster, client, store, table = await create(expiry=UNTIL)
    await put_all(client.table(await client.create_table("kept")), store, range(5), 10)
    await put_all(table, store, range(5), 10)
    async with run_nodes(cluster, 1) as nodes:
        await passing(5)
        await nodes.all[0].stop()
        nodes.all[0].start()
        await passing(10)
        assert [len(cluster.list_live(name)) for name in ("tx.t", "tx.kept")] == [0, 5]


@virtually
async def test_dropping_a_table_amid_its_expiry_does_not_stop_that_of_another():
    cluster, client, store, table = await create(expiry=UNTIL)
    await put_all(table, store, range(5), 20)
    dropped = client.table(await client.create_table("dropped", expiry=UNTIL))
    await put_all(dropped, store, range(5), 3)
    async with run_nodes(cluster, 1) as nodes:
        (node,) = nodes.all
        read = node.read

        async def read_and_drop(slot):
            payload = await read(slot)
            if slot.table == cluster.ids.get("tx.dropped"):
                await client.drop_table("dropped")
                await passing(5)
            return payload

        await passing(1)
        node.read = read_and_drop
        await passing(30)
        assert "tx.dropped" not in cluster.ids
        assert not cluster.list_live("tx.t")


@pytest.mark.rotating
@pytest.mark.parametrize("fault", ["page", "index", "owners"])
@virtually
async def test_items_expire_despite_a_loss(fault):
    cluster, _, store, table = await create(expiry=UNTIL)
    async with run_nodes(cluster, 3 if fault == "owners" else 1, partitions=1) as nodes:
        await put_all(table, store, range(1000), 10)
        await passing(5)
        if fault == "page":
            assert nodes.all[0].pages.popitem()
        elif fault == "index":
            nodes.all[0].due_index.rebuild()
        for node in nodes.all[:-1]:
            await node.stop()
        await passing(25)
        assert not cluster.list_live("tx.t")


@virtually
async def test_a_run_with_a_clock_ahead_does_not_postpone_later_expiry():
    cluster, _, store, table = await create(expiry=UNTIL)
    async with run_nodes(cluster, 1) as nodes:
        (node,) = nodes.all
        node.store.wall_ms = lambda: store.wall_ms() + 10**9
        await passing(2)
        await node.stop()
        del node.store.wall_ms
        node.start()
        await put_all(table, store, range(5), 1)
        await passing(5)
        assert not cluster.list_live("tx.t")


@virtually
async def test_a_slow_expiry_spares_the_item_that_replaced_the_expired_one():
    cluster, _, store, table = await create(expiry=UNTIL)
    async with run_nodes(cluster, 1) as nodes:
        nodes.all[0].store.stalls_s = lambda *request: (
            5 * (request == ("swap", cluster.ids["tx.t"]))
        )
        await put_all(table, store, [0], 1)
        await passing(3)
        assert nodes.take_requests()["swap"] == 1
        await table.put("k0", "new", if_absent=True)
        await passing(30)
        assert await table.get("k0") == "new"


@virtually
async def test_renewals_do_not_grow_the_index(monkeypatch):
    monkeypatch.setattr(expiry_index, "SPARE_PAGES", 2)
    cluster, _, store, table = await create(expiry=UNTIL)
    async with run_nodes(cluster, 1, partitions=1) as nodes:
        for _ in range(20):
            await put_all(table, store, (f"{key:100}" for key in range(150)), 300)
            await passing(10)
        assert len(nodes.all[0].pages) < 25  # 3,000 entries take 80
        await passing(285)
        assert len(cluster.list_live("tx.t")) == 150
        await passing(10)
        assert not cluster.list_live("tx.t")


@virtually
async def test_the_change_log_slows_its_writers_and_starves_no_publisher():
    """One shard takes about 500 changes a second from the near client, which would add 10,000."""
    cluster, near, store, table = await create(change_log=True)
    far, heads = cluster.connect(), cluster.ids["tx-heads"]
    store.stalls_s = lambda kind, id: 0.1 * (id == heads)
    cluster.stores[far].stalls_s = lambda kind, id: 0.1 if id == heads else 0.01

    def write_from(client, name):
        return run_writers(
            lambda number: client.table("t").put("k", 1, sort_key=f"{name}{number}"),
            20,
            8,
            lambda: sum(map(len, client._engines.renew_local().engine.publisher.list_queues("t"))),
        )

    results = await asyncio.gather(write_from(near, "near"), write_from(far, "far"))
    for writes, waiting in results:
        assert writes > 500
        assert max(waiting) < 300
    await asyncio.gather(near.flush(), far.flush())
    records = await read_whole_log(near, (await near.list_logs(table.name))[0])
    assert len({each.sort_key for each in records}) == len(records) == results[0][0] + results[1][0]


@virtually
async def test_a_failed_item_is_no_lag_once_another_has_deleted_it():
    cluster, _, store, table = await create(expiry=UNTIL)
    async with run_nodes(cluster, 1) as nodes:
        (node,) = nodes.all
        node.store.refuses = lambda kind, id: id == cluster.ids["tx.t"]
        await put_all(table, store, [0], 1)
        await passing(8)
        assert node.upkeep.measure_lag().expiry_lag_seconds == 7
        await table.delete("k0")
        await passing(5)
        assert node.upkeep.measure_lag().expiry_lag_seconds == 0


@virtually
async def test_a_stalled_log_delays_a_batch_by_a_third_of_its_time_and_fails_none():
    cluster, client, store, table = await create(change_log=True)
    store.stalls_s = lambda kind, id: 60 if id == cluster.ids["tx-heads"] else 0.1
    started_ms = store.now_ms()
    results = await table.batch_put([("k", 1, None, str(number)) for number in range(1000)])
    assert [each.new for each in results] == [1] * 1000
    assert 3000 < store.now_ms() - started_ms < 4000
    await cluster.crash(client)


@virtually
async def test_dead_index_rows_slow_the_writers(monkeypatch):
    monkeypatch.setattr(indexes, "BEHIND_ROWS", 200)
    monkeypatch.setattr(indexes, "DEAD_ROWS_MAX", 500)
    cluster, client, store, table = await create(indexes=[BY_KIND])
    store.stalls_s = lambda kind, id: 0.2 * (kind == "delete_row")
    writes, rows = await run_writers(
        lambda number: table.put(f"k{number % 10}", {"kind": str(number)}),
        5,
        10,
        lambda: len(cluster.list_live("tx-index.t")),
    )
    await client.flush()
    assert max(rows) < 300 < writes / 3
    assert len(cluster.list_live("tx-index.t")) == 10


@virtually
async def test_a_sweep_that_finds_much_garbage_speeds_up_and_reports_it(monkeypatch):
    monkeypatch.setattr(node_upkeep, "SWEEP_MS", 4000)
    cluster, client, _, table = await create(indexes=[BY_KIND])
    await table.batch_put([(f"k{number}", {"kind": "a"}) for number in range(1000)])
    await client.drop_index("t", "by-kind")
    async with run_nodes(cluster, 1) as nodes:
        nodes.set_share(1.0)
        (node,) = nodes.all
        node.store.stalls_s = lambda kind, id: 0.2 * (kind == "delete_row")
        _, lags = await run_writers(None, 0, 45, node.upkeep.measure_lag)
    assert not cluster.list_live("tx-index.t")
    assert max(each.index_garbage_lag_seconds for each in lags) > 5
    assert lags[-1].index_garbage_lag_seconds == 0


@virtually
async def test_tokens_marks_and_deleted_envelopes_keep_pace(monkeypatch):
    monkeypatch.setattr(receipts, "BATCH_MAX", 4)
    cluster, client, _, table = await create()

    async def create_and_delete(number):
        for value in (1, DELETE):
            actions = [Action(table, f"{key}{number}", lambda _, v=value: v) for key in "ab"]
            await client.write(actions, token=f"{number} {value}")

    writes, stored = await run_writers(
        create_and_delete, 10, 1, lambda: len(cluster.list_live("tx.t"))
    )
    await client.flush()
    assert max(stored) < 60 < writes / 5
    assert not cluster.list_live("tx.t")
    assert len(cluster.list_live("tx-tokens")) == 2 * writes
