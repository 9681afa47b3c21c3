"""Transactional tables across regions: moves, the shared tables, latency and residency."""

import asyncio
from collections import Counter
from dataclasses import replace
from functools import partial

import msgpack
import pytest
from scenarios.transaction_simulation.scenario import draw_regional_plan, run_seed
from scenarios.transaction_simulation.upkeep import run_upkeep
from simulator.simulated_regions import CART, MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo.errors import Unavailable
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.model.system_tables import GATEWAY_JOBS, SHARED
from dynamo.testing.cluster.network import Connection
from dynamo.testing.faults.membership import MemberFaults
from dynamo.transactions.dynamodb.jobs import SPEC
from dynamo.transactions.engine import commit
from dynamo.transactions.engine.catalog import COMMITS
from dynamo.transactions.engine.recovery import OVERDUE_MS
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import decode_envelope
from dynamo.transactions.storage.port import Segment
from dynamo.transactions.storage.retrying import RetryingStore
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo.transactions.upkeep.sweep import sweep_items
from dynamo_client import Action, Database, Index, InvalidRequest
from dynamo_client.transactions import cluster_store
from dynamo_node.transactions.kernel_replicas import KernelReplicas

pytestmark = pytest.mark.slow

SHAPE = THREE_REGIONS._replace(
    nodes=6, partitions=32, tables=(replace(CART, regions=(("eu", 2),)),), limit_ms=300_000.0
)
GLOBAL, EU = dict(MAJORITY), {"eu": 2}
CANARY = "canary"


def list_regions(simulation: RegionSimulation) -> dict[str, dict[str, int]]:
    return {table.name: dict(table.regions) for table in simulation.cluster.topology.schema.tables}


async def put_together(db: Database, *items: tuple[str, str, object]) -> None:
    tables = db.transactions
    actions = [Action(tables.table(name), key, lambda _, v=value: v) for name, key, value in items]
    await tables.write(actions, token=repr(items))


async def erase_former_logs(tables, name: str) -> None:
    await TableLifecycle(tables._engines.renew_local().engine).erase_former_logs(name)


async def read_changes(db: Database, name: str) -> list[object]:
    await db.transactions.flush()
    (log,) = await db.transactions.list_logs(name)
    changes = []
    for shard in range(log.shards):
        after = 0
        while (page := await db.transactions.read_log(log, shard, after=after)).records:
            changes, after = changes + [record.new for record in page.records], page.position
    return changes


