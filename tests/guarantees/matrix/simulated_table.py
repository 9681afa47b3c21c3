"""A table on simulated nodes, with the real client and a view of each node's disk."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import product
from typing import Any

from drivers.table_kinds import TableKind
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.model.keys import is_register_key, item_of_register, table_of_key
from dynamo.model.types import ItemKey
from dynamo.repair.handoff.hints import is_hint_key, parse_hint_key
from dynamo.testing.runner.scenario import TABLES, TIMING, ScenarioConfig
from dynamo_client import Database, connect

SHAPE = ScenarioConfig(
    nodes=3,
    spares=0,
    partitions=8,
    tables=TABLES[:1],
    timing=replace(TIMING, request_timeout_ms=1000),
    limit_ms=300_000,
)
PATIENCE_MS, STEP_MS = 30_000, 20


class SimulatedTable:
    def __init__(self, simulation: Simulation, client: TableKind) -> None:
        self.simulation, self.client = simulation, client
        self.cluster, self.machines = simulation.cluster, simulation.cluster.machines
        self.seeds = [node.seed for node in self.cluster.config.nodes]
        tables = self.cluster.topology.schema.tables
        (self._id,) = [table.id for table in tables if table.name == client.stored_name]

    def read_disk(self, node: str, *, hints: bool = False) -> dict[ItemKey, list[str]]:
        """Return the values of each item that is durable on a node; a tombstone has none."""
        items: dict[ItemKey, list[str]] = {}
        for key, stored in self.machines[node].disk.durable.items():
            if isinstance(key, str) or stored is None:
                continue
            if is_hint_key(key):
                item = parse_hint_key(key)[1] if hints else None
            else:
                item = item_of_register(key) if is_register_key(key) else key
            if item is not None and table_of_key(item) == self._id:
                items.setdefault(item, []).extend(self.client.decode(key, stored))
        return items

    def list_values(self, node: str, *, hints: bool = False) -> list[str]:
        items = self.read_disk(node, hints=hints)
        return sorted(value for values in items.values() for value in values)

    def list_holders(self, value: str, *, hints: bool = False) -> list[str]:
        return [node for node in self.machines if value in self.list_values(node, hints=hints)]

    async def expect(self, observe: Callable[[], Any], expected: Any) -> None:
        """Let time pass until an observation has this value."""
        deadline_ms = self.simulation.world.now + PATIENCE_MS
        while observe() != expected and self.simulation.world.now < deadline_ms:
            await self.simulation.passing(STEP_MS)
        assert observe() == expected

    async def expect_everywhere(self, values: Iterable[str]) -> None:
        """Wait, without a read, until each of three nodes has exactly these values on its disk."""
        await self.expect(
            lambda: {node: self.list_values(node) for node in self.machines},
            dict.fromkeys(self.machines, sorted(values)),
        )

    async def start(self, *nodes: str) -> None:
        """Start nodes, and wait until the cluster is idle and the client has reconnected."""
        for node in nodes:
            self.machines[node].start()
        await self.expect(self.cluster.is_quiet, True)
        await self.wait_for_links()

    async def wait_for_links(self) -> None:
        while any(
            node["state"] != "serving" for node in (await self.client.db.status())["nodes"].values()
        ):
            await self.simulation.passing(100)

    async def kill(self, *nodes: str) -> None:
        """Kill nodes, and wait until their connections are reset."""
        for node in nodes:
            self.machines[node].kill()
        await self.simulation.passing(STEP_MS)

    @contextmanager
    def partitioned(self, one_side: Iterable[str], other_side: Iterable[str]) -> Iterator[None]:
        """Break the connections between two groups of machines, and refuse new ones."""
        network, pairs = self.cluster.network, list(product(one_side, other_side))
        for pair in pairs:
            network.route(*pair).blocked += 1
            for connection in network.between(*pair):
                connection.break_("partitioned", (0.0, 0.0))
        yield
        for pair in pairs:
            network.route(*pair).blocked -= 1

    @contextmanager
    def silenced(self, *, to_client: bool) -> Iterator[None]:
        """Hold back the responses to the client, or its requests, and deliver them afterwards."""
        routes = [(node, CLIENT) if to_client else (CLIENT, node) for node in self.machines]
        for route in routes:
            self.cluster.network.silence(*route)
        yield
        for route in routes:
            self.cluster.network.unsilence(*route)

    @contextmanager
    def slow_disks(self, sync_ms: float) -> Iterator[None]:
        """Make each sync take between half and one and a half times this long."""
        for machine in self.machines.values():
            machine.disk.slowness = sync_ms
        yield
        for machine in self.machines.values():
            machine.disk.slowness = 1.0


def run_on_table(
    kind: type[TableKind],
    scenario: Callable[[SimulatedTable], Awaitable[None]],
    *,
    sloppy: bool = False,
    seed: int = 0,
    **shape: Any,
) -> None:
    """Run a scenario on a new table. `shape` overrides fields of SHAPE."""

    async def run(simulation: Simulation, admin: Database) -> None:
        await kind(admin).create(sloppy=sloppy)
        await simulation.until(simulation.cluster.is_quiet)
        async with connect(simulation.cluster.config.nodes[0].seed, timeout_ms=1000) as db:
            table = SimulatedTable(simulation, kind(db))
            await table.wait_for_links()
            await scenario(table)

    simulation = Simulation(seed, SHAPE._replace(**shape))
    simulation.reads_together = True
    simulation.run(run)


async def collect_errors(requests: Iterable[Awaitable[Any]]) -> list[Any]:
    """Run requests concurrently; return None or the exception for each."""
    return await asyncio.gather(*requests, return_exceptions=True)
