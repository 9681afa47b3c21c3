"""A workload for the real client in virtual time that knows which of its reads were stale."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress

from dynamo.config import TableConfig
from dynamo.limits import Timing
from dynamo.model.stale_reads import StaleCounts
from dynamo.model.types import TableId
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, DynamoError
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import RegionSimulation

CATALOG = TableConfig("catalog", TableId(1), 3, 1, 2, "lww")
KEYS = [f"k{number}" for number in range(40)]

Read = Callable[[list[str]], Awaitable[Sequence[int]]]
Fault = Callable[[Simulation], Awaitable[None]]


def build_simulation(*tables: TableConfig, nodes: int = 3, seed: int = 1) -> Simulation:
    """The timing is that of production."""
    shape = ScenarioConfig(nodes=nodes, spares=0, tables=tables, partitions=8, timing=Timing())
    if regions := tuple(name for name, _ in tables[0].regions):
        return RegionSimulation(seed, shape._replace(regions=regions))
    return Simulation(seed, shape)


def list_behind(simulation: Simulation) -> list[str]:
    return [
        machine.name
        for machine in simulation.cluster.members()
        if machine.process is None
        or machine.process.kernel is None
        or machine.process.kernel.components.catch_up.find_tables(machine.clock.instant()[0])
    ]


async def wait_until_current(simulation: Simulation) -> None:
    await simulation.until(lambda: not list_behind(simulation))


def sum_samples(simulation: Simulation) -> StaleCounts:
    total = StaleCounts()
    for machine in simulation.cluster.machines.values():
        for counts in machine.process.kernel.state.load.staleness.values():
            total.add(counts)
    return total


@asynccontextmanager
async def cut_off(simulation: Simulation, node: str, *others: str) -> AsyncIterator[None]:
    """Drop the packets between a node and the others, whose links then time out."""
    network = simulation.cluster.network
    pairs = [pair for other in others for pair in ((node, other), (other, node))]
    for pair in pairs:
        network.silence(*pair)
        for connection in network.between(*pair):
            connection.time_out_if_silent(Timing().idle_timeout_ms)
    yield
    for pair in pairs:
        network.unsilence(*pair)


async def restart(simulation: Simulation, node: str = "n3") -> None:
    machine = simulation.cluster.machines[node]
    machine.stop()
    await simulation.until(lambda: machine.process is None)
    machine.is_dead = True  # or it would restart at once
    await simulation.passing(2000)
    machine.is_dead = False
    machine.start()
    await simulation.until(machine.is_serving)


async def restart_all(simulation: Simulation) -> None:
    """The next node stops before the previous one has caught up."""
    for node in simulation.cluster.machines:
        await restart(simulation, node)
        await simulation.passing(500)


async def restart_two(simulation: Simulation) -> None:
    """Both miss the same writes, so neither catches up by merging the other's data."""
    await asyncio.gather(restart(simulation, "n2"), restart(simulation, "n3"))


async def pause(simulation: Simulation) -> None:
    simulation.cluster.machines["n3"].pause()
    await simulation.passing(3000)
    simulation.cluster.machines["n3"].resume()


async def isolate(simulation: Simulation) -> None:
    others = [node for node in simulation.cluster.machines if node != "n3"]
    async with cut_off(simulation, "n3", *others):
        await simulation.passing(4000)


async def cut_one_link(simulation: Simulation) -> None:
    async with cut_off(simulation, "n3", "n1"):
        await simulation.passing(3000)


class Truth:
    """Writes rising numbers, and records for each read the age of the oldest write it missed."""

    def __init__(self, simulation: Simulation, write: Callable[[str, int], Awaitable[object]]):
        self._simulation, self._write, self._is_running = simulation, write, True
        self._written = defaultdict[str, list[tuple[int, float, float]]](list)
        """The number, start and end of each acknowledged write."""
        self.ages_ms = defaultdict[str, list[float]](list)
        self.failures, self.write_pause_ms = 0, 250.0

    def measure_share(self, reader: str, age_ms: float) -> float:
        return sum(each >= age_ms for each in self.ages_ms[reader]) / len(self.ages_ms[reader])

    async def run(self, fault: Fault, readers: dict[str, Read], pause_ms: float) -> None:
        await wait_until_current(self._simulation)
        async with asyncio.TaskGroup() as tasks:
            for first in range(4):
                tasks.create_task(self._keep_writing(KEYS[first::4]))
            for name, read in readers.items():
                tasks.create_task(self._keep_reading(name, read, pause_ms))
            await self._simulation.passing(300)
            await fault(self._simulation)
            await self._simulation.passing(1000)
            await wait_until_current(self._simulation)
            self._is_running = False

    async def _keep_writing(self, keys: list[str]) -> None:
        number, world = 0, self._simulation.world
        while self._is_running:
            number, began_ms = number + 1, world.now
            with suppress(DynamoError):
                await self._write(key := keys[number % len(keys)], number)
                self._written[key].append((number, began_ms, world.now))
            await self._simulation.passing(self.write_pause_ms)

    async def _keep_reading(self, name: str, read: Read, pause_ms: float) -> None:
        world = self._simulation.world
        random = world.rng(name)
        while self._is_running:
            keys, now_ms = random.sample(KEYS, 4), world.now
            try:
                for key, found in zip(keys, await read(keys), strict=False):
                    missed = [at for n, at, end in self._written[key] if n > found and end < now_ms]
                    self.ages_ms[name].append(now_ms - min(missed, default=now_ms))
            except DynamoError:
                self.failures += 1
            await self._simulation.passing(pause_ms)


def list_readers(db: Database, prefix: str = "", r: int | None = None) -> dict[str, Read]:
    """Return a reader for each path. It may answer for only the first keys."""
    table = db.table("catalog")

    async def get(keys: list[str]) -> list[int]:
        return [(await table.get(keys[0], r=r)).get(0)]

    async def gather(keys: list[str]) -> list[int]:
        return [each.get(0) for each in await asyncio.gather(*(table.get(k, r=r) for k in keys))]

    async def batch(keys: list[str]) -> list[int]:
        items = await table.batch_get(keys, r=r)
        if errors := [each for each in items if isinstance(each, DynamoError)]:
            raise errors[0]
        return [each.get(0) for each in items]

    async def query(keys: list[str]) -> list[int]:
        return [each.value async for each in table.query(keys[0], r=r)] or [0]

    async def scan(keys: list[str]) -> list[int]:
        found = {each.key: each.value async for each in table.scan(r=r)}
        return [found.get(key.encode(), 0) for key in keys]

    return {prefix + each.__name__: each for each in (get, gather, batch, query, scan)}
