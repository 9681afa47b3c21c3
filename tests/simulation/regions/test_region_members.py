"""Membership changes and new tables in a cluster with regions."""

from dataclasses import replace

import pytest
from simulator.simulated_regions import CART, STOCK, THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.messages.membership import CONFIRM_EPOCH, EPOCH_CONFIRMED
from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.membership import MemberFaults
from dynamo.toolkit.health.availability import check_quorums
from dynamo_client import Database
from dynamo_client.cli.cluster_report import fetch_cluster
from dynamo_client.cli.member_change import force

pytestmark = pytest.mark.slow

WITH_SPARES = THREE_REGIONS._replace(spares=3, tables=(CART, STOCK))


def test_the_older_of_two_regions_confirms_its_tables_alone() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        simulation.regions.destroy("us")
        assert await db.ask("eu1", CONFIRM_EPOCH, EPOCH_CONFIRMED)

    cart = replace(CART, regions=(("eu", 2), ("us", 2)))
    shape = THREE_REGIONS._replace(nodes=4, regions=("eu", "us"), partitions=16, tables=(cart,))
    RegionSimulation(shape=shape).run(scenario)


def test_force_restores_the_vote_of_a_lost_disk_in_an_older_region_of_two_nodes() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        cluster, lost = simulation.cluster, simulation.cluster.machines["eu2"]
        await db.strong("stock").put("k", 1)
        tolerated = [*filter(DiskFaults(cluster).may_lose_vote, cluster.machines)]
        assert tolerated == ["us1", "us2"]
        assert [*check_quorums(await fetch_cluster(db))] == []
        lost.lose_disk()
        lost.start()
        await simulation.until(lost.is_serving)
        await simulation.passing(5000)
        assert not lost.is_intact()
        (finding,) = check_quorums(await fetch_cluster(db))
        assert "`dynamo member force eu2`" in finding.remedy
        assert (await force(db, ["eu1"], yes=True)).json["not_lost"] == ["eu1"]
        assert (await force(db, ["eu2"], yes=True)).status == 0
        await simulation.until(lambda: lost.is_intact() and cluster.is_quiet())
        assert [*check_quorums(await fetch_cluster(db))] == []
        await db.create_table("notes", n=2)
        assert (await db.strong("stock").get("k")).value == 1

    stock = replace(STOCK, regions=(("eu", 2), ("us", 2)))
    shape = THREE_REGIONS._replace(nodes=4, regions=("eu", "us"), partitions=16, tables=(stock,))
    RegionSimulation(shape=shape).run(scenario)


def test_a_joining_member_copies_local_tables_before_it_takes_over() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        cluster, keys = simulation.cluster, [b"k%d" % i for i in range(24)]
        for key in keys:
            await db.table("cart").put(key, key)
        await simulation.until(cluster.is_quiet)
        joiner = MemberFaults(cluster).describe_joiner("eu3")
        assert (await db.change_members("join", *joiner)).verdict == "won"
        await simulation.until(lambda: cluster.topology.ring.region_of("eu3") is not None)
        gained = [key for key in keys if "eu3" in simulation.list_owners(cart, key)]
        assert gained
        assert [key for key in gained if "eu3" not in simulation.list_holders(cart, key)] == []
        assert [(await db.table("cart").get(key)).values for key in keys] == [[k] for k in keys]

    cart = TableConfig("cart", CART.id, r=1, w=1, regions=(("eu", 1), ("us", 1)))
    shape = THREE_REGIONS._replace(
        nodes=4, spares=1, regions=("eu", "us"), partitions=16, tables=(cart,)
    )
    RegionSimulation(shape=shape).run(scenario)


@pytest.mark.long
def test_a_member_joins_and_leaves_within_its_region() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        cluster, keys = simulation.cluster, [f"k{i}" for i in range(8)]
        for key in keys:
            await db.strong("stock").put(key, key)
        before, joiner = cluster.topology.ring, MemberFaults(cluster).describe_joiner("us4")
        for fields in joiner[:-1], (*joiner[:-1], "mars"):
            assert (await db.change_members("join", *fields)).verdict == "refused"
        refused = await db.change_members("leave", "us1")
        assert (refused.verdict, "2 members of us" in refused.text) == ("refused", True)
        for command in ("join", *joiner), ("leave", "us1"):
            assert (await db.change_members(*command)).verdict == "won"
            await simulation.until(cluster.is_quiet)
            await db.tables()
        after = cluster.topology.ring
        assert after.region_of("us4").members == ("us2", "us3", "us4")
        for name in "eu", "ap":
            assert after.of_region(name).owners == before.of_region(name).owners
        simulation.regions.destroy("ap")
        await simulation.passing(1000)
        for key in keys:
            assert (await db.strong("stock").get(key, timeout_ms=5000)).value == key

        us = await simulation.connect_in("us")
        await us.create_table("notes", n=2)
        assert (await us.tables())["notes"]["regions"] == {"us": 2}

    RegionSimulation(shape=WITH_SPARES).run(scenario)
