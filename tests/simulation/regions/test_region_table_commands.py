"""What table commands and their waits tell an operator of a cluster with regions."""

from dataclasses import replace

import pytest
from simulator.simulated_regions import ALARM, CART, MAJORITY, THREE_REGIONS, RegionSimulation

from dynamo_client import Database, InvalidRequest, Unavailable
from dynamo_client.cli import member_change, table_move
from dynamo_client.cli.commands.region_status import describe_unshipped

pytestmark = pytest.mark.slow

SHAPE = THREE_REGIONS._replace(
    nodes=6,
    partitions=32,
    tables=(ALARM, replace(CART, regions=(("eu", 2), ("us", 2)))),
    limit_ms=120_000.0,
)


def test_refusals_name_their_cause() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        with pytest.raises(InvalidRequest, match="omit quorum=local"):
            await eu.create_table("stock", conflict_rule="strong", quorum="local")
        await eu.create_table("stock", conflict_rule="strong")
        assert (await eu.tables())["stock"]["quorum"] == "global"
        with pytest.raises(InvalidRequest, match="omit quorum=local"):
            await eu.alter_table("stock", quorum="local", ttl="1h")
        simulation.regions.destroy("us")
        simulation.regions.destroy("ap")
        await simulation.passing(2500)
        with pytest.raises(Unavailable, match="too few nodes of ap, us") as refusal:
            await eu.create_table("cards", timeout_ms=300)
        assert not refusal.value.failure.unknown

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_an_eviction_names_its_losses_and_transfers_waits_for_the_copies() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await simulation.passing(1500)
        simulation.regions.destroy("us")
        await simulation.passing(4000)
        (warning,) = await describe_unshipped(eu, "us")
        assert warning.startswith("cart may lack writes that us acknowledged in the last")
        await eu.evict_region("us")
        assert simulation.cluster.topology.schema.before
        await member_change.transfers(eu, wait=True)
        assert not simulation.cluster.topology.schema.before

    RegionSimulation(shape=SHAPE).run(scenario)


@pytest.mark.long
def test_a_shrunken_table_stays_settled_once_the_wait_has_returned() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await eu.transactions.create_table("orders", regions=dict(MAJORITY))
        await eu.transactions.move_table("orders", {"eu": 2}, wait=False)
        await table_move.wait_until_settled(eu, "tx.orders", print)
        for _ in range(20):
            assert await eu.transactions.describe_regions("orders") == ({"eu": 2}, False)
            await simulation.passing(100)

    RegionSimulation(shape=SHAPE).run(scenario)