def test_a_table_moves_after_those_it_depends_on_and_then_survives_its_home() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us, tables = await simulation.connect_in("us", timeout_ms=5000), eu.transactions
        await tables.create_table("orders", indexes=[Index("by-user", "user")], change_log=True)
        await put_together(eu, ("orders", "a", {"user": "ann"}), ("orders", "b", {"user": "bo"}))
        internal = list_regions(simulation).keys() - {"cart"}
        assert all(list_regions(simulation)[name] == EU for name in internal)

        assert await tables.move_table("orders", GLOBAL, wait=False) == (GLOBAL, True)
        await simulation.until(lambda: list_regions(simulation)["tx.orders"] == GLOBAL)
        assert {table.name for table in simulation.cluster.topology.schema.before} <= {"tx.orders"}
        assert all(list_regions(simulation)[name] == GLOBAL for name in internal)
        assert await tables.move_table("orders", GLOBAL) == (GLOBAL, False)

        await tables.flush()
        simulation.regions.destroy("eu")
        await simulation.passing(3000)
        orders = us.transactions.table("orders")
        assert [each.key async for each in orders.query_index("by-user", "ann")] == [b"a"]
        await orders.put("c", {"user": "cy"})
        await put_together(us, ("orders", "a", {"user": "ann"}), ("orders", "b", {"user": "bo"}))
        assert sorted(each["user"] for each in await read_changes(us, "orders")) == [
            "ann",
            "bo",
            "cy",
        ]

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_the_shared_tables_follow_the_tables_that_need_them() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        def has_shared_in(regions: dict[str, int]) -> bool:
            found = list_regions(simulation)
            is_settled = not simulation.cluster.topology.schema.before
            return is_settled and all(found[name] == regions for name in SHARED)

        us = await simulation.connect_in("us")
        await eu.transactions.create_table("near")
        await simulation.start_in("us", us.transactions.create_table("far", regions="us:2"))
        assert has_shared_in(GLOBAL)
        with pytest.raises(InvalidRequest, match="alter the regions of those tables"):
            await eu.alter_table("tx-commits", regions=EU)
        with pytest.raises(InvalidRequest, match="unknown region mars"):
            await eu.transactions.create_table("lost", regions={"mars": 1})
        await eu.transactions.drop_table("far")
        await simulation.until(lambda: has_shared_in(EU))
        assert await eu.transactions.list_tables() == ["near"]

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_the_gateways_jobs_follow_the_shared_tables_and_never_hold_them() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        def are_in(regions: dict[str, int]) -> bool:
            found, names = list_regions(simulation), (*SHARED, layout.name_items(GATEWAY_JOBS))
            is_settled = not simulation.cluster.topology.schema.before
            return is_settled and all(found[name] == regions for name in names)

        us = await simulation.connect_in("us", timeout_ms=5000)
        await eu.transactions.create_table("orders")
        await simulation.start_in(
            "us", us.transactions.create_table(GATEWAY_JOBS, **SPEC._asdict())
        )
        jobs = us.transactions.table(GATEWAY_JOBS)
        await jobs.put("open", 1)
        await simulation.until(lambda: are_in(EU))
        with pytest.raises(InvalidRequest, match="the nodes keep"):
            await eu.transactions.move_table(GATEWAY_JOBS, GLOBAL)
        for regions in (GLOBAL, EU, GLOBAL):
            await eu.transactions.move_table("orders", regions)
            await simulation.until(partial(are_in, regions))
        simulation.regions.destroy("eu")
        await simulation.passing(3000)
        assert (await jobs.update("open", lambda count: count + 1)).new == 2

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_table_of_one_region_never_waits_for_a_global_catalog() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await eu.transactions.create_table("orders", regions=GLOBAL)
        await eu.transactions.create_table("cards", regions=EU)
        cards = eu.transactions.table("cards")
        await cards.put("k", 0)
        for value in range(8):
            await simulation.passing(700)
            began_ms = simulation.world.now
            await cards.put("k", value)
            assert simulation.world.now - began_ms < 40

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.parametrize(
    "removed", ["", *(pytest.param(each, marks=pytest.mark.long) for each in ("logs", "marks"))]
)
def test_a_table_of_one_region_leaks_nothing_through_the_shared_tables(
    removed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever reaches another region's disks has crossed the wire, which is tapped."""
    simulation, send, receivers = RegionSimulation(shape=SHAPE), Connection.send, set()

    def tap(connection: Connection, side: int, messages: tuple, **options: bool) -> None:
        if CANARY.encode() in msgpack.packb(messages):
            receivers.add(simulation.cluster.network.regions[connection.names[1 - side]])
        send(connection, side, messages, **options)

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        tables, card = eu.transactions, {"owner": CANARY}
        await tables.create_table("orders", regions=GLOBAL)
        await tables.create_table("cards", indexes=[Index("by-owner", "owner")], change_log=True)
        await put_together(eu, ("cards", f"{CANARY}-1", card), ("orders", "o", 1))
        assert await read_changes(eu, "cards") == [card]
        await simulation.passing(2000)

    monkeypatch.setattr(Connection, "send", tap)
    if removed == "logs":
        monkeypatch.setattr(layout, "is_own_log", lambda _: False)
    elif removed == "marks":
        monkeypatch.setattr(commit, "conceal", lambda _, items: tuple(a.address for a in items))
    simulation.run(scenario)
    assert receivers == ({"eu", "us", "ap"} if removed else {"eu"})


@pytest.mark.long
def test_another_client_finishes_a_commit_whose_mark_names_no_keys() -> None:
    async def read_envelopes(db: Database, table: str) -> list:
        store, cursor, found = db.transactions._engines.renew_local().engine.store, None, []
        id = await store.find_table(table)
        while True:
            entries, cursor, _ = await store.read_page(
                id, Segment(), cursor, 9, store.now_ms() + 9000
            )
            found += [decode_envelope(stored.payload) for _, stored in entries]
            if cursor is None:
                return found

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        other = await simulation.connect_in("eu")
        for name in ("a", "b"):
            await eu.transactions.create_table(name)
        with pytest.MonkeyPatch.context() as patch:  # the client dies right after its commit
            patch.setattr(commit._Attempt, "_release", lambda *_, **__: [asyncio.Future()])
            await put_together(eu, ("a", "k", 1), ("b", "k", 2))
            await eu.transactions._engines.renew_local().engine.background.cancel()
        assert all(each.intent for each in await read_envelopes(other, "tx.a"))
        await simulation.passing(20_000)
        await sweep_items(other.transactions._engines.renew_local().engine, COMMITS)
        assert not any(each.marks for each in await read_envelopes(other, "tx-commits"))
        assert [await other.transactions.table(name).get("k") for name in "ab"] == [1, 2]

    RegionSimulation(shape=SHAPE).run(scenario)


async def create_with_shared_log(db: Database, name: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RetryingStore, "has_regions", False)
        await db.transactions.create_table(name, change_log=True)


def list_canary_regions(simulation: RegionSimulation) -> set[str]:
    return {
        name[:2]
        for name, machine in simulation.cluster.machines.items()
        if any(CANARY.encode() in (record or b"") for record in machine.disk.durable.values())
    }


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1])
def test_a_log_from_before_the_regions_leaves_the_shared_tables_under_load(seed: int) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, other, writer = [await simulation.connect_in("eu", timeout_ms=8000) for _ in "abc"]
        tables, written, read = eu.transactions, [], []
        await tables.create_table("orders")
        await create_with_shared_log(eu, "cards")
        (log,) = await tables.list_logs("cards")
        positions = dict.fromkeys(range(log.shards), 0)

        async def write() -> None:
            value = f"{CANARY}{len(written)}"
            await writer.transactions.table("cards").put(str(len(written) % 8), value)
            written.append(value)

        async def follow() -> None:
            for shard, after in positions.items():
                page = await writer.transactions.read_log(log, shard, after=after)
                positions[shard] = page.position
                read.extend(record.new for record in page.records)

        async def repeat(step) -> None:
            while list_regions(simulation)["tx-log"] == EU:
                await step()

        for _ in range(30):
            await write()
        moves = [db.transactions.move_table("orders", GLOBAL) for db in (eu, other)[: seed + 1]]
        await asyncio.gather(repeat(write), repeat(follow), *moves)
        await write()
        await writer.transactions.flush()
        await follow()
        assert len(written) > 40
        assert sorted(read) == sorted(written) == sorted(await read_changes(eu, "cards"))
        assert await tables.list_logs("cards") == [log]
        assert list_canary_regions(simulation) == {"eu"}

        await tables.drop_table("cards")
        assert len(await read_changes(eu, "cards")) == len(written)
        await erase_former_logs(tables, "cards")
        assert not [name for name in list_regions(simulation) if "cards" in name]

    RegionSimulation(seed, SHAPE).run(scenario)


