"""Transactional tables across regions: moves, the shared tables, latency and residency."""

import asyncio
from dataclasses import replace

import msgpack
import pytest
from simulated_regions import CART, MAJORITY, THREE_REGIONS, RegionSimulation
from transaction_simulation.scenario import draw_regional_plan, run_seed

from dynamo.model.system_tables import SHARED
from dynamo.testing.cluster.network import Connection
from dynamo.transactions.engine import commit
from dynamo.transactions.engine.catalog import COMMITS
from dynamo.transactions.engine.recovery import OVERDUE_MS
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import decode_envelope
from dynamo.transactions.storage.port import Segment
from dynamo.transactions.storage.retrying import RetryingStore
from dynamo.transactions.upkeep.sweep import sweep_items
from dynamo_client import Action, Database, Index, InvalidRequest, Unavailable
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


async def read_changes(db: Database, name: str) -> list[object]:
    await db.transactions.flush()
    (log,) = await db.transactions.list_logs(name)
    pages = [await db.transactions.read_log(log, shard) for shard in range(log.shards)]
    return [record.new for page in pages for record in page.records]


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
        store, cursor, found = db.transactions._engine.store, None, []
        id = await store.find_table(table)
        while True:
            entries, cursor = await store.read_page(id, Segment(), cursor, 9, store.now_ms() + 9000)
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
            await eu.transactions._engine.background.cancel()
        assert all(each.intent for each in await read_envelopes(other, "tx.a"))
        await simulation.passing(20_000)
        await sweep_items(other.transactions._engine, COMMITS)
        assert not any(each.marks for each in await read_envelopes(other, "tx-commits"))
        assert [await other.transactions.table(name).get("k") for name in "ab"] == [1, 2]

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_log_from_before_the_regions_does_not_follow_another_table() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        tables = eu.transactions
        await tables.create_table("orders")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(RetryingStore, "has_regions", False)
            await tables.create_table("cards", change_log=True)
        await tables.table("cards").put("k", CANARY)
        with pytest.raises(InvalidRequest, match="log of cards would be copied to ap, us"):
            await tables.move_table("orders", GLOBAL)
        with pytest.raises(InvalidRequest, match="log of cards would be copied"):
            await tables.create_table("stock", regions=GLOBAL)
        assert all(regions == EU for regions in list_regions(simulation).values())

        await tables.move_table("cards", GLOBAL)
        await tables.move_table("orders", GLOBAL)
        assert await read_changes(eu, "cards") == [CANARY]
        with pytest.raises(InvalidRequest, match="log of cards would stay in ap, us"):
            await tables.move_table("cards", EU)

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
def test_items_outlive_an_index_that_had_moved_to_an_evicted_region() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, index = await simulation.connect_in("eu", timeout_ms=5000), Index("by-user", "user")
        cluster, tables = simulation.cluster, eu.transactions
        await tables.create_table("orders", indexes=[index], change_log=True)
        await tables.table("orders").put("a", {"user": "ann"})
        await tables.move_table("orders", {"us": 2}, wait=False)
        await simulation.until(lambda: list_regions(simulation)["tx.orders"] == {"us": 2})
        simulation.regions.destroy("us")
        assert "tx.orders" in [table.name for table in cluster.topology.schema.before]
        await simulation.passing(4000)
        with pytest.raises(InvalidRequest, match=r"loses tx-index\.orders"):
            await eu.evict_region("us")
        await eu.evict_region("us", force=True)
        await simulation.passing(2000)
        tables = (await simulation.connect_in("eu", timeout_ms=5000)).transactions
        with pytest.raises(Unavailable, match="drop the indexes"):
            await tables.table("orders").get("a")
        await tables.drop_index("orders", "by-user")
        await tables.create_index("orders", index, wait=False)
        await tables.table("orders").put("b", {"user": "bo"})
        assert await tables.table("orders").get("a") == {"user": "ann"}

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
        await tables._lifecycle.erase_former_logs("cards")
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
                    replicas = KernelReplicas(lambda at=process: at.kernel, lambda: False)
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
