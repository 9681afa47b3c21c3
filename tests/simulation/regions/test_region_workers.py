"""Regions whose nodes have several workers."""

import pytest
from simulator.simulated_shipping import CART, TWO_REGIONS, ShippingSimulation

from dynamo.model.workers import node_of
from dynamo_client import Database

pytestmark = pytest.mark.long

WITH_WORKERS = TWO_REGIONS._replace(workers=2)


def test_writes_are_shipped_while_the_number_of_workers_changes() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.put("eu1+1", CART, b"before", b"v")
        assert (await eu.change_members("workers", "us2", 1)).verdict == "won"
        await simulation.until(lambda: "us2+1" not in simulation.cluster.topology.members)
        await simulation.passing(500)
        await simulation.put("eu2", CART, b"after", b"v")
        await simulation.wait_for_watermark()
        await simulation.passing(1000)
        for key in (b"before", b"after"):
            owners = simulation.list_owners_in("us", CART, key)
            assert sorted(map(node_of, owners)) == ["us1", "us2", "us3"]
            assert all(simulation.get_record(owner, CART, key) for owner in owners)

    ShippingSimulation(shape=WITH_WORKERS).run(scenario)


def test_the_watermark_advances_while_all_workers_of_one_node_are_down() -> None:
    async def scenario(simulation: ShippingSimulation, eu: Database) -> None:
        await simulation.settle()
        for worker in ("eu1", "eu1+1"):
            simulation.cluster.machines[worker].kill()
        await simulation.passing(500)
        await simulation.put(max(simulation.list_owners_in("eu", CART, b"k")), CART, b"k", b"v")
        await simulation.wait_for_watermark()
        assert simulation.counts["watermark checks"] == 1

    ShippingSimulation(shape=WITH_WORKERS).run(scenario)