@pytest.mark.long
def test_such_a_log_leaves_a_region_with_its_table_and_after_its_table_was_dropped() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        tables = eu.transactions
        await tables.create_table("orders")
        for name, value in ("cards", 1), ("old", CANARY):
            await create_with_shared_log(eu, name)
            await tables.table(name).put("k", value)
        await tables.drop_table("old")
        await tables.move_table("cards", GLOBAL)
        await tables.move_table("orders", GLOBAL)
        assert "tx-log.cards" not in list_regions(simulation)
        await tables.move_table("cards", EU)
        assert list_regions(simulation)["tx-log.cards"] == EU
        assert [await read_changes(eu, name) for name in ("cards", "old")] == [[1], [CANARY]]
        assert list_canary_regions(simulation) == {"eu"}

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_move_whose_destination_dies_can_be_undone() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        tables = eu.transactions
        await tables.create_table("orders", indexes=[Index("by-user", "user")], change_log=True)
        await tables.move_table("orders", GLOBAL, wait=False)
        simulation.regions.destroy("us")
        await simulation.passing(3000)
        assert await tables.move_table("orders", EU) == (EU, False)
        await put_together(eu, ("orders", "a", {"user": "ann"}), ("orders", "b", {"user": "bo"}))

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "target", "lost"), [(EU, {"us": 2}, "us"), (GLOBAL, {"ap": 2}, "ap")]
)
def test_the_index_and_the_log_survive_the_loss_of_a_move_s_destination(before, target, lost):
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, index = await simulation.connect_in("eu", timeout_ms=8000), Index("by-user", "user")
        cluster, tables = simulation.cluster, eu.transactions
        await tables.create_table("orders", indexes=[index], change_log=True, regions=before)
        await tables.table("orders").put("a", {"user": "ann"})
        await tables.flush()
        await tables.move_table("orders", target, wait=False)
        await simulation.until(lambda: list_regions(simulation)["tx.orders"] == target)
        simulation.regions.destroy(lost)
        assert "tx.orders" in [table.name for table in cluster.topology.schema.before]
        await simulation.passing(4000)
        await eu.evict_region(lost)
        while (found := await tables.describe_regions("orders")).is_moving:
            await simulation.passing(200)
        assert found.regions == {name: n for name, n in before.items() if name != lost}
        orders = tables.table("orders")
        assert [each.key async for each in orders.query_index("by-user", "ann")] == [b"a"]
        assert await read_changes(eu, "orders") == [{"user": "ann"}]

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_table_that_changes_its_region_leaves_nothing_behind() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        tables, us = eu.transactions, {"us": 2}
        await tables.create_table("orders", indexes=[Index("by-user", "user")], change_log=True)
        await tables.table("orders").put("a", {"user": "ann"})
        assert await tables.move_table("orders", us) == (us, False)
        own = [at for name, at in list_regions(simulation).items() if name.endswith(".orders")]
        assert own == [us] * 4
        assert await read_changes(eu, "orders") == [{"user": "ann"}]

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_after_an_eviction_global_tables_go_on_and_lost_ones_can_be_replaced() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us", timeout_ms=5000)
        await eu.transactions.create_table("orders", change_log=True, regions=GLOBAL)
        await eu.transactions.create_table("cards", change_log=True)
        await put_together(eu, ("cards", "k", 1), ("orders", "k", 2))
        await eu.transactions.flush()
        simulation.regions.destroy("eu")
        await simulation.passing(8000)
        await us.evict_region("eu", force=True)
        assert await us.transactions.move_table("orders", "us:2,ap:2") == (
            {"us": 2, "ap": 2},
            False,
        )
        await us.transactions.drop_table("cards")
        await us.transactions.create_table("cards", change_log=True)
        await put_together(us, ("cards", "k", 3), ("orders", "l", 4))
        assert sorted(await read_changes(us, "orders")) == [2, 4]

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_dropped_table_s_log_tables_go_when_its_log_expires() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        tables = eu.transactions
        await tables.create_table("cards", change_log=True)
        await tables.table("cards").put("k", 1)
        await tables.drop_table("cards")
        assert await read_changes(eu, "cards") == [1]
        await erase_former_logs(tables, "cards")
        assert list_regions(simulation).keys() == {"cart", *SHARED}
        assert await tables.list_tables() == await tables.list_logs() == []

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_upkeep_belongs_to_the_home_until_that_is_lost() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        def list_first_regions() -> set[str]:
            found = set()
            for name, machine in simulation.cluster.machines.items():
                if (process := machine.process) is not None:
                    replicas = KernelReplicas(lambda at=process: at.kernel)
                    table = replicas.find_table("tx.orders")
                    if any(replicas.find_rank(table, at) == 0 for at in range(SHAPE.partitions)):
                        found.add(name[:2])
            return found

        await eu.transactions.create_table("orders", regions="ap:2,us:2,eu:1")
        await simulation.passing(500)
        assert list_first_regions() == {"ap"}
        simulation.regions.destroy("ap")
        await simulation.until(lambda: list_first_regions() == {"us"})

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 4, 6, 9])
def test_transactions_stay_serializable_through_region_faults_moves_and_losses(seed: int) -> None:
    result = run_seed(seed, draw_regional_plan(seed))
    assert not result.violations
    assert result.counts["write transaction done"]
    assert result.counts["tables moved under load"] or result.counts["regions destroyed under load"]


