"""An eviction discards no copy that only the successor of a dead node has."""

import pytest
from simulator.region_loss import lose, settle
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

from dynamo.config import TableConfig
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.model.types import TableId
from dynamo.testing.faults.membership import MemberFaults
from dynamo_client import Database, InvalidRequest

pytestmark = pytest.mark.slow

NOTES = TableConfig("notes", TableId(1), r=1, w=1, conflict_rule="lww", regions="us:1")
CART = TableConfig("cart", TableId(2), conflict_rule="lww", regions="us:3,eu:3")
ALARM = TableConfig("alarm", TableId(3), conflict_rule="lww", regions="us:2,eu:2", quorum="global")
STOCK = TableConfig("stock", TableId(4), conflict_rule="strong", regions="us:2,eu:2")
KEYS = [f"k{number}" for number in range(16)]


def run(scenario, *tables: TableConfig, regions=("us", "eu")) -> None:
    shape = THREE_REGIONS._replace(nodes=6, spares=2, regions=regions, partitions=8, tables=tables)
    RegionSimulation(shape=shape).run(scenario)


def open_table(db: Database, table: TableConfig):
    return db.strong(table.name) if table.is_strong else db.table(table.name)


async def lose_predecessor_and_region(simulation: RegionSimulation) -> Database:
    """us4 has copied everything from us3, but the change has not ended."""
    cluster, us = simulation.cluster, await simulation.connect_in("us", timeout_ms=5000)
    for table in cluster.config.tables:
        await open_table(us, table).batch_put([(key, 1) for key in KEYS])
    successor = MemberFaults(cluster).describe_joiner("us4")
    assert (await us.change_members("replace", "us3", *successor)).verdict == "won"
    await simulation.passing(1500)
    cluster.machines["us3"].die()
    await lose(simulation, "eu")
    return us


@pytest.fixture(autouse=True)
def held_change(monkeypatch):
    """Keep the change from ending until eu has been evicted or given up."""
    may_finish = RingChange.may_finish

    def may_finish_later(change, *arguments):
        topology = change.topology
        is_past = topology.evicted or topology.given_up
        return bool(is_past) and may_finish(change, *arguments)

    monkeypatch.setattr(RingChange, "may_finish", may_finish_later)


async def check_everything(simulation: RegionSimulation, us: Database) -> None:
    await settle(simulation)
    assert simulation.cluster.topology.members == ("us1", "us2", "us4")
    for table in simulation.cluster.config.tables:
        items = await open_table(us, table).batch_get(KEYS)
        assert all(item.found for item in items), table.name


def test_the_replacement_continues() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        us = await lose_predecessor_and_region(simulation)
        assert "continued: replace us3 by us4" in await us.evict_region("eu")
        assert (await us.change_members("cancel")).verdict == "refused"
        assert (await us.change_members("force", "us3")).verdict == "won"
        await check_everything(simulation, us)

    run(scenario, NOTES, CART, ALARM)


def test_a_forced_eviction_does_not_rely_on_an_empty_disk() -> None:
    """It needs every other member, so the operator restarts us3. No epoch can record that."""

    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        us = await lose_predecessor_and_region(simulation)
        simulation.cluster.machines["us3"].is_dead = False
        simulation.cluster.machines["us3"].start()
        await simulation.passing(1000)
        assert "continued: replace us3 by us4" in await us.evict_region("eu", force=True)
        await check_everything(simulation, us)

    run(scenario, NOTES, CART, regions=("eu", "us"))


def test_beside_a_recopy_the_refusal_names_a_way_that_keeps_the_copies() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        us = await lose_predecessor_and_region(simulation)
        with pytest.raises(InvalidRequest, match=r"notes.* on us4.*--accept-loss") as refusal:
            await us.evict_region("eu", force=True)
        action, *lost = str(refusal.value).split("`")[1].split()[2:]
        assert (await us.change_members(action, *lost)).verdict == "won"
        await simulation.until(lambda: not simulation.cluster.topology.is_joint)
        await us.evict_region("eu")
        await check_everything(simulation, us)

    run(scenario, NOTES, STOCK)


def test_an_accepted_loss_is_reported_and_rewinds_the_table() -> None:
    async def scenario(simulation: RegionSimulation, _: Database) -> None:
        us = await lose_predecessor_and_region(simulation)
        text = await us.evict_region("eu", accept_loss=True)
        assert "may have lost writes: notes" in text
        assert "cancelled: replace us3" in text
        assert simulation.cluster.topology.schema.rewinds.find_time_ms(NOTES.id)

    run(scenario, NOTES, STOCK)
