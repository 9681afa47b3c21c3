"""Takes snapshots under load and faults, and later checks each of them in a new cluster."""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from math import inf
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.dynamodb.gateways import GATEWAY_OFFSET, GatewayProcess, start_gateways
from dynamo_bench.chaos.transactions.checks import RESTORED, check_history
from dynamo_bench.chaos.transactions.history import TABLES, History
from dynamo_bench.chaos.transactions.workload import PATIENCE_S, RETRY_S, Workload
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.network.conditions import CLIENTS, NetworkConditions
from dynamo_bench.harness.nodes import FORK, GRPC, METRICS, NodeGroup
from dynamo_client import Database, Unavailable, backups, connect

TIMEOUT_MS = 30_000
"""For requests to a new cluster, where only a busy machine delays them."""


class Snapshot(NamedTuple):
    directory: Path
    began: float
    ended: float
    fault: str
    """The node fault that was under way when it began, if any."""

    def __str__(self) -> str:
        return f"{self.directory.name} ({self.fault or 'no node fault'})"


class SnapshotTaker:
    def __init__(self, nodes: NodeGroup) -> None:
        self._nodes, self._is_due = nodes, asyncio.Event()
        self.fault, self._is_stopping = "", False
        self.completed: list[Snapshot] = []
        self.counts = Counter[str]()

    def request(self) -> None:
        """Have `run` try until one more snapshot is complete."""
        self._is_due.set()

    def stop(self) -> None:
        """Have `run` return after its current attempt."""
        self._is_stopping = True
        self._is_due.set()

    async def run(self) -> None:
        """Take the requested snapshots. Raises CannotMeasure if an attempt hangs."""
        now = asyncio.get_running_loop().time
        while await self._is_due.wait() and not self._is_stopping:
            self._is_due.clear()
            directory = self._nodes.directory / f"snapshot-{len(self.completed) + 1}"
            try:
                async with (
                    asyncio.timeout(PATIENCE_S),
                    connect(*self._nodes.seeds, tls=False) as db,
                ):
                    began, fault = now(), self.fault
                    manifest = await backups.snapshot(db, directory)
                    self.completed.append(Snapshot(directory, began, now(), fault))
            except TimeoutError:
                raise CannotMeasure(f"a snapshot hung for {PATIENCE_S:g} s") from None
            except Unavailable:
                self.counts["failed attempts"] += 1
                self.request()
                await asyncio.sleep(RETRY_S)
            else:
                self.counts["completed"] += 1
                self.counts["completed without a node"] += bool(manifest.lacking)


async def check_snapshot(snapshot: Snapshot, history: History, nodes: int) -> list[Verdict]:
    """Restore it into a cluster of that size, and check that through a gateway.

    Raises CannotMeasure, Failed, DynamoError.
    """
    directory, names = snapshot.directory.with_suffix(".restored"), node_names(nodes)
    directory.mkdir()
    base = free_base_port((0, GRPC, METRICS, GATEWAY_OFFSET), nodes)
    cluster = NodeGroup(
        directory, assign_addresses(names, base, base), {}, tables=_tables(nodes), program=FORK
    )
    gateway = GatewayProcess(CLIENTS, base + GATEWAY_OFFSET, cluster, NetworkConditions(names))
    history = history.cut(snapshot.began, snapshot.ended)
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(cluster)
        async with connect(*cluster.seeds, tls=False, timeout_ms=TIMEOUT_MS) as db:
            await backups.restore(db, snapshot.directory)
            differences = await _compare_single_tables(db, snapshot.directory)
        (endpoint,) = await start_gateways(stack, [gateway])
        workload = Workload([endpoint], history, Random(0), time.time)
        await workload.read_groups()  # before any sweep, as an application would find them
        if history.extended_at == inf:
            await workload.finish_backfill()
        final = await workload.read_final_state()
    verdicts = await asyncio.to_thread(check_history, history, final)
    single = Verdict("restoring one table gives the same items", not differences, differences)
    return [*verdicts, single]


def judge_snapshots(checked: Sequence[tuple[Snapshot, Sequence[Verdict]]]) -> Verdict:
    """Return the verdict on all snapshots. Without any, the claim does not hold."""
    if not checked:
        return Verdict(RESTORED, False, "no snapshot completed under load")
    for outcome in (False, None):
        for snapshot, verdicts in checked:
            found = [f"{each.claim}: {each.because}" for each in verdicts if each.holds is outcome]
            if found:
                return Verdict(RESTORED, outcome, f"in {snapshot}, {'; '.join(found)}")
    faults = ", ".join(snapshot.fault or "none" for snapshot, _ in checked)
    return Verdict(RESTORED, True, f"{len(checked)} restored; the node faults were {faults}")


async def _compare_single_tables(db: Database, snapshot: Path) -> str:
    """Restore each table once more by itself; return how a copy differs, if one does."""
    for name in TABLES:
        copy = await backups.restore_table(db, snapshot, name, as_table=f"{name}-copy")
        whole, single = [
            {record.key: record.value async for record in db.transactions.table(each).scan()}
            for each in (name, copy.table)
        ]
        if keys := sorted(key for key in whole | single if whole.get(key) != single.get(key)):
            return f"{name} differs in {keys}"
    return ""


def _tables(nodes: int) -> dict[str, dict[str, int]]:
    """A cluster.yml needs a table."""
    return {"unused": {"id": 1, "n": nodes, "r": nodes, "w": nodes}}
