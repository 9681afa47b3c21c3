"""A cluster gains its first region, adds another and removes one, under load."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import CART, THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.errors import Unavailable
from dynamo.kernel import wiring
from dynamo.model.system_tables import GATEWAY_JOBS, SHARED
from dynamo.model.types import TableId
from dynamo.repair.handoff.former_owner import FormerOwnerHandoff
from dynamo.repair.state import RepairState, build_repair_state
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.transactions.dynamodb import jobs
from dynamo_client import Database, connect
from dynamo_client.cli.table_move import alter_in_steps

pytestmark = pytest.mark.slow

TABLES = (
    TableConfig("cart", TableId(1)),
    TableConfig("stock", TableId(2), conflict_rule="strong"),
    TableConfig("document", TableId(3), conflict_rule="crdt"),
)
ONE_RING = ScenarioConfig(nodes=3, spares=3, partitions=32, tables=TABLES, limit_ms=200_000.0)


async def settle(simulation: Simulation) -> None:
    cluster = simulation.cluster
    await simulation.until(lambda: cluster.is_quiet() and not cluster.topology.schema.before)


class Load:
    """Writes to each table until stopped. Any failed request fails the test."""

    def __init__(self, simulation: Simulation, db: Database) -> None:
        self._simulation, self._db, self._is_stopping = simulation, db, False
        self._task = asyncio.create_task(self._run())

    async def stop_and_check(self) -> None:
        self._is_stopping = True
        rounds, db = await self._task, self._db
        assert rounds > 1
        assert (await db.strong("stock").get("k")).value == rounds - 1
        assert await db.table("document").counter("k").get() == rounds
        items = await db.table("cart").batch_get([f"k{number}" for number in range(rounds)])
        assert [item.value for item in items] == [*range(rounds)]

    async def _run(self) -> int:
        rounds = 0
        async with connect(self._simulation.cluster.config.nodes[0].seed, timeout_ms=10_000) as db:
            while not self._is_stopping:
                await db.table("cart").put(f"k{rounds}", rounds)
                await db.strong("stock").put("k", rounds, if_version=rounds)
                await db.table("document").counter("k").add(1)
                rounds += 1
                await self._simulation.passing(100)
        return rounds


def list_vectors(repair: RepairState) -> dict:
    return {name: repair.stable_vectors.durable(name) for name in repair.trees.names()}


def test_naming_the_ring_keeps_its_trees_and_vectors(monkeypatch: pytest.MonkeyPatch) -> None:
    kept = []

    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, load = simulation.cluster, Load(simulation, db)
        await db.table("cart").put("gone", 1)
        await db.table("cart").delete("gone", context=(await db.table("cart").get("gone")).context)
        old = {each.name: each.process.kernel.components.repair for each in cluster.members()}
        await simulation.until(lambda: all(any(list_vectors(r).values()) for r in old.values()))

        def compare(*arguments: Any, **options: Any) -> RepairState:
            new = build_repair_state(*arguments, **options)
            is_same = list_vectors(new) == list_vectors(old[new.writer.node])
            kept.append(is_same and not new.trees.unbuilt_count())
            return new

        monkeypatch.setattr(wiring, "build_repair_state", compare)
        before = cluster.topology
        await db.init_region("eu")
        await simulation.until(lambda: all(each.is_serving() for each in cluster.members()))
        after = cluster.topology
        assert (after.ring.owners, after.moved) == (before.ring.owners, False)
        assert kept == [True] * 3
        assert all(table["regions"] == {"eu": 3} for table in (await db.tables()).values())
        await simulation.passing(300)
        await load.stop_and_check()

    timing = replace(ONE_RING.timing, tombstone_age_ms=100)
    Simulation(0, ONE_RING._replace(spares=0, timing=timing, limit_ms=20_000.0)).run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_a_cluster_migrates_to_a_new_region_under_load(seed: int) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, load = simulation.cluster, Load(simulation, db)
        await db.transactions.create_table("orders")
        await db.transactions.table("orders").put("k", {"total": 1})
        await db.init_region("eu")
        await db.add_region("us", cluster.config.nodes[3:])
        await settle(simulation)
        assert len(cluster.topology.voters) == 6
        for table in TABLES:
            await alter_in_steps(db, table.name, {"regions": "us:3"}, lambda line: None)
        await db.transactions.move_table("orders", {"us": 3})
        await settle(simulation)
        await db.remove_region("eu", timeout_ms=60_000)
        await settle(simulation)
        for node in cluster.config.nodes[:3]:
            cluster.machines[node.name].die()
        await simulation.passing(1000)
        await load.stop_and_check()
        assert (await db.transactions.table("orders").get("k")) == {"total": 1}
        assert cluster.topology.former_regions == ("eu",)

    Simulation(seed, ONE_RING).run(scenario)


@pytest.mark.long
def test_a_region_is_added_only_once_all_its_nodes_vote() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster = simulation.cluster
        await db.init_region("eu")
        cluster.machines["n6"].kill()
        await db.add_region("us", cluster.config.nodes[3:])
        await simulation.passing(2000)
        change = (await db.status())["nodes"]["n1"]["change"]
        assert [*change["waiting"]] == ["n6 has not joined yet"]
        with pytest.raises(Unavailable, match="add region us"):
            await alter_in_steps(db, "cart", {"regions": "eu:3,us:3"}, lambda line: None)
        cluster.machines["n6"].start()
        await db.alter_table("stock", regions="us:3", timeout_ms=20_000)
        await settle(simulation)
        await db.strong("stock").put("k", 1)

    Simulation(0, ONE_RING).run(scenario)


def count_records_left_after_removal() -> int:
    async def scenario(simulation: RegionSimulation, _: Database) -> int:
        db, keys = await simulation.connect_in("ap", timeout_ms=5000), [b"a", b"b", b"c", b"d"]
        for key in keys:
            await db.table("cart").put(key, 1)
        await db.alter_table("cart", regions="eu:3,us:3")
        await simulation.until(lambda: not simulation.cluster.topology.schema.before)
        await db.remove_region("ap")
        await simulation.until(lambda: not simulation.cluster.topology.is_joint)
        return sum(node[:2] == "ap" for key in keys for node in simulation.list_holders(CART, key))

    return RegionSimulation(shape=THREE_REGIONS._replace(partitions=512, tables=(CART,))).run(
        scenario
    )


@pytest.mark.long
def test_a_removal_waits_for_the_former_owners(monkeypatch: pytest.MonkeyPatch) -> None:
    assert count_records_left_after_removal() == 0
    monkeypatch.setattr(FormerOwnerHandoff, "owed", lambda self: 0)
    assert count_records_left_after_removal() > 0


@pytest.mark.long
@pytest.mark.parametrize("others", [[], [GATEWAY_JOBS]])
def test_the_shared_tables_leave_a_region_that_is_removed(others: list[str]) -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        eu, us = [await simulation.connect_in(each, timeout_ms=5000) for each in ("eu", "us")]
        await eu.transactions.create_table("near")
        await us.transactions.create_table("far", regions={"us": 3})
        for name in others:
            await eu.transactions.create_table(name, **jobs.SPEC._asdict())
        await settle(simulation)
        for name in (SHARED[0], *(f"tx.{name}" for name in others)):
            assert "ap" in (await eu.tables())[name]["regions"]
        await eu.remove_region("ap", timeout_ms=60_000)
        await settle(simulation)
        assert sorted(await eu.transactions.list_tables()) == [*others, "far", "near"]

    cart = TableConfig("cart", TableId(1), regions=(("eu", 3),))
    RegionSimulation(shape=THREE_REGIONS._replace(tables=(cart,), limit_ms=300_000.0)).run(scenario)


@pytest.mark.long
def test_a_cancelled_move_of_a_transactional_table_does_not_start_again() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        cluster, db = simulation.cluster, await simulation.connect_in("eu", timeout_ms=5000)
        await db.transactions.create_table("orders")
        await db.transactions.move_table("orders", {"eu": 2, "us": 2, "ap": 1}, wait=False)
        await simulation.until(lambda: len(cluster.topology.schema.table("tx.orders").regions) > 1)
        cluster.machines["ap3"].kill()
        await simulation.passing(500)
        await db.tables()
        cancelled = await db.change_members("cancel")
        assert cancelled.verdict == "won", cancelled.text
        cluster.machines["ap3"].start()
        await settle(simulation)
        await simulation.passing(2000)
        assert await db.transactions.describe_regions("orders") == ({"eu": 3}, False)

    RegionSimulation(shape=THREE_REGIONS._replace(tables=(CART,), limit_ms=300_000.0)).run(scenario)
