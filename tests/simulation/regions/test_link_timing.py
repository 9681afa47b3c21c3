"""Timeouts follow the distance between regions, with nothing to configure."""

import pytest
from simulator.distant_regions import DistantRegions

from dynamo_client import Database

pytestmark = pytest.mark.slow
long = pytest.mark.long


@pytest.mark.parametrize(
    ("round_trip_ms", "preset"),
    [
        (300, "lan"),
        pytest.param(300, "local", marks=long),
        pytest.param(80, "local", marks=long),
        pytest.param(10, "lan", marks=long),
    ],
)
def test_distance_is_not_mistaken_for_failure(round_trip_ms: int, preset: str) -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        db = await simulation.connect_in("eu", timeout_ms=3000, reads="server")
        state = simulation.get_state("eu1")
        await simulation.passing(1000)
        for number in range(4):
            await db.table("alarm").put(f"k{number}", number)
            assert list((await db.table("alarm").get(f"k{number}")).values) == [number]
            assert not state.peers.silent
        assert simulation.count("suspicions") == simulation.count("hedges") == 0
        assert state.peers.round_trips.to_node_ms("us1") == pytest.approx(round_trip_ms, abs=5)
        assert state.peers.round_trips.to_node_ms("eu2") == 0
        assert all(abs(state.peers.clocks.measure_ahead_ms(n)) < 5 for n in state.peers.up)
        for node in ("eu1", "eu2", "eu3"):
            assert simulation.get_state(node).peers.hedge_delay_ms() < 3
        assert (
            await simulation.measure_ms(db.alter_table("cart", ttl="30d")) < 6 * round_trip_ms + 300
        )

    DistantRegions(round_trip_ms, preset).run(scenario)


@long
@pytest.mark.parametrize("fault", ["isolate", "mute"])
def test_a_region_that_is_cut_off_judges_its_own_nodes_as_before(fault: str) -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        peers = simulation.get_state("eu1").peers
        await simulation.passing(2000)
        heal = getattr(simulation.regions, fault)("eu")
        for _ in range(80):
            await simulation.passing(50)
            assert not {"eu2", "eu3"} & (peers.silent | peers.held)
        simulation.cluster.machines["eu2"].pause()
        timing = simulation.cluster.config.timing
        took_ms = await simulation.measure_ms(simulation.until(lambda: "eu2" in peers.silent))
        assert took_ms < 1.6 * timing.probe_interval_ms + timing.patience_ms_min
        heal()

    DistantRegions(300).run(scenario)


@long
def test_a_brief_outage_distorts_neither_the_round_trip_nor_the_clocks() -> None:
    async def scenario(simulation: DistantRegions, _: Database) -> None:
        await simulation.passing(10_000)
        heal = simulation.regions.isolate("us")
        await simulation.passing(1500)
        heal()
        await simulation.passing(200)
        for node in simulation.cluster.machines:
            peers = simulation.get_state(node).peers
            assert peers.round_trips.longest_ms == pytest.approx(80, abs=5)
            assert all(abs(peers.clocks.measure_ahead_ms(peer)) <= 50 for peer in peers.up)

    DistantRegions().run(scenario)


@long
def test_requests_across_regions_do_not_throttle_repair() -> None:
    async def scenario(simulation: DistantRegions, db: Database) -> None:
        async def write(name: str, count: int) -> None:
            for number in range(count):
                await db.table(name).put(f"k{number}", number)
                await db.table("cart").get(f"k{number}")
                await simulation.passing(2)

        await write("cart", 300)
        for number in range(25):
            await db.table("alarm").put("k", number)
            await db.strong("stock").put("k", number)
            await write("cart", 8)
        for machine in simulation.regions.list_machines("eu"):
            assert machine.process.core.governor.share == 1

    DistantRegions().run(scenario)
