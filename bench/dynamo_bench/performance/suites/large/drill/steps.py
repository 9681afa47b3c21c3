"""Grows, backs up, repairs and restores a loaded cluster, with the `dynamo` command."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually, find_unsettled
from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.harness.cluster import NODES, CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import run_both
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.machine import count_disk_bytes
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.retail.dataset import Invoice
from dynamo_bench.harness.security import client_environment
from dynamo_bench.performance.retail.expiry.visits import Visit
from dynamo_bench.performance.suites.large.cluster import Dataset
from dynamo_bench.performance.suites.large.drill.meter import Meter
from dynamo_bench.performance.suites.large.drill.workload import TABLE, Documents, Visitors
from dynamo_client import Database, connect

ORIGINAL, RESTORED = ("n1", "n2", "n3", "n4", "n5", "n6"), ("r1", "r2", "r3")
JOINING, DEAD, REPLACEMENT = ("n4", "n5"), "n2", "n6"
MEMORY_BYTES_MAX = 400_000_000
REQUEST_TIMEOUT_MS = 10_000
STEP_S_MIN, STEP_S_PER_GB = 600.0, 3600.0
"""The time limit of a step."""


class DrillPlan(NamedTuple):
    dataset: Dataset
    invoices: Sequence[Invoice]
    dead_s: float


async def run_drill(
    plan: DrillPlan, show: Callable[[Check], None], log: Log, directory: Path, stack: AsyncExitStack
) -> bool:
    """Return whether every condition held. Raises CannotMeasure, DynamoError."""
    stack.enter_context(client_environment({}))
    meter = Meter(directory)
    tasks = await stack.enter_async_context(asyncio.TaskGroup())
    for watch in (meter.watch_memory, meter.watch_disk):
        stack.callback(tasks.create_task(watch()).cancel)
    drill = _Drill(plan, directory, meter, show, log)
    try:
        await drill.operate()
        await drill.restore()
    except (CommandFailed, Violation) as error:
        raise CannotMeasure(str(error)) from None
    finally:
        drill.report_nodes()
    return drill.holds


class _Drill:
    def __init__(
        self,
        plan: DrillPlan,
        directory: Path,
        meter: Meter,
        show: Callable[[Check], None],
        log: Log,
    ) -> None:
        self._plan, self._directory, self._meter = plan, directory, meter
        self._show, self._log = show, log
        self._documents, self._backups = Documents(plan.dataset), directory / "backups"
        self._bytes = plan.dataset.keys * plan.dataset.value_bytes
        self._patience_s = STEP_S_MIN + STEP_S_PER_GB * self._bytes / 1e9
        self._times_s: dict[str, float] = {}
        self._saved: list[Visit] = []
        """The lasting visits that were acknowledged before the last backup began."""
        self.holds = True

    async def operate(self) -> None:
        """Take the first cluster through every step, compare its data, and delete it."""
        async with self._start("original", ORIGINAL) as (nodes, db):
            async with connect(*nodes.seeds, timeout_ms=REQUEST_TIMEOUT_MS) as shop:
                visitors = Visitors(shop, self._log)
                await db.create_table(TABLE, conflict_rule="lww", sloppy=False)
                await visitors.client.create_tables()
                await run_both(visitors.run(self._plan.invoices), self._change(nodes, db, visitors))
            self._report("visits, each with a cart and a session", visitors.visits)
            self._require_none("failed requests", visitors.client.counts["retries"])
            self._require_none("visits that were read back wrong", visitors.lost)
            async with self._step("check of the new node"):  # first, as reads would repair it
                await self._check_replacement(nodes, db)
            async with self._step("comparison of the original"):
                await self._compare("original", db, visitors.lasting)
        for node in nodes.by_name.values():
            if node.name != DEAD:
                await asyncio.to_thread(node.wipe)

    async def restore(self) -> None:
        async with self._start("restored", RESTORED) as (nodes, db):
            async with self._step("restore"):
                await self._run(nodes, "restore", str(self._backups))
            self._extrapolate("restore", self._bytes)
            async with self._step("comparison of the restored"):
                await self._settle(nodes, db)
                await self._compare("restored", db, self._saved)

    def report_nodes(self) -> None:
        bound = f"< {MEMORY_BYTES_MAX / 1e6:.0f}"
        for name, peak in sorted(self._meter.memory_bytes.items()):
            holds = peak < MEMORY_BYTES_MAX
            self._check(Check(f"peak anonymous memory of {name}", peak / 1e6, "MB", bound, holds))
        failed = sum(node.has_logged_exception() for node in self._meter.nodes)
        self._require_none("nodes that logged an exception", failed)

    async def _change(self, nodes: NodeGroup, db: Database, visitors: Visitors) -> None:
        step = partial(self._step, visitors=visitors)
        self._report("values", self._bytes / 1e9, "GB")
        async with step("load"):
            await self._documents.load(db)
        for name in JOINING:
            async with step(f"join of {name}"):
                await self._add(nodes, db, name, "join")
        await self._back_up("full backup", nodes, visitors)
        await self._documents.change_some(db)
        await self._back_up("incremental backup", nodes, visitors)
        async with step("dead node"):
            await nodes.by_name[DEAD].kill()
            nodes.names.remove(DEAD)
            await asyncio.to_thread(nodes.by_name[DEAD].wipe)
            await asyncio.sleep(self._plan.dead_s)
        async with step("rebuild"):
            await self._add(nodes, db, REPLACEMENT, "replace", DEAD)
        visitors.stop()

    async def _add(self, nodes: NodeGroup, db: Database, name: str, *change: str) -> None:
        await nodes.join(name)
        place = "--zone", nodes.zones[name], "--address", nodes.seed(name)
        await self._run(nodes, "member", "commit", *change, name, *place)
        nodes.names.append(name)
        await self._settle(nodes, db)

    async def _back_up(self, step: str, nodes: NodeGroup, visitors: Visitors) -> None:
        self._saved, before = [*visitors.lasting], count_disk_bytes(self._backups)
        async with self._step(step, visitors):
            await self._run(nodes, "backup", "create", str(self._backups))
        self._report(f"{step}: size", (count_disk_bytes(self._backups) - before) / 1e6, "MB")
        self._extrapolate(step, self._bytes)

    async def _check_replacement(self, nodes: NodeGroup, db: Database) -> None:
        node = nodes.by_name[REPLACEMENT]
        await node.stop()
        check = self._documents.check_store
        owned, lost = await asyncio.to_thread(check, db, node.name, node.directory)
        self._report("rebuild: values that the new node owns", owned)
        self._require_none("rebuild: values that its store lacks", lost)
        self._extrapolate("rebuild", owned * self._plan.dataset.value_bytes)
        await node.start()
        await self._settle(nodes, db)

    async def _compare(self, cluster: str, db: Database, visits: Sequence[Visit]) -> None:
        reader = Visitors(db, self._log)
        await reader.verify(visits)
        lost = reader.lost + await self._documents.count_lost(db)
        self._report(f"{cluster} cluster: compared visits", len(visits))
        self._require_none(f"{cluster} cluster: failed reads", reader.client.counts["retries"])
        self._require_none(f"{cluster} cluster: lost items", lost)

    @asynccontextmanager
    async def _start(
        self, cluster: str, names: Sequence[str]
    ) -> AsyncIterator[tuple[NodeGroup, Database]]:
        """Start the first three nodes. All share a zone, so that they get equal shares."""
        (directory := self._directory / cluster).mkdir()
        port = free_base_port(nodes=len(names))
        sites, zones = assign_addresses(names, port, port), {name: {"zone": "z1"} for name in names}
        nodes = NodeGroup(
            directory, sites, {}, joining=names[NODES:], tables={}, node_settings=zones
        )
        self._meter.nodes += nodes.by_name.values()
        async with nodes, connect(*nodes.seeds, timeout_ms=REQUEST_TIMEOUT_MS) as db:
            await self._settle(nodes, db)
            yield nodes, db

    async def _settle(self, nodes: NodeGroup, db: Database) -> None:
        async def find_problem() -> Problem:
            for name in nodes.names:
                if not (node := nodes.by_name[name]).is_up:
                    raise CannotMeasure(f"{name} exited:\n{node.log_tail()}")
            return await find_unsettled(db, nodes.names)

        await eventually(find_problem, self._patience_s, poll_s=0.25)

    async def _run(self, nodes: NodeGroup, *arguments: str) -> None:
        await Operator(lambda: nodes.seeds, self._patience_s).run(*arguments)

    @asynccontextmanager
    async def _step(self, name: str, visitors: Visitors | None = None) -> AsyncIterator[None]:
        await self._meter.take_disk_peaks()
        began_s = time.monotonic()
        yield
        self._times_s[name] = time.monotonic() - began_s
        total, largest = await self._meter.take_disk_peaks()
        self._report(f"{name}: time", self._times_s[name], "s")
        self._report(f"{name}: peak disk use of nodes and backups", total / 1e9, "GB")
        self._report(f"{name}: peak disk use of one node", largest / 1e9, "GB")
        memory = max(self._meter.memory_bytes.values())
        self._report(f"{name}: peak memory of one node so far", memory / 1e6, "MB")
        if visitors is not None:
            self._report(f"{name}: slowest visit", visitors.slowest_s, "s")
            visitors.slowest_s = 0.0

    def _extrapolate(self, step: str, value_bytes: int) -> None:
        minutes = self._times_s[step] / 60 * 100e9 / value_bytes
        self._report(f"{step}: time per 100 GB of values, extrapolated", minutes, "min")

    def _report(self, name: str, figure: float, unit: str = "") -> None:
        self._check(Check(name, figure, unit, "", True))

    def _require_none(self, name: str, count: int) -> None:
        self._check(Check(name, count, "", "= 0", not count))

    def _check(self, check: Check) -> None:
        self.holds &= check.holds
        self._show(check)
