"""Destroy a simulated region, and wait for the others to notice and settle."""

from simulator.simulated_regions import RegionSimulation

EVEN = (("eu", 2), ("us", 2))


async def lose(simulation: RegionSimulation, region: str) -> None:
    simulation.regions.destroy(region)
    await wait_until_unlinked(simulation, region)


async def wait_until_unlinked(simulation: RegionSimulation, region: str) -> None:
    await simulation.passing(2 * simulation.cluster.config.timing.idle_timeout_ms)


async def settle(simulation: RegionSimulation) -> None:
    cluster = simulation.cluster
    await simulation.until(lambda: cluster.is_quiet() and not cluster.topology.schema.before)