@pytest.mark.long
def test_a_slow_transaction_has_longer_before_it_is_aborted_across_the_wan() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        other = await simulation.connect_in("eu")
        await eu.transactions.create_table("orders", regions=GLOBAL)
        await other.transactions.table("orders").get("b")
        has_prepared = asyncio.Event()

        async def stall(*_: object) -> None:
            has_prepared.set()
            await asyncio.Future()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(commit._Attempt, "_commit", stall)
            slow = asyncio.create_task(put_together(eu, ("orders", "a", 1), ("orders", "b", 1)))
            await has_prepared.wait()
        began_ms = simulation.world.now
        await other.transactions.table("orders").put("b", 2)
        assert OVERDUE_MS + 650 < simulation.world.now - began_ms < 2 * OVERDUE_MS
        slow.cancel()

    RegionSimulation(shape=SHAPE).run(scenario)


def test_a_table_is_created_during_a_join_unless_the_shared_tables_must_move_first() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        cluster, tables = simulation.cluster, eu.transactions
        us = await simulation.connect_in("us", timeout_ms=5000)
        await tables.create_table("near")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(RingChange, "is_ready", lambda *_: False)
            joiner = MemberFaults(cluster).describe_joiner([*cluster.machines][-1])
            assert (await eu.change_members("join", *joiner)).verdict == "won"
            await simulation.passing(1500)
            start = cluster.topology.copy_start
            await tables.create_table("carts", change_log=True)
            await put_together(us, ("carts", "a", 1), ("near", "a", 2))
            patch.setattr(cluster_store, "TABLE_CHANGE_TIMEOUT_MS", 3000.0)
            with pytest.raises(Unavailable, match="after the ring change"):
                await tables.create_table("orders", regions=GLOBAL, change_log=True)
            assert "tx.orders" not in list_regions(simulation)
            assert cluster.topology.is_changing_ring
            assert cluster.topology.copy_start == start
        async with run_upkeep(simulation, Counter()):
            await simulation.until(lambda: "tx.orders" in list_regions(simulation))
            assert all(list_regions(simulation)[at] == GLOBAL for at in SHARED)
            await simulation.passing(3000)
        await put_together(us, ("orders", "a", 1), ("near", "a", 3))
        simulation.regions.destroy("eu")
        await simulation.passing(3000)
        assert (await us.transactions.table("orders").update("a", lambda old: old + 1)).new == 2

    RegionSimulation(shape=SHAPE._replace(spares=1, limit_ms=60_000.0)).run(scenario)
