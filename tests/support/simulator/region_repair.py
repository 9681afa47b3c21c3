"""Load, probes and a WAN tap for the simulated tests of repair between regions."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import msgpack
import pytest

from dynamo.config import TableConfig
from dynamo.kernel.kernel import Kernel
from dynamo.messages.registry import SPECS
from dynamo.testing.cluster.network import Connection
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Table, Unavailable
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

ROUND_MS = THREE_REGIONS.timing.exchange_interval_ms


def build_shape(*tables: TableConfig, **changes) -> ScenarioConfig:
    """Return a cluster of two regions that collects tombstones as soon as it is safe."""
    timing = replace(THREE_REGIONS.timing, tombstone_age_ms=1)
    defaults = {"nodes": 6, "regions": ("eu", "us"), "partitions": 32, "timing": timing}
    return THREE_REGIONS._replace(tables=tables, **defaults | changes)


class WanTap:
    """Sees every message between nodes of different regions."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, simulation: RegionSimulation) -> None:
        self.bytes: Counter[str] = Counter()
        """By message class."""
        self.on_message: Callable[[str, str, str, bytes], None] = lambda *_: None
        """Called with the sender, the receiver, the message's class and its bytes."""
        cluster, send = simulation.cluster, Connection.send

        def tapped(connection: Connection, side: int, messages, **options) -> None:
            sender, receiver = connection.names[side], connection.names[1 - side]
            regions = {cluster.network.regions.get(name) for name in connection.names}
            if len(regions) > 1 and set(connection.names) <= cluster.machines.keys():
                for message in messages:
                    spec, packed = SPECS.get(message[0]), msgpack.packb(message)
                    name = spec.message_type.__name__ if spec else "link"
                    self.bytes[name] += len(packed)
                    self.on_message(sender, receiver, name, packed)
            send(connection, side, messages, **options)

        monkeypatch.setattr(Connection, "send", tapped)

    def count_pass_bytes(self) -> int:
        names = ("ComparePass", "PassDiffers", "PullItems", "FetchItems", "PulledItems")
        return sum(self.bytes[name] for name in (*names, "PassDeclined"))


def get_kernel(simulation: RegionSimulation, name: str) -> Kernel:
    return simulation.cluster.machines[name].process.kernel


async def put_all(table: Table, keys: list[str], value: object) -> None:
    for first in range(0, len(keys), 50):
        await asyncio.gather(*(table.put(key, value) for key in keys[first : first + 50]))


async def restart_region(simulation: RegionSimulation, region: str) -> None:
    """Restart a region's nodes, which forget what they have not shipped."""
    machines = simulation.regions.list_machines(region)
    await simulation.passing(50)
    for machine in machines:
        machine.kill()
        machine.start()
    await simulation.passing(500)


@asynccontextmanager
async def writing(table: Table, keys: Iterable[str], per_second: float) -> AsyncIterator[list[str]]:
    """Put these keys in turn in the background; yield the list of acknowledged ones."""
    written: list[str] = []

    async def write() -> None:
        for number, key in enumerate(keys):
            with suppress(Unavailable):
                await table.put(key, f"{number:01024}")
                written.append(key)
            await asyncio.wait([asyncio.Future()], timeout=1 / per_second)  # virtual time

    task = asyncio.create_task(write())
    try:
        yield written
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
