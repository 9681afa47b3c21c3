"""Three node processes with one table, and a client that fills it as fast as it can."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.memory import read_anonymous_bytes
from dynamo_bench.harness.network.addresses import NodeAddress
from dynamo_bench.harness.nodes import STRICT, TABLES, Daemon, NodeGroup
from dynamo_client import RAW, Database, StrongTable, Table, connect

HOST = "127.0.0.1"
NAMES = ("n1", "n2", "n3", "n4")
JOINING = NAMES[-1]
BATCH_KEYS = 256
BATCHES_IN_FLIGHT = 8
TIMEOUT_MS = 60_000
SCRAPES_MAX = 15
POLL_S = 0.1
WAIT_S = 3600.0
"""Time allowed for a rebuild, a join or anti-entropy."""

Status = dict[str, Any]


class Dataset(NamedTuple):
    """The keys and values of a run."""

    keys: int
    value_bytes: int
    is_random: bool
    """Whether keys are written in random order, or ascending within each partition."""
    is_strong: bool = False

    def key(self, number: int) -> bytes:
        return b"k%012x" % (number * 0x9E3779B97F4B % (1 << 48) if self.is_random else number)


class LargeCluster:
    """A running cluster. `peak_bytes` is the most anonymous memory seen in any of its nodes."""

    def __init__(self, nodes: NodeGroup, dataset: Dataset) -> None:
        self.nodes, self.dataset = nodes, dataset
        self.peak_bytes = 0

    @property
    def members(self) -> list[Daemon]:
        return [self.nodes.by_name[name] for name in self.nodes.names]

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[tuple[Database, Table | StrongTable]]:
        async with connect(*self.nodes.seeds, timeout_ms=TIMEOUT_MS, codec=RAW) as database:
            yield database, self.open_table(database)

    def open_table(self, database: Database) -> Table | StrongTable:
        return (database.strong if self.dataset.is_strong else database.table)(STRICT)

    async def scrape(self) -> list[dict[str, float]]:
        """A node's first scrape imports its HTTP server, which can outlast the scrape's timeout."""
        for _ in range(SCRAPES_MAX):
            if all(metrics := await self.nodes.metrics()):
                return metrics
        raise CannotMeasure(f"a node did not serve its metrics in {SCRAPES_MAX} attempts")

    async def load(self, first: int, end: int) -> float:
        """Write the keys with these numbers and return the rate per second."""
        value, key = os.urandom(self.dataset.value_bytes), self.dataset.key
        batch_keys = max(1, min(BATCH_KEYS, (1 << 20) // len(value)))
        async with self.connected() as (_, table):

            async def write(start: int) -> None:
                numbers = range(start, min(start + batch_keys, end))
                raise_first_error(await table.batch_put([(key(each), value) for each in numbers]))

            began_s = time.monotonic()
            await for_each(range(first, end, batch_keys), write, in_flight=BATCHES_IN_FLIGHT)
            return (end - first) / (time.monotonic() - began_s)

    async def wait_until(self, what: str, holds: Callable[[Status], bool]) -> Status:
        """Poll until a condition holds for every node's status. Raises CannotMeasure."""
        began_s = time.monotonic()
        async with self.connected() as (database, _):
            while (elapsed_s := time.monotonic() - began_s) < WAIT_S:
                if down := [node for node in self.members if not node.is_up]:
                    raise CannotMeasure(f"{down[0].name} exited:\n{down[0].log_tail()}")
                nodes: Status = (await database.status())["nodes"]
                if all(node["state"] != "unreachable" and holds(node) for node in nodes.values()):
                    return nodes
                await asyncio.sleep(min(max(POLL_S, elapsed_s / 100), 1.0))
        raise CannotMeasure(f"{what} did not finish within {WAIT_S:.0f} s")

    async def wait_until_compared(self) -> Status:
        """Wait until every tree has matched on all owners, since the start or the last repair."""
        return await self.wait_until("anti-entropy", has_compared_all)

    async def settle(self) -> None:
        """Wait until the replicas are equal."""
        async with self.connected() as (database, _):
            await database.repair()
        await self.wait_until_compared()

    async def sample_memory(self) -> None:
        """Update `peak_bytes` until cancelled."""
        while True:
            for node in self.nodes.by_name.values():
                try:
                    self.peak_bytes = max(self.peak_bytes, read_anonymous_bytes(node.pid))
                except CannotMeasure:
                    continue  # The node is down.
            await asyncio.sleep(POLL_S)


@asynccontextmanager
async def start_cluster(
    directory: Path, dataset: Dataset, timing: dict[str, Any] | str = "local"
) -> AsyncIterator[LargeCluster]:
    """Start an empty cluster in a new directory. A fourth node is configured to join later."""
    await asyncio.to_thread(directory.mkdir)
    base = free_base_port(nodes=len(NAMES))
    addresses = {
        name: NodeAddress(HOST, base + i, HOST, base + i, HOST) for i, name in enumerate(NAMES)
    }
    tables = {STRICT: TABLES[STRICT] | ({"conflict_rule": "strong"} if dataset.is_strong else {})}
    async with NodeGroup(
        directory, addresses, {}, joining=[JOINING], tables=tables, timing=timing
    ) as nodes:
        cluster = LargeCluster(nodes, dataset)
        sampling = asyncio.create_task(cluster.sample_memory())
        try:
            yield cluster
        finally:
            sampling.cancel()


def has_compared_all(node: Status) -> bool:
    peers = node["in_sync"].values()
    return bool(peers) and all(peer["in_sync"] == peer["trees"] for peer in peers)
